//! Runs the scripts of several clients as one batch, so that their writes share one log entry.
//!
//! A *job* is one client's script or transaction. The jobs run in order against a *draft*, an
//! uncommitted copy of the keys that they use. The key worker calls [`BatchOutcome::run`] on a
//! script thread. It then proposes the resulting write commands together with *guards*: conditions
//! that reject the log entry if a key that the jobs read has changed meanwhile.
//!
//! The size and work limits of a draft and of a log entry apply to the whole batch. To keep a job
//! from failing because of other jobs, only the first job may reach these limits. A later job stays
//! in the batch only if the batch is still small afterwards. Otherwise its result is discarded, and
//! it runs again as the first job of the next batch.
//!
//! A draft is never copied or rolled back. So the batch ends at the first job that fails or is
//! discarded, and that job's reads and writes are left out of the log entry.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::command::{RedisCommand, RedisError, RedisKeyGuard};
use jeton_core::redis::Draft;
use jeton_core::reply::RedisReply;

use super::batch_state::BatchState;
use super::bottleneck::restore_error_text;
use super::errors::not_run_error;
use super::{Item, ScriptJob};
use crate::lua::{
    BudgetSize, CommandCallback, Interpreter, SLOW_SCRIPT_THRESHOLD, ScriptBudget, thread_cpu_time,
};
use crate::proposal::GuardedResult;

/// A batch takes no more jobs once the replies to its clients reach this many bytes.
const BATCH_REPLY_BYTES_MAX: usize = 1 << 20;
/// The CPU time that each script or transaction may use without it counting towards its tenant's
/// throttling. The CPU time of ordinary commands doesn't count either.
const FREE_CPU_TIME: Duration = Duration::from_millis(1);

/// The result of running several clients' scripts together: their replies, and the writes and
/// preconditions of the log entry to propose.
#[derive(Default)]
pub(super) struct BatchOutcome {
    /// One result for each job that ran, in order. At least the first job runs, and jobs without a
    /// result go into the next batch.
    pub(super) replies: Vec<GuardedResult>,
    pub(super) reply_bytes: usize,
    pub(super) guards: Vec<RedisKeyGuard>,
    pub(super) write_commands: Vec<RedisCommand>,
    /// The CPU time that this batch adds to its tenant's usage, by which slow scripts are
    /// throttled.
    pub(super) charged_cpu_time: Duration,
    /// Errors about exceeded size limits that scripts caught, so that no client sees them. They are
    /// collected here to be counted in the metrics.
    pub(super) caught_refusals: Vec<RedisError>,
    /// Whether a large value, such as a hash, changed while it was being read page by page. The
    /// scripts may then have seen inconsistent data, and must run again.
    pub(super) has_inconsistent_read: bool,
    /// The budget with which the first job may succeed, if it has failed.
    pub(super) next_budget: Option<BudgetSize>,
}

/// What becomes of a job after it has run.
enum JobOutcome {
    /// The job joins the batch. Its replies are `None` if a key that it watches has changed.
    Completed { replies: Option<Vec<RedisReply>>, guards: Vec<RedisKeyGuard> },
    /// The job's client gets this error, and the job's writes are discarded.
    Failed(RedisError),
    /// The job doesn't fit beside the earlier jobs. It runs again at the start of the next batch.
    Deferred,
}

