//! Lets the members write large base files one after the other.
//!
//! All members apply the same writes, so their base files are due at the same moment. A write needs
//! only a majority, so one busy follower adds no latency, but two do. Therefore a member requests a
//! permit in its reports, and the leader grants it to one member at a time.
//!
//! This affects only performance. A member proceeds unless the leader refuses its request.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::types::NodeId;

/// How long a request or a refusal stays valid. Reports renew both once a second.
const PERMIT_TTL: Duration = Duration::from_secs(3);

/// Tracks this member's request for the permit to write a base file and, on the leader, its holder.
#[derive(Default)]
pub(crate) struct BasePermit {
    /// When this member may proceed unless it is refused. `None` if it doesn't want the permit.
    waits_until: Mutex<Option<Instant>>,
    /// The member that holds the permit, and the time of its last request.
    holder: Mutex<Option<(NodeId, Instant)>>,
}

impl BasePermit {
    /// Requests the permit until [`BasePermit::release`] is called. Returns whether this member
    /// holds it.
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

    /// Records whether the leader has granted the permit to another member.
    pub(crate) fn record_response(&self, is_taken: bool) {
        if let Some(deadline) = self.waits_until.lock().as_mut().filter(|_| is_taken) {
            *deadline = Instant::now() + PERMIT_TTL;
        }
    }

    /// Records a member's report on the leader. Returns whether another member holds the permit.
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
        assert_eq!(writers_after_reports(&[0, 2], &[2]).await, [2]);
        assert_eq!(writers_after_reports(&[], &[0]).await, [0], "there is no leader");
    }
}
