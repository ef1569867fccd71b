//! Tracks each member's response time for vote queries, so that reads can query the fastest.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::types::NodeId;

/// Upper bound of a member's estimated response time. It ensures that a member that was down is
/// queried again when the other members become slow.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);

/// Recent response times of the members.
#[derive(Default)]
pub(crate) struct ResponseTimes(Mutex<BTreeMap<NodeId, Duration>>);

impl ResponseTimes {
    /// Returns a member's estimated response time. It is zero at first, so that the member is
    /// queried.
    pub(crate) fn get(&self, node: NodeId) -> Duration {
        self.0.lock().get(&node).copied().unwrap_or_default()
    }

    /// Adds a sample to a member's moving average, which smooths out brief load spikes.
    pub(crate) fn record_response(&self, node: NodeId, elapsed: Duration) {
        let mut estimates = self.0.lock();
        let estimate = estimates.entry(node).or_insert(elapsed);
        *estimate = (*estimate * 3 + elapsed) / 4;
    }

    /// Records that a member has not responded within `waited`. Its estimated response time becomes
    /// twice the previous estimate or twice `waited`, whichever is longer, up to
    /// [`RESPONSE_TIME_MAX`].
    pub(crate) fn record_timeout(&self, node: NodeId, waited: Duration) {
        let mut estimates = self.0.lock();
        let estimate = estimates.entry(node).or_default();
        *estimate = (*estimate).max(waited).saturating_mul(2).min(RESPONSE_TIME_MAX);
    }

    /// Corrects a member's estimate after a periodic round-trip measurement. The estimate is
    /// lowered to at most `elapsed`, so that a member that once timed out is queried again. It is
    /// raised to at least the `shortest` recent round trip, so that no query times out before its
    /// response could arrive.
    pub(super) fn record_round_trip(&self, node: NodeId, elapsed: Duration, shortest: Duration) {
        let mut estimates = self.0.lock();
        let estimate = estimates.entry(node).or_insert(elapsed);
        *estimate = elapsed.min(shortest.max(*estimate));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Returns a member's estimated response time after two events: a query times out after
    /// `silence`, and then a round trip takes 120 ms.
    fn estimate_after_timeout(silence: Duration) -> Duration {
        let times = ResponseTimes::default();
        times.record_timeout(2, silence);
        times.record_round_trip(2, ms(120), ms(110));
        times.get(2)
    }

    #[test]
    fn estimated_response_time_is_raised_to_the_shortest_measured_round_trip() {
        assert_eq!(estimate_after_timeout(ms(1)), ms(110));
    }

    #[test]
    fn estimated_response_time_drops_when_a_member_responds_again_after_a_timeout() {
        assert_eq!(estimate_after_timeout(ms(900)), ms(120));
    }
}
