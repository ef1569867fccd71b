//! `RunKeys`: writes what commands have changed.
//!
//! A key that can end has one entry in the expiry index. A later end doesn't move it, only the
//! sweep does. So a session whose lifetime starts anew with each request costs one row each time.

use bytes::Bytes;

use super::draft::{Draft, IN_PROGRESS_MS, Key, Run};
use super::flush;
use super::head::KeyHead;
use super::read::{DatabaseRows, pay_for_draft};
use super::row::{KeyEnd, KeyOwner, KeyState, StoredKey};
use crate::budget::Work;
use crate::codec::{decode_row, encode};
use crate::command::{RedisError, RequestName, RunKeys};
use crate::context::expiry::{self, VisitResult};
use crate::context::level::Level;
use crate::context::{Context, subject_index};
use crate::error::Outcome;
use crate::ids::{DurationMs, UnixMs};
use crate::limits;
use crate::reply::{Done, KeysRan, Refusal};
use crate::rows::keys;
use crate::rows::keys::redis::RedisKey;
use crate::tables::{RowsResult, Tables};
use crate::tenant::Tenant;

/// How much longer than needed a row may stay, so that its entry in the expiry index stays, too.
const SLACK: DurationMs = DurationMs::from_secs(60);
/// How often the sweep visits a key that belongs to a subject. A revocation is in force for much
/// longer, but perhaps not until the key ends.
pub(crate) const VISIT_EVERY: DurationMs = DurationMs::from_secs(30 * 24 * 60 * 60);
/// When the sweep visits a key that has lost its end.
const NEVER: UnixMs = UnixMs(u64::MAX);

pub(crate) fn run<T: Tables>(
    ctx: &mut Context<'_, T>,
    tenant: &Tenant,
    name: RequestName,
    command: &RunKeys,
) -> Outcome {
    if ctx.level < Level::OF_KEYS {
        let problem = "is new, and not every member knows it yet: upgrade all of them first";
        return Err(Refusal::invalid("operation", problem).into());
    }
    if command.db >= limits::KEY_DATABASES {
        return Err(Refusal::invalid("db", "is out of range").into());
    }
    if name.age > limits::KEYS_TTL {
        return Err(Refusal::StaleRequest.into());
    }
    let ran = |answers| Ok(Done::KeysRan(Box::new(KeysRan { answers })));
    let rows = DatabaseRows::open(ctx.rows_of(tenant), command.db)?;
    if !rows.hold(&command.guards)? {
        return ran(None);
    }
    // A pipeline continues in another entry, so that others get their turn.
    let (max, enough) = match (ctx.level >= Level::OF_BUDGETS, command.whole) {
        (false, _) => (Work::UNLIMITED, Work::UNLIMITED),
        (true, true) => (Work::COMMAND, Work::COMMAND),
        (true, false) => (Work::COMMAND, Work::STEP),
    };
    let new_draft = || Draft::new(rows, ctx.now, ctx.position).within(max).at_level(ctx.level);
    let mut draft = new_draft();
    let Run { answers, went_too_far } = draft.run_all(&command.steps, enough)?;
    let work = draft.budget().spent();
    if went_too_far && (command.whole || answers.is_empty()) {
        pay_for_draft(ctx.tables, work);
        return match (draft.budget().is_spent(), command.whole) {
            (true, true) => Err(Refusal::too_costly().into()),
            (true, false) => ran(Some(vec![RedisError::TooCostly.into()])),
            (false, _) => ran(Some(Vec::new())),
        };
    }
    if went_too_far {
        draft = new_draft();
        draft.run_all(&command.steps[..answers.len()], enough)?;
    }
    draft.own(&command.owners);
    let (flushed, changes) = draft.into_changes();
    match flushed {
        Some(true) => flush::begin_all(ctx, &tenant.id)?,
        Some(false) => flush::begin(ctx, &tenant.id, command.db)?,
        None => {}
    }
    for (name, key) in changes {
        write(ctx, &keys::redis::key(&tenant.id, command.db, &name), key)?;
    }
    pay_for_draft(ctx.tables, work);
    ran(Some(answers))
}

