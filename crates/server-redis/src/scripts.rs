//! Lua scripts, and transactions that contain some.
//!
//! ```text
//!  scripts with the same first key ─▶ one draft over this node's rows ─▶ one entry ─▶ replies
//!                                          ▲                               │
//!                                          └── a key that was read changed ┘
//! ```
//!
//! Scripts run on a node, never in the state machine. Their reads become the guards of a `RunKeys`,
//! and their writes become its steps. Scripts that wait for the same key run in sequence over one
//! draft, so many increments of one counter cost a single entry.
//!
//! Across regions, each entry takes a round trip. There a script first runs optimistically without
//! a read barrier, since its guards validate the reads. The scripts of a pipeline share a draft
//! regardless of their keys, and scripts on a contended key [run at the leader](relay).

mod batch;
mod cache;
mod contended;
mod key_worker;
pub(crate) mod relay;
pub(crate) mod shebang;
mod threads;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_core::command::{RedisCommand, RedisError, RedisKeyGuard};
use jeton_core::ids::TenantId;
use jeton_core::reply::RedisAnswer;
use jeton_raft::Node;
use jeton_server_base::admission::Permit;
use jeton_server_base::services::Services;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::channels::Channels;
use crate::lua::{Departure, Script};
use crate::pinned_memory::PinnedMemory;
use crate::proposal::{GuardedResult, PATIENCE};
use crate::session_subjects::SessionSubjects;
use cache::ScriptCache;
use contended::ContendedKeys;
use key_worker::KeyWorker;
use threads::ScriptThreads;

/// How long a script waits for its first key and for a thread.
const SCRIPT_WAIT_MAX: Duration = PATIENCE;

/// A command of a transaction.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Item {
    Step {
        command: RedisCommand,
        writes: bool,
    },
    Script(Script),
    /// A command whose reply was known when it was queued.
    Answer(RedisAnswer),
}

impl Item {
    pub(crate) fn step(&self) -> Option<&RedisCommand> {
        if let Self::Step { command, .. } = self { Some(command) } else { None }
    }
}

/// One client's script or transaction, which runs atomically within one budget.
pub(crate) struct Job {
    items: Vec<Item>,
    guards: Vec<RedisKeyGuard>,
    departure: Departure,
    permit: Permit,
    /// The job is refused if it has not started by this time.
    until: Instant,
    /// For a relayed job, the term in which this node received it as the leader.
    relayed_in: Option<u64>,
}

impl Job {
    pub(crate) fn new(
        items: Vec<Item>,
        guards: Vec<RedisKeyGuard>,
        departure: Departure,
        permit: Permit,
    ) -> Self {
        let until = Instant::now() + SCRIPT_WAIT_MAX;
        Self { items, guards, departure, permit, until, relayed_in: None }
    }

    /// Returns whether this node has lost the leadership under which the job was relayed. The
    /// caller may have moved on.
    fn is_outdated(&self, node: &Node) -> bool {
        self.relayed_in.is_some_and(|term| node.leads_in() != Some(term))
    }

    /// Returns the first key that the job's scripts declare.
    fn key(&self) -> Bytes {
        let key = self.items.iter().find_map(|item| match item {
            Item::Script(script) => script.keys.first().cloned(),
            _ => None,
        });
        key.unwrap_or_default()
    }
}

/// The queued jobs of one connection, which has at most one such entry.
struct Waiting {
    /// The jobs in order; never empty.
    jobs: Vec<Arc<Job>>,
    /// Whether the jobs may still be relayed to the leader.
    may_move: bool,
    /// Receives the results of the first jobs. An empty list means that the jobs must be
    /// rescheduled.
    results: oneshot::Sender<Vec<GuardedResult>>,
}

/// Identifies a job queue by tenant, database and first key.
type Turn = (TenantId, u8, Bytes);

/// The scripts of all connections: their texts, and the jobs that wait for a key.
pub(crate) struct Scripts {
    pinned: Arc<PinnedMemory>,
    subjects: Arc<SessionSubjects>,
    channels: Arc<Channels>,
    pub(crate) cache: Mutex<ScriptCache>,
    /// The job queue of each key. An entry exists as long as its worker runs.
    waiting: Mutex<HashMap<Turn, VecDeque<Waiting>>>,
    contended: ContendedKeys,
    threads: ScriptThreads,
}

impl Scripts {
    pub(crate) fn new(
        pinned: Arc<PinnedMemory>,
        subjects: Arc<SessionSubjects>,
        channels: Arc<Channels>,
    ) -> Arc<Self> {
        Arc::new(Self {
            pinned,
            subjects,
            channels,
            cache: Mutex::default(),
            waiting: Mutex::default(),
            contended: ContendedKeys::default(),
            threads: ScriptThreads::default(),
        })
    }

    /// Runs the first of a connection's jobs when its key is free, and as many of the following
    /// ones as can share its entry. Returns their results, at least one. `None`: a guard failed.
    pub(crate) async fn run(
        self: &Arc<Self>,
        services: &Arc<Services>,
        tenant: &TenantId,
        db: u8,
        jobs: Vec<Job>,
    ) -> Vec<GuardedResult> {
        let may_move = services.node.is_far() && !jobs.iter().any(|job| job.permit.is_audited());
        self.run_unless_moved(services, (tenant, db), jobs, may_move).await
    }

    async fn run_unless_moved(
        self: &Arc<Self>,
        services: &Arc<Services>,
        (tenant, db): (&TenantId, u8),
        jobs: Vec<Job>,
        mut may_move: bool,
    ) -> Vec<GuardedResult> {
        let Some(turn) = jobs.first().map(|job| (tenant.clone(), db, job.key())) else {
            return Vec::new();
        };
        // A job on another busy key would conflict with the jobs queued for that key.
        let may_join = |job: &Job| {
            let own = (tenant.clone(), db, job.key());
            own == turn || !self.contended.has(&own) && !self.waiting.lock().contains_key(&own)
        };
        let mut jobs: Vec<Arc<Job>> = jobs.into_iter().take_while(may_join).map(Arc::new).collect();
        let with_own_key = jobs.iter().take_while(|job| job.key() == turn.2).count();
        loop {
            if may_move && self.contended.has(&turn) {
                match relay::ask(self, services, &turn, &jobs[..with_own_key]).await {
                    Some(results) => return results,
                    None => may_move = false,
                }
            }
            let (results, ran) = oneshot::channel();
            self.enqueue(services, &turn, Waiting { jobs: jobs.clone(), may_move, results });
            match ran.await {
                Ok(results) if results.is_empty() && !jobs[0].is_outdated(&services.node) => {
                    jobs.truncate(with_own_key)
                }
                Ok(results) => return results,
                Err(_) => {
                    return vec![Err(RedisError::new("ERR the script ended without an answer"))];
                }
            }
        }
    }

    fn enqueue(self: &Arc<Self>, services: &Arc<Services>, turn: &Turn, jobs: Waiting) {
        let mut waiting = self.waiting.lock();
        let is_first = !waiting.contains_key(turn);
        waiting.entry(turn.clone()).or_default().push_back(jobs);
        if is_first {
            // The worker also runs other clients' scripts, so it must outlive this request.
            let scripts = Arc::clone(self);
            let services = Arc::clone(services);
            tokio::spawn(KeyWorker { scripts, services, turn: turn.clone() }.work_off());
        }
    }
}

fn not_run() -> RedisError {
    RedisError::new("ERR the script could not be run")
}