impl BatchOutcome {
    /// Runs the scripts and transactions in `jobs` in order against `draft`, an uncommitted copy of
    /// the keys. Stops when a job fails or the batch is full.
    pub(super) fn run(draft: Draft<'static>, jobs: &[Arc<ScriptJob>], size: BudgetSize) -> Self {
        let state = Rc::new(RefCell::new(BatchState::new(draft, size)));
        let mut batch = Self::default();
        let mut kept_write_count = 0;
        let cpu_time_at_start = thread_cpu_time();

        for job in jobs {
            let budget = Rc::new(ScriptBudget::new(size, job.disconnect.clone()));
            let result = run_job(&state, job, &budget);
            batch.charged_cpu_time += budget.cpu_time_used().saturating_sub(FREE_CPU_TIME);

            let mut state = state.borrow_mut();
            let is_first = batch.replies.is_empty();
            match classify_job(result, &budget, &state, is_first) {
                JobOutcome::Completed { replies, guards } => {
                    batch.replies.push(Ok(replies));
                    batch.reply_bytes += budget.reply_bytes();
                    batch.guards = guards;
                    batch.caught_refusals.append(&mut state.caught_refusals);
                    kept_write_count = state.effective_write_count();
                }
                JobOutcome::Failed(error) => {
                    batch.next_budget = state.next_budget(&error);
                    batch.replies.push(Err(error));
                    break;
                }
                JobOutcome::Deferred => break,
            }

            if !batch.can_take_another_job(&state, cpu_time_at_start) {
                break;
            }
        }

        // Keep only the write commands of the jobs that completed. Any further commands come from a
        // job that failed or was deferred to the next batch.
        batch.write_commands = std::mem::take(&mut state.borrow_mut().write_commands);
        batch.write_commands.truncate(kept_write_count);
        batch
    }

    fn can_take_another_job(&self, state: &BatchState, cpu_time_at_start: Duration) -> bool {
        // The last job may have logged a user out of a web session. If a later job saved that
        // session again in the same log entry, the cluster would not detect the logout.
        if state.draft.may_block_key_name() {
            return false;
        }

        let has_room = state.is_small(&self.guards) && self.reply_bytes < BATCH_REPLY_BYTES_MAX;
        has_room && thread_cpu_time() < cpu_time_at_start + SLOW_SCRIPT_THRESHOLD
    }
}

/// Decides whether the job that has just run stays in the batch. The first job is never deferred,
/// because it has had the batch's limits to itself.
fn classify_job(
    result: mlua::Result<Option<Vec<RedisReply>>>,
    budget: &ScriptBudget,
    state: &BatchState,
    is_first: bool,
) -> JobOutcome {
    let result = match budget.refusal() {
        Some(refusal) => Err(refusal.clone()),
        None => result.map_err(|_| not_run_error()),
    };
    let replies = match result {
        Ok(replies) => replies,
        Err(error) if !is_first && state.may_succeed_alone(&error) => {
            return JobOutcome::Deferred;
        }
        Err(error) => return JobOutcome::Failed(error),
    };

    let guards = state.draft.guards();
    if is_first || state.is_small(&guards) {
        JobOutcome::Completed { replies, guards }
    } else {
        JobOutcome::Deferred
    }
}