/// Writes a key, or removes its row.
fn write<T: Tables>(ctx: &mut Context<'_, T>, at: &[u8], key: Option<Key>) -> RowsResult<()> {
    let old = ctx.tables.get(at)?;
    match (key, old) {
        (Some(Key { value, end, owner }), old) => {
            let was = old.as_ref().map(|old| KeyHead::decode(ctx.tables, old)).transpose()?;
            let (due, old_owner) = was.map(|was| (was.due, was.owner)).unwrap_or_default();
            let due = schedule(ctx, at, due, visit_at(end, &owner, ctx.now))?;
            change_owner(ctx, at, old_owner.as_ref(), owner.as_ref())?;
            let row = StoredKey { value, end, changed: ctx.position, owner, due };
            ctx.put(at.to_vec(), old.as_ref(), encode(&row));
        }
        (None, Some(old)) => remove(ctx, at, &old)?,
        (None, None) => {}
    }
    Ok(())
}

/// Updates the index by subject, which lists a key under its owner.
fn change_owner<T: Tables>(
    ctx: &mut Context<'_, T>,
    key: &[u8],
    old: Option<&KeyOwner>,
    new: Option<&KeyOwner>,
) -> RowsResult<()> {
    if old == new {
        return Ok(());
    }
    let (before, after) = (old.map(KeyOwner::name), new.map(KeyOwner::name));
    subject_index::update(ctx, key, before.as_slice(), after.as_slice())
}

/// When the sweep must visit a key; `None`: never.
fn visit_at(end: Option<KeyEnd>, owner: &Option<KeyOwner>, now: UnixMs) -> Option<UnixMs> {
    let next = owner.as_ref().map(|_| now.plus(VISIT_EVERY));
    end.map(|end| end.at).into_iter().chain(next).min()
}

/// Returns when the sweep visits a key, and moves the visit if it would be much too late.
fn schedule<T: Tables>(
    ctx: &mut Context<'_, T>,
    key: &[u8],
    due: Option<UnixMs>,
    needed: Option<UnixMs>,
) -> RowsResult<Option<UnixMs>> {
    let Some(at) = needed.filter(|at| due.is_none_or(|due| due > at.plus(SLACK))) else {
        return Ok(due);
    };
    if let Some(due) = due {
        ctx.remove(&keys::expiry(due, key))?;
    }
    expiry::lead(ctx, key, at)?;
    Ok(Some(at))
}

/// Removes the row of a key, and its index entries.
pub(crate) fn remove<T: Tables>(
    ctx: &mut Context<'_, T>,
    key: &[u8],
    bytes: &Bytes,
) -> RowsResult<()> {
    let KeyHead { due, owner, .. } = KeyHead::decode(ctx.tables, bytes)?;
    if let Some(due) = due {
        ctx.remove(&keys::expiry(due, key))?;
    }
    change_owner(ctx, key, owner.as_ref(), None)?;
    ctx.delete(key, bytes);
    Ok(())
}

/// Called by the sweep for a key that is due.
pub(crate) fn visit<T: Tables>(
    ctx: &mut Context<'_, T>,
    key: &[u8],
    bytes: &Bytes,
) -> RowsResult<VisitResult> {
    let RedisKey { tenant: id, db, .. } =
        RedisKey::of(key).expect("only keys of their kind are due");
    let mut row: StoredKey = decode_row(bytes)?;
    ctx.tables.spend(Work::built(row.value.elements()));
    let Some(tenant) = ctx.tenant(&id)? else { return Ok(VisitResult::Remove) };
    let state = DatabaseRows::open(ctx.rows_of(&tenant), db)?.state(&row)?;
    let due = match state {
        // A request in progress may write the key again: it must find that its owner is revoked.
        KeyState::Revoked(at)
            if ctx.level >= Level::OF_LASTING_REVOCATIONS
                && ctx.now.since(at).0 < IN_PROGRESS_MS =>
        {
            at.plus(DurationMs(IN_PROGRESS_MS))
        }
        KeyState::Over | KeyState::Revoked(_) => return Ok(VisitResult::Remove),
        KeyState::Exists | KeyState::Suspended => {
            visit_at(row.end, &row.owner, ctx.now).unwrap_or(NEVER)
        }
    };
    row.due = Some(due);
    Ok(VisitResult::Later(due, Some(encode(&row))))
}
