//! Lua scripts, and transactions that contain some.
//!
//! ```text
//!  scripts with the same first key ─▶ one draft over this node's rows ─▶ one entry ─▶ answers
//!                                          ▲                               │
//!                                          └── a key that was read changed ┘
//! ```
//!
//! Scripts run on a node, never in the state machine. What they read becomes guards, and what they
//! wrote becomes the steps of a `RunKeys`. Those that wait for the same key run one after another
//! over one draft. So a counter that many callers raise by a script costs one entry for them all.

mod batch;
mod cache;
pub(crate) mod shebang;
mod threads;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_core::command::{RedisCommand, RedisError, RedisKeyGuard, RunKeys};
use jeton_core::ids::{DurationMs, Position, TenantId, UnixMs};
use jeton_core::redis::{self, Draft, FoundKey, KeySource};
use jeton_core::reply::RedisAnswer;
use jeton_core::tables::TablesError;
use jeton_raft::Node;
use jeton_server_base::admission::Permit;
use jeton_server_base::calls::failures::unreadable;
use jeton_server_base::calls::local_state::catch_up;
use jeton_server_base::services::Services;
use jeton_storage::background;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use crate::errors::{by_state, count_refusal, error_of};
use crate::lua::{Departure, Script};
use crate::pinned_memory::PinnedMemory;
use crate::proposal::{GuardedResult, PATIENCE, propose};
use crate::session_subjects::SessionSubjects;
use batch::Batch;
use cache::ScriptCache;
use threads::{ScriptThreads, ThreadPermit};

/// How long a script waits for its first key and for a thread.
const SCRIPT_WAIT_MAX: Duration = PATIENCE;
/// How long clients wait for a thread that runs. It may get little of a busy processor.
const THREAD_TIME_MAX: Duration = Duration::from_secs(10);
/// Room for functions that call each other through Lua's C code, up to Lua's own limit of 200.
const STACK_BYTES: usize = 16 * 1024 * 1024;
/// Jobs that share an entry.
const TOGETHER_MAX: usize = 256;

/// A command of a transaction.
pub(crate) enum Item {
    Step {
        command: RedisCommand,
        writes: bool,
    },
    Script(Script),
    /// Its answer was known at once.
    Answer(RedisAnswer),
}

impl Item {
    pub(crate) fn step(&self) -> Option<&RedisCommand> {
        if let Self::Step { command, .. } = self { Some(command) } else { None }
    }
}

/// What one client wants to be run at once, within one budget.
pub(crate) struct Job {
    items: Vec<Item>,
    guards: Vec<RedisKeyGuard>,
    departure: Departure,
    permit: Permit,
    /// It is refused if it has not begun by then.
    until: Instant,
}

impl Job {
    pub(crate) fn new(
        items: Vec<Item>,
        guards: Vec<RedisKeyGuard>,
        departure: Departure,
        permit: Permit,
    ) -> Self {
        Self { items, guards, departure, permit, until: Instant::now() + SCRIPT_WAIT_MAX }
    }
}

/// A job that waits for its turn, and where its answers go. A connection has at most one.
type Waiting = (Arc<Job>, oneshot::Sender<GuardedResult>);

/// Tenant, database, and first key.
type Turn = (TenantId, u8, Bytes);

/// The scripts of all connections: their texts, and the jobs that wait for a key.
pub(crate) struct Scripts {
    pinned: Arc<PinnedMemory>,
    subjects: Arc<SessionSubjects>,
    pub(crate) cache: Mutex<ScriptCache>,
    /// What waits for a key. There is an entry as long as a task works it off.
    waiting: Mutex<HashMap<Turn, VecDeque<Waiting>>>,
    threads: ScriptThreads,
}

impl Scripts {
    pub(crate) fn new(pinned: Arc<PinnedMemory>, subjects: Arc<SessionSubjects>) -> Arc<Self> {
        let (cache, waiting, threads) = Default::default();
        Arc::new(Self { pinned, subjects, cache, waiting, threads })
    }

