//! Runs the jobs of several clients over one draft of keys.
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

use bytes::Bytes;
use jeton_core::budget::Work;
use jeton_core::codec::encode;
use jeton_core::command::{RedisCommand, RedisCommandSpec, RedisError, RedisKeyGuard};
use jeton_core::limits::KEY_ANSWER_BYTES_MAX;
use jeton_core::redis::Draft;
use jeton_core::reply::RedisAnswer;
use jeton_core::tables::TablesError;
use jeton_server_base::calls::failures::state_unreadable;
use jeton_wire::resp::REQUEST_BYTES_MAX;

use super::{Item, ScriptJob};
use crate::command_table;
use crate::errors::failure_to_error;
use crate::lua::{
    CommandCallback, Interpreter, SLOW_SCRIPT_THRESHOLD, ScriptBudget, thread_cpu_time,
};
use crate::proposal::{GuardedResult, random};
use crate::time::{time_reply, unique_micros};

/// Maximum encoded size of a batch's write commands. It allows one command of the maximum request
/// size.
const SCRIPT_WRITTEN_BYTES_MAX: usize = REQUEST_BYTES_MAX + 16 * 1024;
/// More scripts may join a batch only while two sizes are each at most this many bytes. One is the
/// size of the batch's write commands plus its conditions on the keys read (guards). The other is
/// the size of those commands' replies.
const SMALL_BATCH_BYTES: usize = 64 * 1024;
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
    pub(super) steps: Vec<RedisCommand>,
    /// The CPU time that this batch adds to its tenant's usage, by which slow scripts are
    /// throttled.
    pub(super) charged_cpu_time: Duration,
    /// Errors about exceeded size limits that scripts caught, so that no client sees them. They are
    /// collected here to be counted in the metrics.
    pub(super) caught_refusals: Vec<RedisError>,
    /// Whether a large value, such as a hash, changed while it was being read page by page. The
    /// scripts may then have seen inconsistent data, and must run again.
    pub(super) is_torn: bool,
}

/// The state that the scripts of a batch share: an uncommitted copy of the keys that they use (the
/// draft), their write commands, and size counters.
struct BatchState {
    draft: Draft<'static>,
    steps: Vec<RedisCommand>,
    /// The encoded size of the write commands in `steps`, in bytes.
    written_bytes: usize,
    /// The total size of the replies to the write commands in `steps`, in bytes.
    reply_bytes: usize,
    /// Whether the batch has reached a limit on its work, on the size of its commands' replies, or
    /// on the size of its log entry.
    is_full: bool,
    read_only: bool,
    /// The result of the current script's first `TIME` call, in microseconds. Later calls return
    /// the same value.
    cached_time: Option<u64>,
    /// The latest error about an exceeded size limit that a command returned to the current script.
    size_limit_error: Option<RedisError>,
    /// Errors about exceeded size limits that the current job's scripts caught instead of returning
    /// them to the client.
    caught_refusals: Vec<RedisError>,
}

impl BatchOutcome {
    /// Runs the scripts and transactions in `jobs` in order against `draft`, an uncommitted copy of
    /// the keys. Stops when a job fails or the batch is full.
    pub(super) fn run(draft: Draft<'static>, jobs: &[Arc<ScriptJob>]) -> Self {
        let state = Rc::new(RefCell::new(BatchState::new(draft)));
        let mut batch = Self::default();
        let mut step_count = 0;
        let cpu_time_at_start = thread_cpu_time();

        for job in jobs {
            let budget = Rc::new(ScriptBudget::new(job.disconnect.clone()));
            let result = run_job(&state, job, &budget);
            batch.charged_cpu_time += budget.cpu_time_used().saturating_sub(FREE_CPU_TIME);

            let mut state = state.borrow_mut();
            let is_first = batch.replies.is_empty();
            let replies = match (budget.refusal(), result) {
                (None, Ok(replies)) => replies,
                // The job reached a limit that it shares with the earlier jobs of this batch.
                // Instead of failing it, run it again as the first job of the next batch.
                _ if state.is_full && !is_first => break,
                (refusal, _) => {
                    batch.replies.push(Err(refusal.cloned().unwrap_or_else(super::not_run_error)));
                    break;
                }
            };

            let guards = state.draft.guards();
            let is_small = state.is_small(&guards);
            if !is_small && !is_first {
                break;
            }

            batch.replies.push(Ok(replies));
            batch.reply_bytes += budget.reply_bytes();
            batch.guards = guards;
            batch.caught_refusals.append(&mut state.caught_refusals);

            // If the write commands changed no key, drop them, so that no log entry is needed. This
            // is common when clients repeatedly try to take a lock that is held.
            step_count = if state.draft.is_unchanged() { 0 } else { state.steps.len() };

            // End the batch if this job may have logged a user out of a web session. If a later job
            // saved that session again in the same log entry, the cluster would not detect the
            // logout.
            if state.draft.may_block_key_name() {
                break;
            }
            if !is_small
                || batch.reply_bytes >= BATCH_REPLY_BYTES_MAX
                || thread_cpu_time() >= cpu_time_at_start + SLOW_SCRIPT_THRESHOLD
            {
                break;
            }
        }

        // Keep only the write commands of the jobs that completed. Any further commands come from a
        // job that failed or was deferred to the next batch.
        batch.steps = std::mem::take(&mut state.borrow_mut().steps);
        batch.steps.truncate(step_count);
        batch
    }
}

