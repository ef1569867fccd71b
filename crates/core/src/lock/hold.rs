//! Commands of lock holders: `Renew`, `Release`, `Publish`. All of them compare lock, holder and
//! fence. A holder that is too late gets `LOST`, and changes nothing of the next holder's lease.

use super::loaded::Lock;
use super::row::Landed;
use super::{schedule, unschedule};
use crate::codec::{decode_row, encode};
use crate::command::{Publish, Release, Renew};
use crate::context::Turn;
use crate::error::Outcome;
use crate::ids::TenantId;
use crate::reply::{Done, Refusal};
use crate::rows::keys;
use crate::tables::Tables;

/// Each lease lasts for its ttl from now on. A late copy of the request can extend a lease, but
/// never shorten it.
pub(crate) fn renew<T: Tables>(turn: &mut Turn<'_, T>, id: &TenantId, command: &Renew) -> Outcome {
    command.check()?;
    let mut lost = Vec::new();
    for (place, lease) in (0..).zip(&command.leases) {
        let mut lock = Lock::load(turn, id, &lease.lock)?;
        lock.settle(turn)?;
        if !lock.is_held_by(turn, lease) {
            lost.push(place);
        } else if let Some(held) = &mut lock.row.held {
            held.expires = held.expires.max(turn.lease_now.plus(held.ttl));
        }
        lock.store(turn);
    }
    Ok(Done::Renewed { lost })
}

/// Releases a lock. The same command grants it to the next waiter.
pub(crate) fn release<T: Tables>(
    turn: &mut Turn<'_, T>,
    id: &TenantId,
    command: &Release,
) -> Outcome {
    let mut lock = Lock::load(turn, id, &command.lease.lock)?;
    let held = lock.is_held_by(turn, &command.lease);
    if held {
        lock.vacate(turn);
    }
    lock.settle(turn)?;
    lock.store(turn);
    if held { Ok(Done::Released) } else { Err(Refusal::Lost.into()) }
}

/// Publishes a result for the waiters. The holder keeps the lock or releases it.
pub(crate) fn publish<T: Tables>(
    turn: &mut Turn<'_, T>,
    id: &TenantId,
    command: &Publish,
) -> Outcome {
    command.check()?;
    let mut lock = Lock::load(turn, id, &command.lease.lock)?;
    let held = lock.is_held_by(turn, &command.lease);
    if held {
        let key = keys::lock_result(id, &command.lease.lock);
        let old = turn.tables.get(&key)?;
        if let Some(old) = &old {
            let old: Landed = decode_row(old)?;
            assert!(old.fence <= command.lease.fence, "fences only grow");
            unschedule(turn, old.expires, &key);
        }
        let expires = turn.lease_now.plus(command.ttl);
        let landed = Landed { fence: command.lease.fence, sealed: command.sealed.clone(), expires };
        schedule(turn, expires, &key);
        turn.put(key, old.as_ref(), encode(&landed));
        lock.changed(turn);
        if command.release {
            lock.vacate(turn);
        }
    }
    lock.settle(turn)?;
    lock.store(turn);
    if held { Ok(Done::Published) } else { Err(Refusal::Lost.into()) }
}
