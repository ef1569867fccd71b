//! Locks with expiring leases, their wait queues, and single flights. In a single flight, the
//! holder of a lock does some work once, and publishes the result for all other callers.
//!
//! ```text
//!  LOCK          its holder, fence and expiry · the number of waiters
//!  LOCK_WAITER   one row for each waiter, in the order of arrival
//!  LOCK_RESULT   the published result of the last single flight
//!  LEASE_DUE     an index of the rows above, by the lease time at which they expire
//! ```
//!
//! All expiries use **lease time**: a counter that each log entry advances by the milliseconds that
//! have passed on the leader's monotonic clock. It never runs faster than real time, and stops
//! while there is no leader, so a failover doesn't expire any lease. A holder that assumes a
//! slightly shorter lease on its own clock stops before the cluster grants the lock to another
//! caller.
//!
//! Whenever a command finds a lock free, it immediately grants the lock to the first waiter. That
//! command may be an expiry that the leader proposes, or any other command for the lock. The
//! command's log position becomes the *fence* (fencing token). To keep fences unique, a command
//! grants each lock at most once. A [`roll_call`] finds the waiters that have died.
//!
//! The state machine must never depend on the holder's clock or behaviour. A disconnected holder is
//! not notified when its lease expires, so it must track the expiry with its own clock.

pub(crate) mod acquire;
pub(crate) mod expire;
pub(crate) mod hold;
pub(crate) mod roll_call;
mod row;
mod transitions;
pub(crate) mod view;

use crate::codec::{FORMAT, read_row};
use crate::context::Context;
use crate::ids::{Fence, LeaseMs, LockName, TenantId};
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult};

pub(crate) use row::{FlightResult, LockRow, Waiter};

/// Whether the lock is still held with this fence. Transactions check this so that a stale holder
/// changes nothing.
pub(crate) fn is_held(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    lock: &LockName,
    fence: Fence,
    lease_now: LeaseMs,
) -> RowsResult<bool> {
    let row: Option<LockRow> = read_row(tables, &keys::lock(tenant_id, lock))?;
    let current_lease = row.and_then(|row| row.lease);
    Ok(current_lease.is_some_and(|current| current.fence == fence && current.expires > lease_now))
}

/// Adds an entry to the lease index, so that `ExpireLeases` visits the row with the key `row_key`
/// when lease time reaches `due`.
fn schedule(ctx: &mut Context<'_>, due: LeaseMs, row_key: &[u8]) {
    // The key holds all the information. The value is empty except for its format byte.
    ctx.put(keys::lease_due(due, row_key), None, vec![FORMAT]);
    ctx.replies.lease_due(due);
}

/// Removes the lease index entry that [`schedule`] has added for `due` and `row_key`.
fn unschedule(ctx: &mut Context<'_>, due: LeaseMs, row_key: &[u8]) {
    ctx.delete(&keys::lease_due(due, row_key), &bytes::Bytes::from_static(&[FORMAT]));
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::command::{
        Acquire, Command, CreateTenant, Entry, KeyMaterial, Operation, RequestName, TenantSettings,
    };
    use crate::ids::{DurationMs, HolderId, LogIndex, Position, RequestId, UnixMs};
    use crate::machine::Machine;
    use crate::reply::{ApplyObserver, Event, Reply};
    use crate::tables::MemTables;

    struct NoReplies;

    impl ApplyObserver for NoReplies {
        fn wants_replies(&self) -> bool {
            false
        }
        fn reply(&mut self, _: usize, _: Reply) {}
        fn event(&mut self, _: Event) {}
    }

    #[test]
    fn lock_is_held_until_its_lease_expires() {
        let tenant = TenantId::new("acme").unwrap();
        let lock = LockName::new("l").unwrap();
        let create = CreateTenant {
            settings: TenantSettings::default(),
            key: KeyMaterial([7; 32]),
            reuse_name: false,
        };
        let holder = HolderId::new("a").unwrap();
        let ttl = DurationMs(1_000);
        let wait = DurationMs(0);
        let acquire = Acquire { lock: lock.clone(), holder, ttl, wait };
        let operations = [Operation::CreateTenant(create), Operation::Acquire(acquire)];

        let mut machine = Machine::new();
        let mut tables = MemTables::new();
        for (index, operation) in (1..).zip(operations) {
            let request = RequestName { id: RequestId([index; 16]), age: DurationMs(0) };
            let tenant = Some(tenant.clone());
            let request = Some(request);
            let commands = vec![Arc::new(Command { tenant, request, operation, caller: None })];
            let entry = Entry::new(UnixMs(1), DurationMs(5), commands);
            let index = LogIndex(u64::from(index));
            machine.apply(&mut tables, index, &entry, &mut NoReplies).unwrap();
        }

        // The second entry granted the lock at lease time 10, so the lease expires at 1,010.
        let fence = Fence::from(Position::new(0, LogIndex(2), 0));
        let is_held_at =
            |fence, now| is_held(&tables, &tenant, &lock, fence, LeaseMs(now)).unwrap();
        assert!(is_held_at(fence, 10) && is_held_at(fence, 1_009));
        assert!(!is_held_at(fence, 1_010), "the lease must have expired");
        assert!(!is_held_at(Fence(fence.0 - 1), 10) && !is_held_at(Fence(fence.0 + 1), 10));
    }
}
