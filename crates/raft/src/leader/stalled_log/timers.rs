//! Measures for how long fsyncs, commits and followers have made no progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::types::NodeId;
use crate::types::leadership::is_majority;

/// The most time that one sample adds to a stall. So a pause of the whole process is no stall.
const SAMPLE_GAP_MAX: Duration = Duration::from_millis(500);

/// Measures how long a counter has stood still while work was waiting.
#[derive(Default)]
pub(super) struct StallTimer {
    progress: u64,
    pub(super) stalled_for: Duration,
}

impl StallTimer {
    /// Records the counter `progress`, at the time `elapsed` after the previous sample.
    pub(super) fn sample(&mut self, has_waiting_work: bool, progress: u64, elapsed: Duration) {
        if has_waiting_work && progress == self.progress {
            self.stalled_for += elapsed.min(SAMPLE_GAP_MAX);
        } else {
            *self = Self { progress, stalled_for: Duration::ZERO };
        }
    }
}

/// Measures for each follower how long it has made no progress.
#[derive(Default)]
pub(super) struct FollowerTimers(BTreeMap<NodeId, StallTimer>);

impl FollowerTimers {
    /// Records `progress`, a counter that rises when `node` receives entries or snapshot chunks.
    pub(super) fn sample(
        &mut self,
        node: NodeId,
        is_behind: bool,
        progress: u64,
        elapsed: Duration,
    ) {
        self.0.entry(node).or_default().sample(is_behind, progress, elapsed);
    }

    /// Records the time of the last message from `node`. Each new message counts as progress.
    pub(super) fn sample_silence(
        &mut self,
        node: NodeId,
        last_message_at: Option<Instant>,
        elapsed: Duration,
    ) {
        let silence = last_message_at.map_or(Duration::MAX, |at| at.elapsed());
        let timer = self.0.entry(node).or_default();
        timer.stalled_for = silence.min(timer.stalled_for + elapsed.min(SAMPLE_GAP_MAX));
    }

    /// Whether a majority of `voters` has stalled for less than `timeout`. The leader, which has
    /// no timer, is part of that majority.
    pub(super) fn has_advancing_majority(
        &self,
        voters: &BTreeSet<NodeId>,
        timeout: Duration,
    ) -> bool {
        is_majority(voters, |voter: &NodeId| {
            self.0.get(voter).is_none_or(|timer| timer.stalled_for < timeout)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::SAMPLE_INTERVAL;
    use super::*;

    #[test]
    fn stall_timer_runs_only_while_work_is_pending_and_makes_no_progress() {
        let mut timer = StallTimer::default();
        for (started, finished, stalled_samples) in [
            (5, 5, 0),
            (5, 5, 0),
            (900, 6, 0),
            (1_800, 7, 0),
            (1_800, 7, 1),
            (1_900, 7, 2),
            (1_900, 8, 0),
        ] {
            timer.sample(finished < started, finished, SAMPLE_INTERVAL);
            assert_eq!(timer.stalled_for, SAMPLE_INTERVAL * stalled_samples);
        }

        timer.sample(true, 8, Duration::from_secs(60));
        assert_eq!(timer.stalled_for, SAMPLE_GAP_MAX, "the process was paused");
    }

    #[test]
    fn stalled_leader_keeps_waiting_only_while_a_majority_of_voters_makes_progress() {
        let voters = BTreeSet::from([1, 2, 3, 4, 5]);
        // Node 1 leads, and nodes 4 and 5 receive nothing.
        for (is_second_stuck, third_speed, waits) in
            [(false, 1, true), (false, 0, false), (true, 1, false)]
        {
            let mut followers = FollowerTimers::default();
            for step in 0..10 {
                followers.sample(2, is_second_stuck, 900, SAMPLE_INTERVAL);
                followers.sample(3, true, step * third_speed, SAMPLE_INTERVAL);
                followers.sample(4, true, 0, SAMPLE_INTERVAL);
                followers.sample(5, true, 0, SAMPLE_INTERVAL);
            }
            assert_eq!(followers.has_advancing_majority(&voters, SAMPLE_INTERVAL * 5), waits);
        }
    }
}
