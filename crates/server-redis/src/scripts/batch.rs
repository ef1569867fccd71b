//! Runs the jobs of several clients over one draft of keys.
//!
//! The limits of a draft and of an entry hold for a whole batch. So only the first job may use them
//! up. A later one stays in the batch only if the batch is still small afterwards. Otherwise it is
//! undone, and becomes the first of the next batch.
//!
//! A draft is never copied or undone. The batch ends with a job that fails, and what that job has
//! done to the draft becomes neither a step nor a guard.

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
use jeton_server_base::calls::failures::unreadable;
use jeton_wire::resp::REQUEST_BYTES_MAX;

use super::{Item, Job};
use crate::command_table;
use crate::errors::error_of;
use crate::lua::{Commands, Interpreter, SLOW, ScriptBudget, thread_time};
use crate::proposal::{GuardedResult, random};
use crate::time::{time_answer, unique_micros};

/// Bytes of the commands by which scripts change keys. A command of the largest size fits.
const SCRIPT_WRITTEN_BYTES_MAX: usize = REQUEST_BYTES_MAX + 16 * 1024;
/// Size limit of a small batch: for its steps with its guards, and for its steps' replies.
const SMALL_BYTES: usize = 64 * 1024;
/// With this many bytes of replies, a batch takes no more jobs.
const ANSWER_BYTES: usize = 1 << 20;
/// CPU time per job that is not charged to the tenant, as for any other request.
const FREE_TIME: Duration = Duration::from_millis(1);

/// The outcome of running a batch.
#[derive(Default)]
pub(super) struct Batch {
    /// The results of the first jobs, at least one. The remaining jobs go into the next batch.
    pub(super) answers: Vec<GuardedResult>,
    pub(super) answer_bytes: usize,
    pub(super) guards: Vec<RedisKeyGuard>,
    pub(super) steps: Vec<RedisCommand>,
    /// Processor time that the tenant is charged for.
    pub(super) time: Duration,
    /// Refusals for size that scripts have received, and not passed on.
    pub(super) swallowed: Vec<RedisError>,
    /// A collection has changed while its pages were read, so the jobs must run again.
    pub(super) is_torn: bool,
}

/// The draft and counters that the scripts of a batch share.
struct State {
    draft: Draft<'static>,
    steps: Vec<RedisCommand>,
    /// The encoded size of `steps`. `reply_bytes` is the size of their replies.
    written: usize,
    answered: usize,
    /// Whether a limit of the draft or of the entry was reached.
    is_full: bool,
    only_reads: bool,
    /// The `TIME` that the current script has received, in microseconds.
    time: Option<u64>,
    /// The last size refusal that the current script has received.
    refusal: Option<RedisError>,
    /// Size refusals that the current job's scripts caught and did not return.
    swallowed: Vec<RedisError>,
}

impl Batch {
    /// Runs jobs in order.
    pub(super) fn run(draft: Draft<'static>, jobs: &[Arc<Job>]) -> Self {
        let state = Rc::new(RefCell::new(State::new(draft)));
        let mut batch = Self::default();
        let mut step_count = 0;
        let begun = thread_time();
        for job in jobs {
            let budget = Rc::new(ScriptBudget::new(job.departure.clone()));
            let ran = run_job(&state, job, &budget);
            batch.time += budget.time().saturating_sub(FREE_TIME);
            let mut state = state.borrow_mut();
            let is_first = batch.answers.is_empty();
            let answers = match (budget.refusal(), ran) {
                (None, Ok(answers)) => answers,
                _ if state.is_full && !is_first => break,
                (refusal, _) => {
                    batch.answers.push(Err(refusal.cloned().unwrap_or_else(super::not_run)));
                    break;
                }
            };
            let guards = state.draft.guards();
            let is_small = state.is_small(&guards);
            if !is_small && !is_first {
                break;
            }
            batch.answers.push(Ok(answers));
            batch.answer_bytes += budget.answer_bytes();
            batch.guards = guards;
            batch.swallowed.append(&mut state.swallowed);
            // Callers that wait for a lock try to create it again and again.
            step_count = if state.draft.is_unchanged() { 0 } else { state.steps.len() };
            // A late save in the entry of its logout would hide that logout.
            if state.draft.may_close_a_name() {
                break;
            }
            if !is_small || batch.answer_bytes >= ANSWER_BYTES || thread_time() >= begun + SLOW {
                break;
            }
        }
        batch.steps = std::mem::take(&mut state.borrow_mut().steps);
        batch.steps.truncate(step_count);
        batch
    }
}

