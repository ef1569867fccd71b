//! Checks whether Raft's timers are long enough for the network's round-trip times, and logs
//! suggested settings if they are not.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::config::Timers;

/// The number of consecutive slow round trips after which the node logs a suggestion to lengthen
/// Raft's timers. Several are required, so that a brief load spike doesn't trigger the suggestion.
const SAMPLE_WINDOW: usize = 5;

/// The durations of this node's latest round trips to the leader. They show whether Raft's timers
/// are too short for the network.
#[derive(Default)]
pub(crate) struct RoundTrips {
    latest: VecDeque<Duration>,
    /// Whether longer timers have already been suggested in the log. Once is enough, because the
    /// timers can't change while the node runs.
    has_advised: bool,
}

impl RoundTrips {
    /// Records a round trip that began at `sent`. Logs which timers to set if they are too short.
    pub(crate) fn record(&mut self, sent: Instant, timers: &Timers) {
        if let Some(advice) = self.advise(sent.elapsed(), timers) {
            tracing::warn!("{advice}");
        }
    }

    fn advise(&mut self, round_trip: Duration, timers: &Timers) -> Option<String> {
        self.latest.push_back(round_trip);
        if self.latest.len() > SAMPLE_WINDOW {
            self.latest.pop_front();
        }

        let quickest = *self.latest.iter().min()?;
        let is_window_full = self.latest.len() == SAMPLE_WINDOW;
        if self.has_advised || !is_window_full || quickest <= timers.round_trip_max() {
            return None;
        }

        self.has_advised = true;
        let advice = if quickest <= Timers::REGIONS.round_trip_max() {
            "set timing = \"regions\" on all nodes, and no heartbeat_ms".to_owned()
        } else {
            // Suggest timers with the same proportions as `Timers::REGIONS`. The heartbeat interval
            // is two round trips plus 50 ms, and the election timeouts are 3 and 4.5 heartbeat
            // intervals.
            let heartbeat = quickest.as_millis() * 2 + 50;
            format!(
                "set heartbeat_ms to {heartbeat} on all nodes, election_min_ms to {} and \
                 election_max_ms to {}",
                heartbeat * 3,
                heartbeat * 9 / 2
            )
        };

        Some(format!(
            "round trips to the leader take {} ms, but the timers allow {} ms: {advice}",
            quickest.as_millis(),
            timers.round_trip_max().as_millis()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the advice that is logged after round trips of these durations in milliseconds.
    fn advice(timers: &Timers, millis: &[u64]) -> Vec<String> {
        let mut trips = RoundTrips::default();
        let trips = millis.iter().map(|ms| trips.advise(Duration::from_millis(*ms), timers));
        trips.flatten().collect()
    }

    #[test]
    fn too_short_timers_are_logged_once_with_the_settings_to_change() {
        let logged = advice(&Timers::LOCAL, &[75; 100]);
        assert_eq!(logged.len(), 1, "{logged:?}");
        assert!(
            logged[0].contains("take 75 ms") && logged[0].contains("allow 40 ms"),
            "{logged:?}"
        );
        assert!(logged[0].contains("timing = \"regions\""), "{logged:?}");

        let logged = advice(&Timers::REGIONS, &[300; 100]);
        assert!(logged[0].contains("heartbeat_ms to 650"), "{logged:?}");
    }

    #[test]
    fn brief_latency_spikes_do_not_log_a_suggestion_to_lengthen_raft_timers() {
        assert!(advice(&Timers::LOCAL, &[900, 800, 900, 700, 1, 900, 900, 900, 900, 2]).is_empty());
        assert!(advice(&Timers::REGIONS, &[200; 100]).is_empty());
    }
}
