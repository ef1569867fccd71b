//! Applies `RunKeys`: runs a batch of Redis commands on an in-memory draft, and then writes the
//! changed keys to their rows.
//!
//! `RunKeys` is one command of the log. Its `steps` are the Redis commands, and the `answers` in
//! its result are their replies.

use super::draft::{BatchResult, CommandAbort, Draft, FlushScope};
use super::owner::{OwnedChanges, OwnerAssignment};
use super::read::{DatabaseRows, charge_for_draft};
use super::{flush, write};
use crate::budget::Work;
use crate::command::{RedisError, RequestName, RunKeys};
use crate::context::Context;
use crate::context::level::Level;
use crate::error::ApplyResult;
use crate::limits;
use crate::reply::{KeyNotice, RedisReply, Refusal, RunKeysResult, Success};
use crate::tenant::Tenant;

/// Applies a batch of Redis commands, provided that every key in the batch's `guards` still has its
/// recorded version, as with `WATCH`.
pub(crate) fn run(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    request: RequestName,
    command: &RunKeys,
) -> ApplyResult {
    // The cluster's feature level must support every Redis command in the batch.
    if ctx.level < command.level() {
        let problem = "is new, and not every member knows it yet: upgrade all of them first";
        return Err(Refusal::invalid("operation", problem).into());
    }
    if command.db >= limits::KEY_DATABASES && command.db != RunKeys::SCRIPTS_DB {
        return Err(Refusal::invalid("db", "is out of range").into());
    }
    if request.age > limits::KEYS_TTL {
        return Err(Refusal::StaleRequest.into());
    }

    let rows = DatabaseRows::open(ctx.tenant_rows(tenant), command.db)?;
    if !rows.guards_hold(&command.guards)? {
        // A result without replies tells the caller that no command ran.
        return Ok(Success::KeysRan(Box::default()));
    }

    let mut work = Work::NONE;
    let plan_result = plan_changes(ctx, rows, command, &mut work);
    let batch_result = match plan_result {
        Ok(PlannedBatch { replies, flushed, changes, notices }) => {
            match flushed {
                Some(FlushScope::AllDatabases) => flush::begin_all(ctx, &tenant.id)?,
                Some(FlushScope::Database) => flush::begin(ctx, &tenant.id, command.db)?,
                None => {}
            }

            let OwnedChanges { keys, unreadable, late } = changes;
            write::write_changes(ctx, &tenant.id, command.db, &command.owner_rules, keys)?;
            for notice in notices {
                ctx.replies.key_notice(&tenant.id, command.db, notice);
            }
            RunKeysResult { answers: Some(replies), unreadable, late, refused: None }
        }
        // An atomic batch (`whole`) is refused entirely. In a pipeline, the error is only the reply
        // to the first command.
        Err(CommandAbort::Refused(error)) if command.whole => RunKeysResult {
            answers: Some(Vec::new()),
            refused: Some(error),
            ..RunKeysResult::default()
        },
        Err(CommandAbort::Refused(error)) => {
            RunKeysResult { answers: Some(vec![error.into()]), ..RunKeysResult::default() }
        }
        Err(CommandAbort::Failed(error)) => return Err(error.into()),
    };

    charge_for_draft(ctx.tables, work);
    match batch_result.refused {
        Some(RedisError::TooCostly) => Err(Refusal::too_costly().into()),
        _ => Ok(Success::KeysRan(Box::new(batch_result))),
    }
}

/// The replies and pending changes of the Redis commands that fit in one log entry.
#[derive(Default)]
struct PlannedBatch {
    replies: Vec<RedisReply>,
    /// The widest flush among the commands, if any.
    flushed: Option<FlushScope>,
    changes: OwnedChanges,
    notices: Vec<KeyNotice>,
}