/// Runs one script or transaction, and returns its replies. Returns `None` if a key that its client
/// watches has changed.
fn run_job(
    state: &Rc<RefCell<BatchState>>,
    job: &ScriptJob,
    budget: &Rc<ScriptBudget>,
) -> mlua::Result<Option<Vec<RedisReply>>> {
    if !state.borrow_mut().guards_hold(&job.guards, budget)? {
        return Ok(None);
    }

    let callback_state = Rc::clone(state);
    let callback_budget = Rc::clone(budget);
    let commands: CommandCallback =
        Rc::new(move |words| callback_state.borrow_mut().run_script_call(words, &callback_budget));
    let interpreter = Interpreter::new(budget, &commands)?;

    let mut replies = Vec::with_capacity(job.items.len());
    for item in &job.items {
        // Stop here if the previous item has exhausted the budget.
        budget.spend(1)?;
        let reply = match item {
            Item::KnownReply(reply) => reply.clone(),
            Item::Command { command, writes } => {
                let reply = state.borrow_mut().run_command(command, *writes, budget)?;
                budget.charge_reply(reply.estimated_size())?;
                reply
            }
            Item::Script(script) => {
                state.borrow_mut().begin_script(script.only_reads);
                let reply = interpreter.run(script);
                let reply = if job.is_limiter { restore_error_text(reply) } else { reply };
                state.borrow_mut().finish_script(reply)
            }
        };
        replies.push(reply);
    }
    state.borrow_mut().record_held_removals(budget)?;
    Ok(Some(replies))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use jeton_core::ids::{Position, UnixMs};
    use jeton_core::level::Level;
    use jeton_core::redis::{FoundKey, KeySource, PagesOrigin};
    use jeton_core::tables::TablesError;
    use tokio::time::Instant;

    use super::*;
    use crate::lua::{Script, sha1};

    struct NoKeys;

    impl KeySource for NoKeys {
        fn find(&self, _: &[u8]) -> Result<Option<FoundKey>, TablesError> {
            Ok(None)
        }

        fn page(&self, _: &PagesOrigin, _: u64) -> Result<Option<Bytes>, TablesError> {
            Ok(None)
        }
    }

    fn run(texts: &[&str]) -> BatchOutcome {
        run_with_budget(texts, BudgetSize::Ordinary)
    }

    fn run_with_budget(texts: &[&str], size: BudgetSize) -> BatchOutcome {
        run_at_level(texts, size, Level::KNOWN)
    }

    fn run_at_level(texts: &[&str], size: BudgetSize, level: Level) -> BatchOutcome {
        let make_job = |text: &&str| {
            let digest = sha1(text.as_bytes()).into();
            let text = text.to_string().into();
            let items = vec![Item::Script(Script { digest, text, ..Script::default() })];
            let guards = Vec::new();
            let disconnect = Default::default();
            Arc::new(ScriptJob {
                items,
                guards,
                disconnect,
                permit: jeton_server_base::admission::Permit::internal(),
                queued_at: Instant::now(),
                is_limiter: false,
                relay_term: None,
                has_fallback: false,
            })
        };
        let jobs: Vec<_> = texts.iter().map(make_job).collect();
        let draft = Draft::new(NoKeys, UnixMs(1), Position::default()).at_level(level);
        BatchOutcome::run(draft, &jobs, size)
    }

    fn exceeded_limits(batch: &BatchOutcome) -> Vec<Option<&str>> {
        batch
            .replies
            .iter()
            .map(|result| result.as_ref().err().and_then(RedisError::limit))
            .collect()
    }

    const SMALL_SCRIPT: &str = "return redis.call('INCR', 'hits')";

    #[test]
    fn script_with_large_reads_or_writes_does_not_share_a_batch_with_other_scripts() {
        for large in [
            "redis.call('SET', 'a', ('x'):rep(100000))",
            "redis.call('SETRANGE', 'a', 100000, 'x') redis.call('GETDEL', 'a') \
             redis.call('SET', 'b', 1)",
            "for i = 1, 100 do redis.call('GET', ('k'):rep(1000) .. i) end",
            "redis.call('SETRANGE', 0, 250000, 'x') for i = 1, 9 do redis.call('COPY', 0, i) end",
        ] {
            // After a small job, the large job is deferred to the next batch.
            let small_first = run(&[SMALL_SCRIPT, large, SMALL_SCRIPT]);
            assert_eq!(
                (exceeded_limits(&small_first), small_first.write_commands.len()),
                (vec![None], 1),
                "{large}"
            );
            assert_eq!(small_first.guards.len(), 1);

            // If the large script comes first, it runs, and the small script is left for the next
            // batch.
            assert_eq!(exceeded_limits(&run(&[large, SMALL_SCRIPT])), [None], "{large}");
        }
    }

    #[test]
    fn script_that_exceeds_a_batch_limit_writes_nothing() {
        let many_copies_script = "redis.call('SETRANGE', 0, 250000, 'x') \
                      for i = 1, 99 do pcall(redis.pcall, 'COPY', 0, i) end";
        let large_replies_script = "redis.call('SETRANGE', 0, 250000, 'x') \
                       for i = 1, 2 do redis.pcall('GETEX', 0, 'EX', i) end";
        for (costly, limit) in [
            (many_copies_script, "WORK_MAX"),
            (large_replies_script, "KEY_ANSWER_BYTES_MAX"),
            (
                "for i = 1, 9 do redis.pcall('SET', i, ('x'):rep(100000)) end",
                "SCRIPT_WRITTEN_BYTES_MAX",
            ),
        ] {
            let small_first = run(&[SMALL_SCRIPT, costly]);
            assert_eq!(
                (exceeded_limits(&small_first), small_first.write_commands.len()),
                (vec![None], 1),
                "{costly}"
            );

            let costly_first = run(&[costly, SMALL_SCRIPT]);
            assert_eq!(exceeded_limits(&costly_first), [Some(limit)]);
            assert!(costly_first.write_commands.is_empty() && costly_first.guards.is_empty());
        }
    }

    /// Redis and release 0.2.0 do the same with a command that they don't know. So a script that
    /// revokes a token and then announces it still revokes during an upgrade.
    #[test]
    fn script_keeps_its_writes_before_a_command_that_the_level_lacks() {
        let script = "redis.call('SET', 'revoked', 1) redis.call('PUBLISH', 'news', 1) \
            redis.call('SET', 'announced', 1)";
        let batch = run_at_level(&[script], BudgetSize::Ordinary, Level::OF_KEYS);

        let error = RedisError::new(&RedisError::BeyondLevel.to_string());
        assert_eq!(batch.replies, [Ok(Some(vec![error.into()]))]);
        assert_eq!(batch.write_commands, run(&[script]).write_commands[..1]);
    }

    /// Gets a reply of 5 MB.
    const LARGE_READ: &str = "redis.call('SETRANGE', 0, 250000, 'x') \
        local keys = {} for i = 1, 20 do keys[i] = 0 end \
        local values = redis.call('MGET', unpack(keys))";

    #[test]
    fn only_a_large_read_earns_the_large_budget() {
        let allocation = "local text = ('x'):rep(1000):rep(1000) \
            local copies = {} for i = 1, 20 do copies[i] = i .. text end";
        let without_read = run(&[allocation]);
        assert_eq!(exceeded_limits(&without_read), [Some("SCRIPT_MEMORY_BYTES_MAX")]);
        assert!(without_read.next_budget.is_none());

        let script = format!("{LARGE_READ} {allocation}");
        assert!(matches!(run(&[&script]).next_budget, Some(BudgetSize::Large)));
        assert_eq!(exceeded_limits(&run_with_budget(&[&script], BudgetSize::Large)), [None]);

        let small_first = run(&[SMALL_SCRIPT, &script]);
        assert_eq!(exceeded_limits(&small_first), [None]);
        assert!(small_first.next_budget.is_none());
    }

    #[test]
    fn large_budget_allows_no_further_writes() {
        let script = format!("{LARGE_READ} for i = 1, 40 do redis.call('COPY', 0, i) end");
        let batch = run_with_budget(&[&script], BudgetSize::Large);
        assert_eq!(exceeded_limits(&batch), [Some("WORK_MAX")]);
        assert!(batch.next_budget.is_none());
    }

    #[test]
    fn clean_up_budget_allows_no_further_writes() {
        let removal = "for i = 1, 9 do redis.call('HDEL', 'h', ('x'):rep(1000):rep(100)) end";
        assert!(matches!(run(&[removal]).next_budget, Some(BudgetSize::CleanUp)));

        for (write, limit) in [
            ("'COPY', 0, i", "WORK_MAX"),
            ("'SET', i, ('x'):rep(100000)", "SCRIPT_WRITTEN_BYTES_MAX"),
        ] {
            let script = format!(
                "{removal} redis.call('SETRANGE', 0, 250000, 'x') \
                 for i = 1, 40 do redis.call({write}) end"
            );
            let batch = run_with_budget(&[&script], BudgetSize::CleanUp);
            assert_eq!(exceeded_limits(&batch), [Some(limit)]);
            assert!(batch.next_budget.is_none() && batch.write_commands.is_empty());
        }
    }

    #[test]
    fn size_limit_error_still_names_its_limit_when_a_script_returns_it() {
        for call in ["call", "pcall"] {
            let batch = run(&[&format!("return redis.{call}('SETRANGE', 'a', 300000, 'x')")]);
            let Ok(Some(replies)) = &batch.replies[0] else { panic!("{call} has no reply") };
            let RedisReply::Error(error) = &replies[0] else { panic!("{replies:?}") };
            assert_eq!(error.limit(), Some("KEY_VALUE_BYTES_MAX"));
        }
    }
}
