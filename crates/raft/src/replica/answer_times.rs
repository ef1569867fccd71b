//! How soon each member has lately answered the question for its vote. Reads ask the quickest.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::types::NodeId;

/// Upper limit of a member's recorded time. So a member that was away is tried again when the
/// others are slow.
const SLOWEST: Duration = Duration::from_secs(1);

/// Recent answer times of the members.
#[derive(Default)]
pub(crate) struct AnswerTimes(Mutex<BTreeMap<NodeId, Duration>>);

impl AnswerTimes {
    /// A member that was never asked counts as the quickest, so that its time becomes known.
    pub(crate) fn of(&self, node: NodeId) -> Duration {
        self.0.lock().get(&node).copied().unwrap_or_default()
    }

    /// Records an answer time. A single one changes little, since the member may just have been
    /// busy.
    pub(crate) fn answered(&self, node: NodeId, took: Duration) {
        let mut known = self.0.lock();
        let old = known.entry(node).or_insert(took);
        *old = (*old * 3 + took) / 4;
    }

    /// Records that a member has not answered within this time.
    pub(crate) fn silent(&self, node: NodeId, since: Duration) {
        let mut known = self.0.lock();
        let old = known.entry(node).or_default();
        *old = (*old).max(since).saturating_mul(2).min(SLOWEST);
    }

    /// Records a regular measurement, and the `shortest` recent one. So a member that was silent
    /// once is asked again, and none counts as silent before its answer could have arrived.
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

    /// A member's time after it was silent for so long, and a measurement then took 120 ms.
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