/// Runs one script or transaction, and returns its replies. Returns `None` if a key that its client
/// watches has changed.
fn run_job(
    state: &Rc<RefCell<BatchState>>,
    job: &ScriptJob,
    budget: &Rc<ScriptBudget>,
) -> mlua::Result<Option<Vec<RedisAnswer>>> {
    if !state.borrow_mut().guards_hold(&job.guards, budget)? {
        return Ok(None);
    }

    let callback_state = Rc::clone(state);
    let callback_budget = Rc::clone(budget);
    let commands: CommandCallback =
        Rc::new(move |words| callback_state.borrow_mut().call(words, &callback_budget));
    let interpreter = Interpreter::new(budget, &commands)?;

    let mut replies = Vec::with_capacity(job.items.len());
    for item in &job.items {
        budget.spend(1)?;
        replies.push(match item {
            Item::Answer(reply) => reply.clone(),
            Item::Step { command, writes } => {
                let reply = state.borrow_mut().run(command, *writes, budget)?;
                budget.charge_reply(reply.estimated_size())?;
                reply
            }
            Item::Script(script) => {
                state.borrow_mut().begin_script(script.only_reads);
                let reply = interpreter.run(script);
                // An error that passes through Lua keeps only its text. If the script returns the
                // text of a size-limit error that it received, substitute the original error, which
                // also identifies the limit.
                let mut state = state.borrow_mut();
                match (reply, state.size_limit_error.take()) {
                    (RedisAnswer::Error(RedisError::Said(message)), Some(refusal))
                        if *message == refusal.to_string() =>
                    {
                        refusal.into()
                    }
                    (reply, refusal) => {
                        state.caught_refusals.extend(refusal);
                        reply
                    }
                }
            }
        });
    }
    Ok(Some(replies))
}

impl BatchState {
    fn new(draft: Draft<'static>) -> Self {
        Self {
            draft,
            steps: Vec::new(),
            written_bytes: 0,
            reply_bytes: 0,
            is_full: false,
            read_only: false,
            cached_time: None,
            size_limit_error: None,
            caught_refusals: Vec::new(),
        }
    }

    fn begin_script(&mut self, read_only: bool) {
        self.read_only = read_only;
        self.cached_time = None;
        self.size_limit_error = None;
    }

    /// Returns whether the batch so far is well below the size and work limits of a log entry.
    fn is_small(&self, guards: &[RedisKeyGuard]) -> bool {
        let guard_bytes: usize = guards.iter().map(|guard| guard.name.len() + 16).sum();
        (self.written_bytes + guard_bytes).max(self.reply_bytes) <= SMALL_BATCH_BYTES
            && self.draft.budget().spent() <= Work::STEP
    }

    fn guards_hold(
        &mut self,
        guards: &[RedisKeyGuard],
        budget: &ScriptBudget,
    ) -> mlua::Result<bool> {
        let guards_hold =
            self.draft.guards_hold(guards).map_err(|error| abort_job(budget, &error))?;
        // If the work budget ran out, some watched keys were not checked, so `guards_hold` can't be
        // trusted.
        self.is_full = self.draft.budget().is_spent();
        if self.is_full { Err(budget.refuse(RedisError::TooCostly)) } else { Ok(guards_hold) }
    }

    /// Runs a Redis command against the batch's uncommitted copy of the keys. If the command
    /// writes, also records it for the batch's log entry.
    fn run(
        &mut self,
        command: &RedisCommand,
        writes: bool,
        budget: &ScriptBudget,
    ) -> mlua::Result<RedisAnswer> {
        let reply = self.draft.run(command).map_err(|error| abort_job(budget, &error))?;
        match &reply {
            RedisAnswer::Error(error @ (RedisError::TooCostly | RedisError::TooMuch)) => {
                self.is_full = true;
                return Err(budget.refuse(error.clone()));
            }
            RedisAnswer::Error(error) => self.record_refusal(error),
            _ if writes => self.record_step(command, &reply, budget)?,
            _ => {}
        }
        Ok(reply)
    }