/// Runs one job, and returns its replies, or `None` if a guard failed.
fn run_job(
    state: &Rc<RefCell<State>>,
    job: &Job,
    budget: &Rc<ScriptBudget>,
) -> mlua::Result<Option<Vec<RedisAnswer>>> {
    if !state.borrow_mut().holds(&job.guards, budget)? {
        return Ok(None);
    }
    let called = Rc::clone(state);
    let charged = Rc::clone(budget);
    let commands: Commands = Rc::new(move |words| called.borrow_mut().call(words, &charged));
    let interpreter = Interpreter::new(budget, &commands)?;
    let mut answers = Vec::with_capacity(job.items.len());
    for item in &job.items {
        budget.spend(1)?;
        answers.push(match item {
            Item::Answer(answer) => answer.clone(),
            Item::Step { command, writes } => {
                let answer = state.borrow_mut().run(command, *writes, budget)?;
                budget.answer(answer.bytes())?;
                answer
            }
            Item::Script(script) => {
                state.borrow_mut().begin(script.only_reads);
                let answer = interpreter.run(script);
                // Restore the limit's name, which a refusal loses when a script returns it.
                let mut state = state.borrow_mut();
                match (answer, state.refusal.take()) {
                    (RedisAnswer::Error(RedisError::Said(words)), Some(refusal))
                        if *words == refusal.to_string() =>
                    {
                        refusal.into()
                    }
                    (answer, refusal) => {
                        state.swallowed.extend(refusal);
                        answer
                    }
                }
            }
        });
    }
    Ok(Some(answers))
}

impl State {
    fn new(draft: Draft<'static>) -> Self {
        let steps = Vec::new();
        let time = None;
        let refusal = None;
        let is_full = false;
        let only_reads = false;
        let swallowed = Vec::new();
        Self {
            draft,
            steps,
            written: 0,
            answered: 0,
            is_full,
            only_reads,
            time,
            refusal,
            swallowed,
        }
    }

    fn begin(&mut self, only_reads: bool) {
        self.only_reads = only_reads;
        self.time = None;
        self.refusal = None;
    }

    /// Whether an entry with all steps so far is far from every limit.
    fn is_small(&self, guards: &[RedisKeyGuard]) -> bool {
        let guard_bytes: usize = guards.iter().map(|guard| guard.name.len() + 16).sum();
        (self.written + guard_bytes).max(self.answered) <= SMALL_BYTES
            && self.draft.budget().spent() <= Work::STEP
    }

    fn holds(&mut self, guards: &[RedisKeyGuard], budget: &ScriptBudget) -> mlua::Result<bool> {
        let holds = self.draft.holds(guards).map_err(|error| failed(budget, &error))?;
        // With a spent budget, the draft has not checked all guards.
        self.is_full = self.draft.budget().is_spent();
        if self.is_full { Err(budget.refuse(RedisError::TooCostly)) } else { Ok(holds) }
    }

    /// Runs a key command, and records it as a step if it writes.
    fn run(
        &mut self,
        command: &RedisCommand,
        writes: bool,
        budget: &ScriptBudget,
    ) -> mlua::Result<RedisAnswer> {
        let answer = self.draft.run(command).map_err(|error| failed(budget, &error))?;
        match &answer {
            RedisAnswer::Error(error @ (RedisError::TooCostly | RedisError::TooMuch)) => {
                self.is_full = true;
                return Err(budget.refuse(error.clone()));
            }
            RedisAnswer::Error(error) => self.note(error),
            _ if writes => self.keep(command, &answer, budget)?,
            _ => {}
        }
        Ok(answer)
    }

    fn keep(
        &mut self,
        command: &RedisCommand,
        answer: &RedisAnswer,
        budget: &ScriptBudget,
    ) -> mlua::Result<()> {
        self.written += encode(command).len();
        self.answered += answer.bytes();
        if self.answered > KEY_ANSWER_BYTES_MAX {
            self.is_full = true;
            let what = format!("gets more than {KEY_ANSWER_BYTES_MAX} bytes from its changes");
            return Err(budget.exceed("KEY_ANSWER_BYTES_MAX", &what));
        }
        if self.written > SCRIPT_WRITTEN_BYTES_MAX {
            self.is_full = true;
            let what = format!("changes keys by more than {SCRIPT_WRITTEN_BYTES_MAX} bytes");
            return Err(budget.exceed("SCRIPT_WRITTEN_BYTES_MAX", &what));
        }
        self.steps.push(command.clone());
        Ok(())
    }