    /// Runs a job when its first key is free. `None`: a guard failed.
    pub(crate) async fn run(
        self: &Arc<Self>,
        services: &Arc<Services>,
        tenant: &TenantId,
        db: u8,
        job: Job,
    ) -> GuardedResult {
        let key = job.items.iter().find_map(|item| match item {
            Item::Script(script) => script.keys.first().cloned(),
            _ => None,
        });
        let turn = (tenant.clone(), db, key.unwrap_or_default());
        let (answers, answered) = oneshot::channel();
        let is_first = {
            let mut waiting = self.waiting.lock();
            let is_first = !waiting.contains_key(&turn);
            waiting.entry(turn.clone()).or_default().push_back((Arc::new(job), answers));
            is_first
        };
        if is_first {
            // A task of its own: it also runs the scripts of others, whatever becomes of this one.
            let (scripts, services) = (Arc::clone(self), Arc::clone(services));
            tokio::spawn(KeyWorker { scripts, services, turn }.work_off());
        }
        answered.await.map_err(|_| RedisError::new("ERR the script ended without an answer"))?
    }
}

/// This node's rows, for a draft.
struct NodeKeys {
    node: Node,
    tenant: TenantId,
    db: u8,
    now: UnixMs,
}

impl KeySource for NodeKeys {
    fn find(&self, name: &[u8]) -> Result<Option<FoundKey>, TablesError> {
        let found = self.node.ask(|rows, meta| {
            redis::find(rows, self.now.max(meta.clock), &self.tenant, self.db, name)
        })?;
        // Without the tenant, the entry is refused.
        Ok(found.unwrap_or_default())
    }
}

/// Runs the jobs that wait for one key.
struct KeyWorker {
    scripts: Arc<Scripts>,
    services: Arc<Services>,
    turn: Turn,
}

impl KeyWorker {
    async fn work_off(self) {
        while let Some(jobs) = self.next_jobs() {
            let ran = self.run_batch(&jobs).await;
            let ran = ran.unwrap_or_else(|error| vec![Err(error); jobs.len()]);
            let mut waiting = self.scripts.waiting.lock();
            let Some(waiting) = waiting.get_mut(&self.turn) else { return };
            for ((_, client), answers) in waiting.drain(..ran.len()).zip(ran) {
                // The client may have gone.
                let _ = client.send(answers);
            }
        }
    }

    /// The first jobs that wait. They stay in their queue until they are answered.
    fn next_jobs(&self) -> Option<Arc<[Arc<Job>]>> {
        let mut all = self.scripts.waiting.lock();
        let (waiting, now) = (all.get_mut(&self.turn)?, Instant::now());
        while waiting.front().is_some_and(|(job, _)| job.until <= now)
            && let Some((_, client)) = waiting.pop_front()
        {
            let _ = client.send(Err(waited_too_long()));
        }
        if waiting.is_empty() {
            all.remove(&self.turn);
            return None;
        }
        // The permit of the first job proposes the entry. So a job for the audit log runs alone.
        let together = waiting.iter().take_while(|(job, _)| !job.permit.is_audited()).count();
        let jobs = waiting.iter().take(together.clamp(1, TOGETHER_MAX));
        Some(jobs.map(|(job, _)| Arc::clone(job)).collect())
    }

