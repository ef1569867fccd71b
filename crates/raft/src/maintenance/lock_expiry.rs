//! Expires lock leases and lock waiters. Both are timed by the state machine's *lease clock*. The
//! leader proposes an entry when that clock reaches the next expiry, and the state machine checks
//! the expiry again when it applies the entry.
//!
//! The lease clock advances only with log entries. Between two entries, the leader extrapolates it
//! with its monotonic clock. Each leader counts from its own first entry, and proposes that entry
//! at once if an expiry is pending. So time without a leader doesn't shorten any lease.
//!
//! This module stores nothing on disk. It looks up the next expiry when the node becomes leader,
//! and after each proposal. In between, the state machine reports each new expiry as it applies
//! entries.

use std::sync::atomic::Ordering;
use std::time::Duration;

use jeton_core::command::{Operation, Sweep};
use jeton_core::ids::{LeaseMs, millis};
use jeton_core::{limits, read};
use tokio::time::Instant;

use crate::replica::Replica;
use crate::write::WriteCoordinator;

/// Delay before retrying a failed proposal. It is short, because a leader change takes
/// milliseconds.
const PROPOSAL_RETRY_DELAY: Duration = Duration::from_millis(20);
/// The value of the cached expiry time, `lease_due`, while no expiry is pending.
const NO_EXPIRY: u64 = u64::MAX;

/// While this node is the leader, proposes an entry whenever a lock lease or waiter is due to
/// expire.
pub(crate) async fn run(replica: &Replica, writes: &WriteCoordinator) {
    loop {
        let term = replica.wait_until_leader().await;
        reload_next_expiry(replica);
        expire_during_term(replica, writes, term).await;
        replica.wait_for_end_of_term(term).await;
    }
}

async fn expire_during_term(replica: &Replica, writes: &WriteCoordinator, term: u64) {
    while replica.leader_term() == Some(term) && replica.not_serving_reason().is_none() {
        let remaining = time_to_next_expiry(replica);
        if remaining == Some(Duration::ZERO) {
            let sweep = Sweep { rows_max: limits::SWEEP_ROWS_MAX };
            if writes.propose_internal(Operation::ExpireLeases(sweep)).await.is_err() {
                tokio::time::sleep(PROPOSAL_RETRY_DELAY).await;
            }
            reload_next_expiry(replica);
            continue;
        }

        // Sleep until the next expiry, unless an earlier one is added or the leader changes.
        tokio::select! {
            biased;
            () = replica.wait_for_end_of_term(term) => {}
            () = replica.progress().lease_due_earlier.notified() => {}
            () = tokio::time::sleep(remaining.unwrap_or_default()), if remaining.is_some() => {}
        }
    }
}

/// Reads from the state when the next lock lease or waiter expires, and caches that time.
///
/// An expiry that is added concurrently is not lost: this function clears the cached time before it
/// reads the state, and every update keeps the earlier of the old and the new time.
fn reload_next_expiry(replica: &Replica) {
    replica.progress().lease_due.store(NO_EXPIRY, Ordering::Release);
    match replica.with_view(|view, _| read::next_lease_due(view)) {
        Ok(Ok(Some(due))) => replica.progress().record_lease_due(due),
        Ok(Ok(None)) => {}
        Ok(Err(error)) | Err(error) => {
            tracing::error!(%error, "the next lease to expire can't be read");
            // Retry in a second. Other components report the unreadable state.
            let now = LeaseMs(replica.progress().lease_clock.load(Ordering::Acquire));
            replica
                .progress()
                .record_lease_due(now.plus(jeton_core::ids::DurationMs::from_secs(1)));
        }
    }
}

/// Returns the time until the next expiry, or `None` if no expiry is pending.
fn time_to_next_expiry(replica: &Replica) -> Option<Duration> {
    let next_lease_expiry = replica.progress().lease_due.load(Ordering::Acquire);
    if next_lease_expiry == NO_EXPIRY {
        return None;
    }

    // The current time on the lease clock is its value at the last applied entry plus the time
    // elapsed since that entry. Read the two in this order: if an entry is applied in between, the
    // sum is too small rather than too large, so no expiry is proposed early.
    let applied_clock_ms = replica.progress().lease_clock.load(Ordering::Acquire);
    let since_last_entry = replica.timestamp_source().uncounted_lease_time(Instant::now());
    // The clock that times lock leases doesn't run until this leader has proposed its first entry.
    // Return zero, so that the caller proposes an entry now.
    let Some(since_last_entry) = since_last_entry else { return Some(Duration::ZERO) };
    let now_ms = applied_clock_ms.saturating_add(millis(since_last_entry));
    Some(Duration::from_millis(next_lease_expiry.saturating_sub(now_ms)))
}