/// Runs as many of the batch's Redis commands as fit in one log entry, and returns their replies
/// and changes without writing them. If an attempt exceeds a limit, it is repeated with fewer
/// commands.
///
/// A returned refusal applies to the first command, or to all if the batch is atomic. Sets `work`
/// to the cost of the most expensive attempt.
fn plan_changes(
    ctx: &Context<'_>,
    rows: DatabaseRows<'_>,
    command: &RunKeys,
    work: &mut Work,
) -> Result<PlannedBatch, CommandAbort> {
    // Stop a long pipeline at the soft limit, so that it doesn't starve other requests. Its
    // remaining commands run in a later log entry. An atomic batch (`whole`) can't be split, so it
    // may use the full budget.
    let has_budgets = ctx.level >= Level::OF_BUDGETS;
    let hard_limit = if has_budgets { Work::COMMAND } else { Work::UNLIMITED };
    let soft_limit = if has_budgets && !command.whole { Work::STEP } else { hard_limit };
    // An owner rule without a prefix may have to search all fields of a hash for a user id.
    let searches_sessions = command.owner_rules.iter().any(|rule| rule.prefix.is_empty());

    let mut redis_commands = &command.steps[..];
    loop {
        let mut draft =
            Draft::new(rows, ctx.now, ctx.position).with_budget(hard_limit).at_level(ctx.level);
        draft.latest_caller_time = ctx.caller_clock()?.latest();
        draft.owner_rules = &command.owner_rules;
        draft.search_cost = (searches_sessions && !command.whole).then_some(Work::NONE);
        let BatchResult { replies, exceeded_limit } = draft.run_all(redis_commands, soft_limit)?;
        let budget = draft.budget().clone();
        *work = budget.spent().max(*work);

        redis_commands = &redis_commands[..replies.len()];
        if exceeded_limit {
            let can_retry_with_fewer = !command.whole && !redis_commands.is_empty();
            if can_retry_with_fewer {
                // The draft contains changes of the Redis command that exceeded the limit. Discard
                // the draft, and run only the preceding commands again.
                continue;
            }
            if budget.is_spent() {
                return Err(RedisError::TooCostly.into());
            }
            // The batch's reads or replies are too large. Return no replies, and change nothing.
            return Ok(PlannedBatch::default());
        }

        let notices = std::mem::take(&mut draft.notices);
        // At older feature levels, the log entry lists the owners instead of rules to find them.
        if ctx.level < Level::OF_OWNER_RULES {
            draft.assign_owners(&command.owners);
            let (flushed, keys) = draft.into_changes();
            let changes = OwnedChanges { keys, ..OwnedChanges::default() };
            return Ok(PlannedBatch { replies, flushed, changes, notices });
        }

        // Determine the owner of each changed key from the key's final value.
        let position = ctx.position;
        let former_owners = draft.former_owners();
        let paged_sessions = draft.paged_sessions();
        let changes_suspended = draft.changes_suspended_session();
        let adopted_keys = std::mem::take(&mut draft.adopted_keys);
        let (flushed, keys) = draft.into_changes();
        let assignment = OwnerAssignment {
            rows,
            command,
            steps: redis_commands,
            former_owners,
            paged_sessions,
            adopted: adopted_keys,
            position,
            budget: &budget,
        };
        let assignment_result = if changes_suspended {
            Err(CommandAbort::Refused(RedisError::OwnerSuspended))
        } else {
            assignment.run(keys)
        };
        *work = budget.spent().max(*work);

        // In a pipeline, a refusal must only affect the Redis command that caused it. To isolate
        // that command, retry with fewer commands until they succeed or only one is left.
        match assignment_result {
            Ok(changes) => return Ok(PlannedBatch { replies, flushed, changes, notices }),
            Err(CommandAbort::Refused(_)) if !command.whole && redis_commands.len() > 1 => {
                let command_count = if budget.is_spent() { 1 } else { redis_commands.len() / 2 };
                redis_commands = &redis_commands[..command_count];
            }
            Err(abort) => return Err(abort),
        }
    }
}
