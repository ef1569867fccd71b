//! Lets the members write large snapshot (base) files one at a time.
//!
//! All members apply the same writes, so their base files are due at the same moment, and writing
//! one slows a member down. A write needs only a majority, so one slow follower adds no latency,
//! but two do. Therefore a member requests a permit in its health reports, and the leader grants it
//! to one member at a time.
//!
//! The permit affects only performance, so it is granted implicitly: a member proceeds once the
//! leader has not refused its request for [`PERMIT_TTL`].

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::types::NodeId;

/// How long the leader reserves the permit to write a large base file after the holder's last
/// request, and how long another member waits after the leader's last refusal. Requests and
/// refusals are repeated once a second, in health reports and their responses.
const PERMIT_TTL: Duration = Duration::from_secs(3);

/// The permit to write a large base file. Every member tracks its own request here, and the leader
/// also tracks which member holds the permit.
#[derive(Default)]
pub(crate) struct BasePermit {
    /// The time from which this member may write its large base file, or `None` if it has not
    /// requested the permit to do so. The time is postponed whenever the leader responds that
    /// another member holds the permit.
    may_write_at: Mutex<Option<Instant>>,
    /// The number of this member's [`PermitClaim`]s.
    claims: AtomicUsize,
    holder: Mutex<Option<PermitHolder>>,
}

/// Requests the [`BasePermit`] until it is dropped.
#[must_use]
pub(crate) struct PermitClaim<'a>(&'a BasePermit);

impl Drop for PermitClaim<'_> {
    fn drop(&mut self) {
        self.0.claims.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The member that may currently write a large base file.
#[derive(Clone, Copy)]
struct PermitHolder {
    node: NodeId,
    last_requested_at: Instant,
}

impl BasePermit {
    /// Requests the permit to write a large base file, and returns whether this member may write
    /// the file now. Every health report repeats the request until [`BasePermit::release`] is
    /// called.
    pub(super) fn try_acquire(&self) -> bool {
        let now = Instant::now();
        *self.may_write_at.lock().get_or_insert(now + PERMIT_TTL) <= now
    }

    pub(super) fn release(&self) {
        *self.may_write_at.lock() = None;
    }

    /// Requests the permit for work that can't wait for it, such as a backup, so that the other
    /// members postpone their base files.
    pub(crate) fn claim(&self) -> PermitClaim<'_> {
        self.claims.fetch_add(1, Ordering::Relaxed);
        PermitClaim(self)
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.may_write_at.lock().is_some() || self.claims.load(Ordering::Relaxed) > 0
    }

    /// Handles the leader's response to a health report. `is_taken` means that another member holds
    /// the permit to write a large base file. This member then postpones its own base file.
    pub(crate) fn record_response(&self, is_taken: bool) {
        if is_taken && let Some(deadline) = self.may_write_at.lock().as_mut() {
            *deadline = Instant::now() + PERMIT_TTL;
        }
    }

    /// On the leader, processes whether `node` wants the permit to write a large base file, as
    /// stated in its health report. If another member holds the permit, changes nothing and returns
    /// `true`. Otherwise grants or renews the permit if `is_wanted`, releases it if not, and
    /// returns `false`.
    pub(crate) fn record_report(&self, node: NodeId, is_wanted: bool) -> bool {
        let mut holder = self.holder.lock();
        let is_taken = holder.is_some_and(|holder| {
            holder.node != node && holder.last_requested_at.elapsed() < PERMIT_TTL
        });
        if !is_taken {
            *holder = is_wanted.then(|| PermitHolder { node, last_requested_at: Instant::now() });
        }
        is_taken
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_one_member_writes_a_base_file_at_a_time() {
        let leader = BasePermit::default();
        let members = <[BasePermit; 3]>::default();
        // Simulates eight seconds of health reports, and returns the members that may then write a
        // base file.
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

        // Member 2 makes a backup, while its compaction task has no use for the permit.
        let claim = members[2].claim();
        members[2].release();
        assert!(writers_after_reports(&[2, 0, 1], &[0, 1]).await.is_empty());
        drop(claim);
        assert_eq!(writers_after_reports(&[0, 1, 2], &[0]).await, [0]);

        assert_eq!(writers_after_reports(&[0, 1, 2], &[0, 1, 2]).await, [0]);

        members[0].release();
        assert_eq!(writers_after_reports(&[0, 1, 2], &[1, 2]).await, [1]);

        // Member 1 stops sending health reports, so its permit to write a base file expires, and
        // member 2 gets the permit.
        assert_eq!(writers_after_reports(&[0, 2], &[2]).await, [2]);
        assert_eq!(writers_after_reports(&[], &[0]).await, [0], "no leader means no refusal");
    }
}
