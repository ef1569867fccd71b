//! Expires leases and lock waiters. The leader proposes an entry when lease time reaches the next
//! expiry, and the state machine checks again when it applies the entry.
//!
//! Lease time advances only with entries. Between two entries the leader extrapolates it with its
//! monotonic clock. Each leader counts from its own first entry, and proposes that entry at once if
//! an expiry is pending. So time without a leader does not count against any lease.
//!
//! Nothing is stored: this node looks up the next expiry when it becomes leader, and after each
//! proposal. In between, applied entries report the expiries that they add.

use std::sync::atomic::Ordering;
use std::time::Duration;

use jeton_core::command::{Operation, Sweep};
use jeton_core::ids::{LeaseMs, millis};
use jeton_core::{limits, read};
use tokio::time::Instant;

use crate::replica::Replica;
use crate::write::Writes;

/// Delay before retrying a failed proposal. It is short, because a leader change takes
/// milliseconds.
const FAILED_PAUSE: Duration = Duration::from_millis(20);

/// As leader, proposes an entry whenever lease time has reached the next expiry.
pub(crate) async fn run(replica: &Replica, writes: &Writes) {
    let mut leadership = replica.watch_leadership();
    let mut leading = None;
    loop {
        let (leads, term) = {
            let now = leadership.borrow_and_update();
            (now.leads(), now.term)
        };
        if !leads || replica.not_serving().is_some() {
            leading = None;
            if leadership.changed().await.is_err() {
                return;
            }
            continue;
        }
        if leading != Some(term) {
            find_next_expiry(replica);
            leading = Some(term);
        }
        let left = until_lease_due(replica);
        if left == Some(Duration::ZERO) {
            let sweep = Sweep { rows_max: limits::SWEEP_ROWS_MAX };
            if writes.propose_own(Operation::ExpireLeases(sweep)).await.is_err() {
                tokio::time::sleep(FAILED_PAUSE).await;
            }
            find_next_expiry(replica);
            continue;
        }
        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            () = replica.progress().lease_due_earlier.notified() => {}
            () = tokio::time::sleep(left.unwrap_or_default()), if left.is_some() => {}
        }
    }
}

/// Looks up the next expiry. An expiry that an entry reports concurrently is not lost, since
/// updates only move the stored time earlier.
fn find_next_expiry(replica: &Replica) {
    replica.progress().lease_due.store(u64::MAX, Ordering::Release);
    match replica.with_view(|view, _| read::next_lease_due(view)) {
        Ok(Ok(Some(due))) => replica.progress().note_lease_due(due),
        Ok(Ok(None)) => {}
        Ok(Err(error)) | Err(error) => {
            tracing::error!(%error, "the next lease to expire can't be read");
            // Retry in a second. Other components report the unreadable state.
            let now = LeaseMs(replica.progress().lease_clock.load(Ordering::Acquire));
            replica.progress().note_lease_due(now.plus(jeton_core::ids::DurationMs::from_secs(1)));
        }
    }
}

/// Returns the time until the next expiry, or `None` if no expiry is pending.
fn until_lease_due(replica: &Replica) -> Option<Duration> {
    let due = replica.progress().lease_due.load(Ordering::Acquire);
    if due == u64::MAX {
        return None;
    }
    // Read first: an entry that is applied in between makes the sum smaller, never larger.
    let counted = replica.progress().lease_clock.load(Ordering::Acquire);
    let uncounted = replica.stamps().lease_uncounted(Instant::now());
    // Lease time doesn't advance before this leader's first entry, so propose one now.
    let Some(uncounted) = uncounted else { return Some(Duration::ZERO) };
    Some(Duration::from_millis(due.saturating_sub(counted.saturating_add(millis(uncounted)))))
}