    /// Runs jobs over one draft, and writes their changes as one entry. If a key changes meanwhile,
    /// runs them again. Returns the answers of the first jobs: the others wait for the next batch.
    async fn run_batch(&self, jobs: &Arc<[Arc<Job>]>) -> Result<Vec<GuardedResult>, RedisError> {
        let (tenant, first, mut jobs) = (&self.turn.0, &jobs[0], Arc::clone(jobs));
        loop {
            let now =
                catch_up(&self.services.node, Instant::now() + PATIENCE).await.map_err(error_of)?;
            let (asked, permit) = (Instant::now(), self.scripts.threads.acquire(tenant));
            let Ok(permit) = timeout_at(first.until, permit).await else {
                return Ok(vec![Err(waited_too_long())]);
            };
            let now = now.plus(DurationMs(asked.elapsed().as_millis() as u64));
            let Batch { answers, answer_bytes, guards, steps, swallowed, .. } =
                self.on_thread(permit, now, Arc::clone(&jobs)).await?;
            let mut memory = self.scripts.pinned.claim(Some(tenant));
            let written = match memory.add(answer_bytes) {
                Ok(()) => self.write(&first.permit, now, guards, steps).await,
                Err(error) => Err(error),
            };
            let error = match written {
                Ok(true) => {
                    let metrics = &self.services.metrics;
                    swallowed.iter().for_each(|error| count_refusal(metrics, Some(tenant), error));
                    return Ok(answers);
                }
                Ok(false) if Instant::now() < first.until => continue,
                Ok(false) => {
                    let words = "TRYAGAIN other clients keep changing the keys of this script";
                    return Ok(vec![Err(RedisError::new(words))]);
                }
                // Only the job that causes this gets it: those before it are tried without it.
                Err(RedisError::OwnerSuspended | RedisError::OwnerRevoked) if answers.len() > 1 => {
                    jobs = jobs[..answers.len() / 2].into();
                    continue;
                }
                Err(error) => error,
            };
            return Ok(answers.into_iter().map(|it| it.and(Err(error.clone()))).collect());
        }
    }

    async fn on_thread(
        &self,
        permit: ThreadPermit,
        now: UnixMs,
        jobs: Arc<[Arc<Job>]>,
    ) -> Result<Batch, RedisError> {
        let (tenant, db, _) = self.turn.clone();
        let keys = NodeKeys { node: self.services.node.clone(), tenant, db, now };
        let (sender, done) = oneshot::channel();
        let run = move || {
            background::let_others_first();
            let batch = Batch::run(Draft::new(keys, now, Position::default()), &jobs);
            permit.release(batch.time);
            // The task may have stopped waiting.
            let _ = sender.send(batch);
        };
        background::start_deep("jeton-script", STACK_BYTES, run).map_err(|error| {
            RedisError::new(&format!("ERR the node can't start a thread for the script: {error}"))
        })?;
        let done = timeout(THREAD_TIME_MAX, done).await.map_err(|_| {
            let words = format!(
                "ERR this script, or another one on its first key, has not ended after {} s \
                 (SCRIPT_TIME_MAX). Nothing was changed: divide the work among several calls",
                THREAD_TIME_MAX.as_secs()
            );
            RedisError::over_limit("SCRIPT_TIME_MAX", &words)
        })?;
        done.map_err(|_| not_run())
    }

    /// Writes the steps of a batch, if it has any. Returns whether its guards have held.
    async fn write(
        &self,
        permit: &Permit,
        now: UnixMs,
        guards: Vec<RedisKeyGuard>,
        steps: Vec<RedisCommand>,
    ) -> Result<bool, RedisError> {
        let (node, (tenant, db, _)) = (&self.services.node, &self.turn);
        if steps.is_empty() {
            let held = node
                .ask(|rows, meta| redis::holds(rows, now.max(meta.clock), tenant, *db, &guards));
            let held = held.map_err(|error| error_of(unreadable(&error)))?;
            return held.map_err(|refusal| by_state(tenant, &refusal));
        }
        let count = steps.len();
        let run = RunKeys { db: *db, guards, steps, whole: true, ..RunKeys::default() };
        match propose(permit, &self.services, &self.scripts.subjects, tenant, run).await? {
            Some(ran) if ran.len() < count => Err(RedisError::TooMuch),
            ran => Ok(ran.is_some()),
        }
    }
}

fn waited_too_long() -> RedisError {
    let words = format!(
        "TRYAGAIN the script has waited {} s for other scripts, and was not run (SCRIPT_WAIT_MAX): \
         send this tenant's slow scripts less often, or use another node",
        SCRIPT_WAIT_MAX.as_secs()
    );
    RedisError::over_limit("SCRIPT_WAIT_MAX", &words)
}

fn not_run() -> RedisError {
    RedisError::new("ERR the script could not be run")
}
