//! Lets the members write large base files one after the other.
//!
//! All members apply the same writes, so their base files are due at the same moment, and writing
//! one slows a member down. A write needs only a majority, so one slow follower adds no latency,
//! but two do. Therefore a member requests a permit in its health reports, and the leader grants it
//! to one member at a time.
//!
//! The permit affects only performance, so it is granted implicitly: a member proceeds once the
//! leader has not refused its request for [`PERMIT_TTL`].

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::types::NodeId;

/// How long a request for the permit, or the leader's refusal, stays valid. Health reports and
/// their responses renew them once a second.
const PERMIT_TTL: Duration = Duration::from_secs(3);

/// The permit to write a large base file. Every member tracks its own request here, and the leader
/// also tracks which member holds the permit.
#[derive(Default)]
pub(crate) struct BasePermit {
    /// The time from which this member may write its base file. Each refusal by the leader
    /// postpones it. `None` if the member has not requested the permit.
    waits_until: Mutex<Option<Instant>>,
    /// The member that holds the permit, and the time of its last request.
    holder: Mutex<Option<(NodeId, Instant)>>,
}

impl BasePermit {
    /// Requests the permit, and returns whether this member may write its base file now. The
    /// request stays active until [`BasePermit::release`] is called.
    pub(super) fn try_acquire(&self) -> bool {
        let now = Instant::now();
        *self.waits_until.lock().get_or_insert(now + PERMIT_TTL) <= now
    }

    pub(super) fn release(&self) {
        *self.waits_until.lock() = None;
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.waits_until.lock().is_some()
    }

    /// Handles the leader's response to a health report. If another member holds the permit,
    /// extends this member's wait.
    pub(crate) fn record_response(&self, is_taken: bool) {
        if let Some(deadline) = self.waits_until.lock().as_mut().filter(|_| is_taken) {
            *deadline = Instant::now() + PERMIT_TTL;
        }
    }

    /// On the leader, grants, renews or releases the permit of `node`, as its health report
    /// requests. Returns true, and changes nothing, if another member holds the permit.
    pub(crate) fn record_report(&self, node: NodeId, is_wanted: bool) -> bool {
        let mut holder = self.holder.lock();
        let is_taken = holder.is_some_and(|(other, requested_at)| {
            other != node && requested_at.elapsed() < PERMIT_TTL
        });
        if !is_taken {
            *holder = is_wanted.then(|| (node, Instant::now()));
        }
        is_taken
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_member_holds_the_permit_until_it_releases_or_stops_reporting() {
        let leader = BasePermit::default();
        let members = <[BasePermit; 3]>::default();
        // Simulates eight seconds of reports, and returns the members that may write afterwards.
        let writers_after_reports = async |reporting: &[usize], requesting: &[usize]| {
            let mut writers = Vec::new();
            for _ in 0..8 {
                writers =
                    requesting.iter().copied().filter(|nth| members[*nth].try_acquire()).collect();
                assert!(writers.len() <= 1, "{writers:?}");
                for &nth in reporting {
                    let member = &members[nth];
                    member.record_response(leader.record_report(nth as NodeId, member.is_wanted()));
                }
                sleep(Duration::from_secs(1)).await;
            }
            writers
        };

        assert_eq!(writers_after_reports(&[0, 1, 2], &[0, 1, 2]).await, [0]);

        members[0].release();
        assert_eq!(writers_after_reports(&[0, 1, 2], &[1, 2]).await, [1]);

        // Member 1 stops reporting, so its permit expires.
        assert_eq!(writers_after_reports(&[0, 2], &[2]).await, [2]);
        assert_eq!(writers_after_reports(&[], &[0]).await, [0], "no leader means no refusal");
    }
}
