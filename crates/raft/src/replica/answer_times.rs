//! Tracks each member's response time for vote queries, so that reads can query the fastest.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::types::NodeId;

/// Cap on a member's estimate, so that a member that was down is retried when the others are slow.
const SLOWEST: Duration = Duration::from_secs(1);

/// Recent response times of the members.
#[derive(Default)]
pub(crate) struct AnswerTimes(Mutex<BTreeMap<NodeId, Duration>>);

impl AnswerTimes {
    /// Returns a member's estimated response time. It is zero at first, so that the member is
    /// queried.
    pub(crate) fn of(&self, node: NodeId) -> Duration {
        self.0.lock().get(&node).copied().unwrap_or_default()
    }

    /// Adds a sample to a member's moving average, which smooths out brief load spikes.
    pub(crate) fn answered(&self, node: NodeId, took: Duration) {
        let mut known = self.0.lock();
        let old = known.entry(node).or_insert(took);
        *old = (*old * 3 + took) / 4;
    }

    /// Doubles the estimate of a member that has not responded within `waited`.
    pub(crate) fn silent(&self, node: NodeId, since: Duration) {
        let mut known = self.0.lock();
        let old = known.entry(node).or_default();
        *old = (*old).max(since).saturating_mul(2).min(SLOWEST);
    }

    /// Clamps the estimate between the `shortest` recent round trip and the latest. So a member
    /// that timed out is queried again, and none times out before its response could arrive.
    pub(super) fn measured(&self, node: NodeId, took: Duration, shortest: Duration) {
        let mut known = self.0.lock();
        let old = known.entry(node).or_insert(took);
        *old = took.min(shortest.max(*old));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Returns the estimate after a timeout of `silence`, followed by a round trip of 120 ms.
    fn after_silence(silence: Duration) -> Duration {
        let times = AnswerTimes::default();
        times.silent(2, silence);
        times.measured(2, ms(120), ms(110));
        times.of(2)
    }

    #[test]
    fn a_member_that_was_asked_before_its_first_measurement_gets_a_whole_round_trip() {
        assert_eq!(after_silence(ms(1)), ms(110));
    }

    #[test]
    fn a_member_that_answers_again_is_no_longer_the_slowest() {
        assert_eq!(after_silence(ms(900)), ms(120));
    }
}
