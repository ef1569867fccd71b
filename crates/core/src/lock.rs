//! Leases: locks that expire, their queues, and the results of single flights.
//!
//! ```text
//!  LOCK          its holder, fence and end · the number of waiters
//!  LOCK_WAITER   one row for each waiter, in the order of arrival
//!  LOCK_RESULT   the published result of the last single flight
//!  LEASE_DUE     when lease time ends one of these
//! ```
//!
//! All of this uses **lease time**: a counter that each entry advances by the milliseconds on its
//! leader's monotonic clock. It is never faster than real time, and stops while there is no leader.
//! So a failover takes no lock away. A holder that measures a slightly shorter time on its own
//! clock stops before the cluster grants the lock to the next one.
//!
//! Apply grants locks: whenever a command finds a lock free, it grants the lock to the first waiter
//! at once. This may be an expiry that the leader proposes, or the next command for the lock. One
//! command grants a lock at most once, so that its position is the fence of only one grant.
//!
//! The rules must never use the holder's clock or guess what the holder does. A holder that is
//! disconnected receives no notice: it must stop by its own clock.

pub(crate) mod acquire;
pub(crate) mod expire;
pub(crate) mod hold;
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
    id: &TenantId,
    lock: &LockName,
    fence: Fence,
    lease_now: LeaseMs,
) -> RowsResult<bool> {
    let row: Option<LockRow> = read_row(tables, &keys::lock(id, lock))?;
    let held = row.and_then(|row| row.held);
    Ok(held.is_some_and(|held| held.fence == fence && held.expires > lease_now))
}

/// Schedules a visit to the row `target` when lease time reaches `due`.
fn schedule(ctx: &mut Context<'_>, due: LeaseMs, target: &[u8]) {
    ctx.put(keys::lease_due(due, target), None, vec![FORMAT]);
    ctx.replies.lease_due(due);
}

/// Undoes [`schedule`].
fn unschedule(ctx: &mut Context<'_>, due: LeaseMs, target: &[u8]) {
    ctx.delete(&keys::lease_due(due, target), &bytes::Bytes::from_static(&[FORMAT]));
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
    use crate::reply::{Event, Replies, Reply};
    use crate::tables::MemTables;

    struct NoReplies;

    impl Replies for NoReplies {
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
            let commands = vec![Arc::new(Command { tenant, request, operation })];
            let entry = Entry { stamp: UnixMs(1), lease_advance: DurationMs(5), commands };
            let index = LogIndex(u64::from(index));
            machine.apply(&mut tables, index, &entry, &mut NoReplies).unwrap();
        }
        let fence = Fence::from(Position::new(0, LogIndex(2), 0));
        let held = |fence, now| is_held(&tables, &tenant, &lock, fence, LeaseMs(now)).unwrap();
        assert!(held(fence, 10) && held(fence, 1_009));
        assert!(!held(fence, 1_010), "it has ended");
        assert!(!held(Fence(fence.0 - 1), 10) && !held(Fence(fence.0 + 1), 10));
    }
}