    fn record_step(
        &mut self,
        command: &RedisCommand,
        reply: &RedisAnswer,
        budget: &ScriptBudget,
    ) -> mlua::Result<()> {
        self.written_bytes += encode(command).len();
        self.reply_bytes += reply.estimated_size();
        if self.reply_bytes > KEY_ANSWER_BYTES_MAX {
            self.is_full = true;
            let detail = format!("gets more than {KEY_ANSWER_BYTES_MAX} bytes from its changes");
            return Err(budget.fail_with_exceeded_limit("KEY_ANSWER_BYTES_MAX", &detail));
        }
        if self.written_bytes > SCRIPT_WRITTEN_BYTES_MAX {
            self.is_full = true;
            let detail = format!("changes keys by more than {SCRIPT_WRITTEN_BYTES_MAX} bytes");
            return Err(budget.fail_with_exceeded_limit("SCRIPT_WRITTEN_BYTES_MAX", &detail));
        }

        self.steps.push(command.clone());
        Ok(())
    }

    /// Runs a command that a script calls.
    fn call(&mut self, words: &[Bytes], budget: &ScriptBudget) -> mlua::Result<RedisAnswer> {
        let name = command_table::to_lowercase(&words[0][..words[0].len().min(128)]);
        let Some(spec) = RedisCommandSpec::find(&name) else {
            return Ok(match (&*name, &words[1..]) {
                ("time", []) => {
                    let now = self.draft.now();
                    time_reply(*self.cached_time.get_or_insert_with(|| unique_micros(now)))
                }
                ("ping", []) => RedisAnswer::Word("PONG".into()),
                ("echo" | "ping", [message]) => RedisAnswer::Text(message.clone()),
                _ if command_table::is_redis_command(&name) => {
                    command_table::not_allowed_in_script(&name).into()
                }
                _ => {
                    let message = format!("ERR Unknown Redis command called from script: '{name}'");
                    RedisError::new(&message).into()
                }
            });
        };

        if !spec.accepts_arity(words.len()) {
            let message = format!(
                "ERR Wrong number of args calling Redis command from script: '{name}' had {}",
                words.len() - 1
            );
            return Ok(RedisError::new(&message).into());
        }
        if spec.writes && self.read_only {
            let message = "ERR Write commands are not allowed from read-only scripts.";
            return Ok(RedisError::new(message).into());
        }

        match spec.parse(&words[1..], random()) {
            // Scripts may not call `FLUSHDB` or `FLUSHALL`, because the audit log must record each
            // of these commands with its caller.
            Ok(command) if command.flushes() => {
                Ok(command_table::not_allowed_in_script(&name).into())
            }
            Ok(command) => self.run(&command, spec.writes, budget),
            Err(error) => {
                self.record_refusal(&error);
                Ok(error.into())
            }
        }
    }

    /// Remembers `error`, which a command returns to the current script, if it reports an exceeded
    /// size limit.
    fn record_refusal(&mut self, error: &RedisError) {
        if error.limit().is_some() {
            self.size_limit_error = Some(error.clone());
        }
    }
}

fn abort_job(budget: &ScriptBudget, error: &TablesError) -> mlua::Error {
    budget.refuse(match error.0.downcast_ref::<RedisError>() {
        Some(refusal) => refusal.clone(),
        None => failure_to_error(state_unreadable(error)),
    })
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::{Position, UnixMs};
    use jeton_core::redis::{FoundKey, KeySource, PagesOrigin};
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
                deadline: Instant::now(),
                relay_term: None,
            })
        };
        let jobs: Vec<_> = texts.iter().map(make_job).collect();
        BatchOutcome::run(Draft::new(NoKeys, UnixMs(1), Position::default()), &jobs)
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
                (exceeded_limits(&small_first), small_first.steps.len()),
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
                (exceeded_limits(&small_first), small_first.steps.len()),
                (vec![None], 1),
                "{costly}"
            );

            let costly_first = run(&[costly, SMALL_SCRIPT]);
            assert_eq!(exceeded_limits(&costly_first), [Some(limit)]);
            assert!(costly_first.steps.is_empty() && costly_first.guards.is_empty());
        }
    }

    #[test]
    fn size_limit_error_still_names_its_limit_when_a_script_returns_it() {
        for call in ["call", "pcall"] {
            let batch = run(&[&format!("return redis.{call}('SETRANGE', 'a', 300000, 'x')")]);
            let Ok(Some(replies)) = &batch.replies[0] else { panic!("{call} has no reply") };
            let RedisAnswer::Error(error) = &replies[0] else { panic!("{replies:?}") };
            assert_eq!(error.limit(), Some("KEY_VALUE_BYTES_MAX"));
        }
    }
}
