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
    recent_round_trips: VecDeque<Duration>,
    /// Whether longer timers have already been suggested in the log. Once is enough, because the
    /// timers can't change while the node runs.
    has_advised: bool,
}

impl RoundTrips {
    /// Records a round trip that began at `sent_at`. Logs advice if the timers are too short.
    pub(crate) fn record(&mut self, sent_at: Instant, timers: &Timers) {
        if let Some(advice) = self.suggest_longer_timers(sent_at.elapsed(), timers) {
            tracing::warn!("{advice}");
        }
    }

    fn suggest_longer_timers(&mut self, round_trip: Duration, timers: &Timers) -> Option<String> {
        self.recent_round_trips.push_back(round_trip);
        if self.recent_round_trips.len() > SAMPLE_WINDOW {
            self.recent_round_trips.pop_front();
        }

        let shortest_round_trip = *self.recent_round_trips.iter().min()?;
        let is_window_full = self.recent_round_trips.len() == SAMPLE_WINDOW;
        if self.has_advised || !is_window_full || shortest_round_trip <= timers.round_trip_max() {
            return None;
        }

        self.has_advised = true;
        let advice = if shortest_round_trip <= Timers::REGIONS.round_trip_max() {
            "set timing = \"regions\" on all nodes, and no heartbeat_ms".to_owned()
        } else {
            // Suggest timers with the same proportions as `Timers::REGIONS`. The heartbeat interval
            // is two round trips plus 50 ms, and the election timeouts are 3 and 4.5 heartbeat
            // intervals.
            let heartbeat_ms = shortest_round_trip.as_millis() * 2 + 50;
            format!(
                "set heartbeat_ms to {heartbeat_ms} on all nodes, election_min_ms to {} and \
                 election_max_ms to {}",
                heartbeat_ms * 3,
                heartbeat_ms * 9 / 2
            )
        };

        Some(format!(
            "round trips to the leader take {} ms, but the timers allow {} ms: {advice}",
            shortest_round_trip.as_millis(),
            timers.round_trip_max().as_millis()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the advice that is logged after round trips of these durations in milliseconds.
    fn collect_timer_advice(timers: &Timers, millis: &[u64]) -> Vec<String> {
        let mut trips = RoundTrips::default();
        let trips =
            millis.iter().map(|ms| trips.suggest_longer_timers(Duration::from_millis(*ms), timers));
        trips.flatten().collect()
    }

    #[test]
    fn warning_about_too_short_raft_timers_is_logged_once() {
        let logged_advice = collect_timer_advice(&Timers::LOCAL, &[75; 100]);
        assert_eq!(logged_advice.len(), 1, "{logged_advice:?}");
        assert!(
            logged_advice[0].contains("take 75 ms") && logged_advice[0].contains("allow 40 ms"),
            "{logged_advice:?}"
        );
        assert!(logged_advice[0].contains("timing = \"regions\""), "{logged_advice:?}");

        let logged_advice = collect_timer_advice(&Timers::REGIONS, &[300; 100]);
        assert!(logged_advice[0].contains("heartbeat_ms to 650"), "{logged_advice:?}");
    }

    #[test]
    fn brief_latency_spikes_do_not_log_a_suggestion_to_lengthen_raft_timers() {
        assert!(
            collect_timer_advice(&Timers::LOCAL, &[900, 800, 900, 700, 1, 900, 900, 900, 900, 2])
                .is_empty()
        );
        assert!(collect_timer_advice(&Timers::REGIONS, &[200; 100]).is_empty());
    }
}