    /// Runs a command that a script calls.
    fn call(&mut self, words: &[Bytes], budget: &ScriptBudget) -> mlua::Result<RedisAnswer> {
        let name = command_table::lower(&words[0][..words[0].len().min(128)]);
        let Some(spoken) = RedisCommandSpec::find(&name) else {
            return Ok(match (&*name, &words[1..]) {
                ("time", []) => {
                    let now = self.draft.now();
                    time_answer(*self.time.get_or_insert_with(|| unique_micros(now)))
                }
                ("ping", []) => RedisAnswer::Word("PONG".into()),
                ("echo" | "ping", [it]) => RedisAnswer::Text(it.clone()),
                _ if command_table::is_of_redis(&name) => command_table::in_script(&name).into(),
                _ => {
                    let words = format!("ERR Unknown Redis command called from script: '{name}'");
                    RedisError::new(&words).into()
                }
            });
        };
        if !spoken.takes(words.len()) {
            let words = format!(
                "ERR Wrong number of args calling Redis command from script: '{name}' had {}",
                words.len() - 1
            );
            return Ok(RedisError::new(&words).into());
        }
        if spoken.writes && self.only_reads {
            let words = "ERR Write commands are not allowed from read-only scripts.";
            return Ok(RedisError::new(words).into());
        }
        match spoken.parse(&words[1..], random()) {
            // A flush must be audited with its caller, so scripts can't run one.
            Ok(command) if command.flushes() => Ok(command_table::in_script(&name).into()),
            Ok(command) => self.run(&command, spoken.writes, budget),
            Err(error) => {
                self.note(&error);
                Ok(error.into())
            }
        }
    }

    /// Remembers an error that the current script receives, if it is a refusal for size.
    fn note(&mut self, error: &RedisError) {
        if error.limit().is_some() {
            self.refusal = Some(error.clone());
        }
    }
}

fn failed(budget: &ScriptBudget, error: &TablesError) -> mlua::Error {
    budget.refuse(match error.0.downcast_ref::<RedisError>() {
        Some(refusal) => refusal.clone(),
        None => error_of(unreadable(error)),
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

    fn run(texts: &[&str]) -> Batch {
        let job = |text: &&str| {
            let digest = sha1(text.as_bytes()).into();
            let text = text.to_string().into();
            let items = vec![Item::Script(Script { digest, text, ..Script::default() })];
            let guards = Vec::new();
            let departure = Default::default();
            Arc::new(Job {
                items,
                guards,
                departure,
                permit: jeton_server_base::admission::Permit::of_node(),
                until: Instant::now(),
                relayed_in: None,
            })
        };
        let jobs: Vec<_> = texts.iter().map(job).collect();
        Batch::run(Draft::new(NoKeys, UnixMs(1), Position::default()), &jobs)
    }

    fn limits(batch: &Batch) -> Vec<Option<&str>> {
        batch.answers.iter().map(|it| it.as_ref().err().and_then(RedisError::limit)).collect()
    }

    const SMALL: &str = "return redis.call('INCR', 'hits')";

    #[test]
    fn a_job_that_needs_much_of_an_entry_gets_one_for_itself() {
        for large in [
            "redis.call('SET', 'a', ('x'):rep(100000))",
            "redis.call('SETRANGE', 'a', 100000, 'x') redis.call('GETDEL', 'a') \
             redis.call('SET', 'b', 1)",
            "for i = 1, 100 do redis.call('GET', ('k'):rep(1000) .. i) end",
            "redis.call('SETRANGE', 0, 250000, 'x') for i = 1, 9 do redis.call('COPY', 0, i) end",
        ] {
            let before = run(&[SMALL, large, SMALL]);
            assert_eq!((limits(&before), before.steps.len()), (vec![None], 1), "{large}");
            assert_eq!(before.guards.len(), 1);
            assert_eq!(limits(&run(&[large, SMALL])), [None], "{large}");
        }
    }

    #[test]
    fn only_the_first_job_is_refused_for_a_limit_of_the_batch_and_it_leaves_nothing() {
        let copies = "redis.call('SETRANGE', 0, 250000, 'x') \
                      for i = 1, 99 do pcall(redis.pcall, 'COPY', 0, i) end";
        let answers = "redis.call('SETRANGE', 0, 250000, 'x') \
                       for i = 1, 2 do redis.pcall('GETEX', 0, 'EX', i) end";
        for (costly, limit) in [
            (copies, "WORK_MAX"),
            (answers, "KEY_ANSWER_BYTES_MAX"),
            (
                "for i = 1, 9 do redis.pcall('SET', i, ('x'):rep(100000)) end",
                "SCRIPT_WRITTEN_BYTES_MAX",
            ),
        ] {
            let before = run(&[SMALL, costly]);
            assert_eq!((limits(&before), before.steps.len()), (vec![None], 1), "{costly}");
            let alone = run(&[costly, SMALL]);
            assert_eq!(limits(&alone), [Some(limit)]);
            assert!(alone.steps.is_empty() && alone.guards.is_empty());
        }
    }

    #[test]
    fn a_refusal_that_a_script_passes_on_keeps_the_name_of_its_limit() {
        for call in ["call", "pcall"] {
            let batch = run(&[&format!("return redis.{call}('SETRANGE', 'a', 300000, 'x')")]);
            let Ok(Some(answers)) = &batch.answers[0] else { panic!("{call} has no answer") };
            let RedisAnswer::Error(error) = &answers[0] else { panic!("{answers:?}") };
            assert_eq!(error.limit(), Some("KEY_VALUE_BYTES_MAX"));
        }
    }
}
