//! `Acquire` and `Withdraw`: get a lock or a place in its queue, and give that up.
//!
//! | the request | the lock | answer |
//! |---|---|---|
//! | got the lock, and still holds it | | `GRANTED`, the same |
//! | got the lock, and lost it since | | `LOST` |
//! | waits already | | `QUEUED`, with the same place |
//! | was refused | | the same refusal |
//! | is new, or was removed from the queue | free | `GRANTED` |
//! | | held, and the request does not wait (any more) | `HELD` |
//! | | held, and 10,000 callers wait | `LIMIT_REACHED` |
//! | | held | `QUEUED` |
//!
//! The reply is remembered by its request id, like any other. While the request waits, the
//! remembered reply contains its place; the grant then replaces it. The queue is part of the state,
//! so a crash does not change it.

use super::loaded::Lock;
use super::row::Waiter;
use crate::codec::{decode_row, read_row};
use crate::command::{Acquire, Command, Operation, RequestName, Withdraw};
use crate::context::Turn;
use crate::error::Outcome;
use crate::ids::{DurationMs, Position, TenantId};
use crate::limits;
use crate::reply::{Done, Refusal, Reply};
use crate::request::{self, RecallOutcome, admission};
use crate::rows::keys;
use crate::tables::{RowsResult, Tables};

pub(crate) fn acquire<T: Tables>(
    turn: &mut Turn<'_, T>,
    id: &TenantId,
    name: RequestName,
    operation: &Operation,
    command: &Acquire,
) -> RowsResult<Reply> {
    let digest = request::digest(operation);
    // If the id belongs to another request, the lock must not even be read.
    let was_seen = match request::recall(turn, id, name, digest)? {
        RecallOutcome::Reply(refused) if refused.outcome.is_err() => return Ok(refused),
        RecallOutcome::Reply(_) => true,
        RecallOutcome::Nothing(_) => false,
    };
    if let Err(wrong) = command.check() {
        let (reply, old) = (turn.reply(Err(wrong.into())), request::row(turn.tables, id, name.id)?);
        request::remember(turn, id, name, digest, operation, &reply, old.as_ref())?;
        return Ok(reply);
    }
    let mut lock = Lock::load(turn, id, &command.lock)?;
    lock.settle(turn)?;
    // This may have granted the lock to this very request.
    let known = if was_seen { request::remembered(turn.tables, id, name.id)? } else { None };
    if let Some(reply) = known
        && let Some(again) = answer_again(turn, id, command, &mut lock, reply)?
    {
        lock.store(turn);
        return Ok(again);
    }
    let reply = judge(turn, name, command, &mut lock);
    lock.store(turn);
    let old = request::row(turn.tables, id, name.id)?;
    request::remember(turn, id, name, digest, operation, &reply, old.as_ref())?;
    Ok(reply)
}

/// The reply to a request that was seen before; `None` if nothing remains of it.
fn answer_again<T: Tables>(
    turn: &mut Turn<'_, T>,
    id: &TenantId,
    command: &Acquire,
    lock: &mut Lock<'_>,
    reply: Reply,
) -> RowsResult<Option<Reply>> {
    match &reply.outcome {
        Ok(Done::Granted(granted)) => match &mut lock.row.held {
            Some(held) if held.fence == granted.fence => {
                held.asked = turn.position;
                Ok(Some(reply))
            }
            _ => Ok(Some(turn.reply(Err(Refusal::Lost)))),
        },
        Ok(Done::Queued { .. }) => {
            let key = keys::lock_waiter(id, &command.lock, reply.position);
            let waiter: Option<Waiter> = read_row(turn.tables, &key)?;
            let Some(waiter) = waiter else { return Ok(None) };
            turn.write(key, &Waiter { asked: turn.position, ..waiter })?;
            let outcome = Ok(Done::Queued { asked: turn.position });
            Ok(Some(Reply { outcome, ..reply }))
        }
        _ => Ok(Some(reply)),
    }
}

/// The reply to a request that neither waits for the lock nor holds it.
fn judge<T: Tables>(
    turn: &mut Turn<'_, T>,
    name: RequestName,
    command: &Acquire,
    lock: &mut Lock<'_>,
) -> Reply {
    let (holder, ttl, asked) = (command.holder.clone(), command.ttl, turn.position);
    let left = DurationMs(command.wait.0.saturating_sub(name.age.0));
    let deadline = turn.lease_now.plus(left);
    let waiter = Waiter { holder, ttl, request: name.id, asked, deadline };
    let Some(held) = &lock.row.held else { return lock.grant(turn, waiter, false) };
    if left.0 == 0 {
        let refusal = held.refusal(turn.lease_now);
        return turn.reply(Err(refusal));
    }
    if lock.row.waiters >= limits::LOCK_WAITERS_MAX {
        let max = limits::LOCK_WAITERS_MAX as usize;
        return turn.reply(Err(Refusal::limit("LOCK_WAITERS_MAX", max)));
    }
    lock.queue(turn, &waiter)
}

/// `Withdraw`. It can be repeated without harm, so its reply is not remembered. A node can propose
/// it without a request id.
pub(crate) fn withdraw<T: Tables>(
    turn: &mut Turn<'_, T>,
    command: &Command,
    withdraw: &Withdraw,
) -> Outcome {
    if command.request.is_some() {
        admission::request(command.request.as_ref())?;
    }
    let id = admission::tenant(command)?;
    turn.tenant(id)?.ok_or(Refusal::TenantUnknown)?;
    let Some(reply) = request::remembered(turn.tables, id, withdraw.acquire)? else {
        return Ok(Done::Withdrawn);
    };
    let mut lock = Lock::load(turn, id, &withdraw.lock)?;
    let since = |asked: Position| withdraw.asked.is_none_or(|known| known == asked);
    match reply.outcome {
        Ok(Done::Granted(granted)) => {
            let held = lock.row.held.as_ref();
            if held.is_some_and(|held| held.fence == granted.fence && since(held.asked)) {
                lock.vacate(turn);
            }
        }
        Ok(Done::Queued { .. }) => {
            let key = keys::lock_waiter(id, &withdraw.lock, reply.position);
            if let Some(bytes) = turn.tables.get(&key)? {
                let waiter: Waiter = decode_row(&bytes)?;
                if since(waiter.asked) {
                    lock.remove_waiter(turn, &key, &bytes, &waiter);
                    let answer = turn.reply(Err(Refusal::Lost));
                    lock.send_reply(turn, &key, answer);
                }
            }
        }
        _ => {}
    }
    lock.settle(turn)?;
    lock.store(turn);
    Ok(Done::Withdrawn)
}
