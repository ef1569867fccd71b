//! `RunKeys`: writes what commands have changed.
//!
//! A key that can end has one entry in the expiry index. A later end doesn't move it, only the
//! sweep does. So a session whose lifetime starts anew with each request costs one row each time.

use bytes::Bytes;

use super::draft::{Draft, Key, Run, Stop};
use super::flush;
use super::head::KeyHead;
use super::owner::{Assignment, OwnedChanges, mark_if_ended};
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
use crate::reply::{Done, KeysRan, RedisAnswer, Refusal};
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
    let rows = DatabaseRows::open(ctx.rows_of(tenant), command.db)?;
    if !rows.hold(&command.guards)? {
        return Ok(Done::KeysRan(Box::default()));
    }
    let mut work = Work::NONE;
    let planned = plan(ctx, rows, command, &mut work);
    if let Ok(Plan { flushed: Some(all), .. }) = planned {
        match all {
            true => flush::begin_all(ctx, &tenant.id)?,
            false => flush::begin(ctx, &tenant.id, command.db)?,
        }
    }
    let ran = match planned {
        Ok(Plan { answers, changes: OwnedChanges { keys, unreadable, late }, .. }) => {
            for (name, key) in keys {
                write(ctx, &keys::redis::key(&tenant.id, command.db, &name), key)?;
            }
            KeysRan { answers: Some(answers), unreadable, late, refused: None }
        }
        Err(Stop::Refused(error)) if command.whole => {
            KeysRan { answers: Some(Vec::new()), refused: Some(error), ..KeysRan::default() }
        }
        Err(Stop::Refused(error)) => {
            KeysRan { answers: Some(vec![error.into()]), ..KeysRan::default() }
        }
        Err(Stop::Failed(error)) => return Err(error.into()),
    };
    pay_for_draft(ctx.tables, work);
    match ran.refused {
        Some(RedisError::TooCostly) => Err(Refusal::too_costly().into()),
        _ => Ok(Done::KeysRan(Box::new(ran))),
    }
}

/// What the first steps of a command answer and change.
#[derive(Default)]
struct Plan {
    answers: Vec<RedisAnswer>,
    /// `Some(true)`: all databases.
    flushed: Option<bool>,
    changes: OwnedChanges,
}

/// Runs as many steps as can be written together. A refusal is that of the first step, or of all
/// steps if they are wanted whole. `work` becomes that of the longest attempt.
fn plan<T: Tables>(
    ctx: &Context<'_, T>,
    rows: DatabaseRows<'_, T>,
    command: &RunKeys,
    work: &mut Work,
) -> Result<Plan, Stop> {
    // A pipeline continues in another entry, so that others get their turn.
    let (max, enough) = match (ctx.level >= Level::OF_BUDGETS, command.whole) {
        (false, _) => (Work::UNLIMITED, Work::UNLIMITED),
        (true, true) => (Work::COMMAND, Work::COMMAND),
        (true, false) => (Work::COMMAND, Work::STEP),
    };
    let mut steps = &command.steps[..];
    loop {
        let mut draft = Draft::new(rows, ctx.now, ctx.position).within(max).at_level(ctx.level);
        let Run { answers, went_too_far } = draft.run_all(steps, enough)?;
        let budget = draft.budget().clone();
        *work = budget.spent().max(*work);
        steps = &steps[..answers.len()];
        match (went_too_far, command.whole || steps.is_empty(), budget.is_spent()) {
            (true, true, true) => return Err(RedisError::TooCostly.into()),
            (true, true, false) => return Ok(Plan::default()),
            (true, false, _) => continue,
            (false, ..) => {}
        }
        if ctx.level < Level::OF_BUDGETS {
            draft.own(&command.owners);
            let (flushed, keys) = draft.into_changes();
            let changes = OwnedChanges { keys, ..OwnedChanges::default() };
            return Ok(Plan { answers, flushed, changes });
        }
        let (position, former) = (ctx.position, draft.former_owners());
        let (flushed, keys) = draft.into_changes();
        let assignment = Assignment { rows, command, steps, former, position, budget: &budget };
        let assigned = assignment.run(keys);
        *work = budget.spent().max(*work);
        // Only the step that causes a refusal gets it: the steps before it are tried without it.
        steps = match assigned {
            Err(Stop::Refused(_)) if !command.whole && steps.len() > 1 => {
                &steps[..if budget.is_spent() { 1 } else { steps.len() / 2 }]
            }
            assigned => return assigned.map(|changes| Plan { answers, flushed, changes }),
        };
    }
}

/// Writes a key, or removes its row.
fn write<T: Tables>(ctx: &mut Context<'_, T>, at: &[u8], key: Option<Key>) -> RowsResult<()> {
    let old = ctx.tables.get(at)?;
    match (key, old) {
        (Some(Key { value, end, owner }), old) => {
            let was = old.as_ref().map(|old| KeyHead::decode(ctx.tables, old)).transpose()?;
            if let Some(was) = was.as_ref().filter(|was| was.owner != owner) {
                mark_if_ended(ctx, at, was)?;
            }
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
    let head = KeyHead::decode(ctx.tables, bytes)?;
    mark_if_ended(ctx, key, &head)?;
    if let Some(due) = head.due {
        ctx.remove(&keys::expiry(due, key))?;
    }
    change_owner(ctx, key, head.owner.as_ref(), None)?;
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
                && ctx.now.since(at) < limits::KEY_ENDED_REUSED =>
        {
            at.plus(limits::KEY_ENDED_REUSED)
        }
        KeyState::Over | KeyState::Revoked(_) => {
            if row.owner.is_some() {
                let head = KeyHead::decode(ctx.tables, bytes)?;
                mark_if_ended(ctx, key, &head)?;
            }
            return Ok(VisitResult::Remove);
        }
        KeyState::Exists | KeyState::Suspended => {
            visit_at(row.end, &row.owner, ctx.now).unwrap_or(NEVER)
        }
    };
    row.due = Some(due);
    Ok(VisitResult::Later(due, Some(encode(&row))))
}
