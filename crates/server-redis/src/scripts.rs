//! Schedules Lua scripts, and transactions that contain scripts.
//!
//! Scripts that declare the same first key wait in one queue, and run as a batch. The batch's
//! writes become one log entry, after which the clients get their replies. If a key that the
//! scripts read has changed meanwhile, the batch runs again.
//!
//! Scripts run on a node, never in the state machine. They work on a draft: an uncommitted copy of
//! the keys that they touch. Their writes become the steps of a `RunKeys` command. Their reads
//! become its guards, which make it fail if one of those keys has changed. Scripts that wait for
//! the same key run in sequence over one draft, so many increments of one counter cost a single log
//! entry.
//!
//! In a cluster that spans regions, each log entry takes a long round trip. Three optimizations
//! apply there:
//!
//! - A script first runs without a read barrier, since its guards validate the reads.
//! - The scripts of a pipeline share a draft regardless of their keys.
//! - Scripts on a contended key [run at the leader](relay).

mod backlog;
mod batch;
mod batch_state;
mod bottleneck;
mod cache;
mod contended;
pub(crate) mod errors;
mod key_worker;
pub(crate) mod relay;
mod removals;
pub(crate) mod shebang;
mod threads;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jeton_core::command::{RedisCommand, RedisError, RedisKeyGuard};
use jeton_core::ids::TenantId;
use jeton_core::reply::RedisReply;
use jeton_raft::Node;
use jeton_server_base::admission::Permit;
use jeton_server_base::services::Services;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::channels::Channels;
use crate::lua::{DisconnectFlag, Script};
use crate::pinned_memory::PinnedMemory;
use crate::proposal::{COMMAND_TIMEOUT, GuardedResult, check_not_stalled};
use crate::session_subjects::SessionSubjects;
use cache::ScriptCache;
use contended::ContendedKeys;
use key_worker::KeyWorker;
use threads::ScriptThreads;

/// Timeout for a script to start. It waits for earlier scripts with the same first key, and for a
/// free thread.
const SCRIPT_WAIT_MAX: Duration = COMMAND_TIMEOUT;
/// The timeout for the script of a known rate limiter instead. Any node may be releasing its
/// [`backlog`], and Bottleneck never recovers from a failed start.
const LIMITER_WAIT_MAX: Duration = Duration::from_secs(5 * 60);

/// A command of a transaction.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Item {
    /// An ordinary command on keys.
    Command {
        command: RedisCommand,
        writes: bool,
    },
    Script(Script),
    /// A command whose reply was known when it was queued.
    KnownReply(RedisReply),
}

impl Item {
    pub(crate) fn command(&self) -> Option<&RedisCommand> {
        if let Self::Command { command, .. } = self { Some(command) } else { None }
    }
}

/// One client's script or transaction, which runs atomically within one budget.
pub(crate) struct ScriptJob {
    items: Vec<Item>,
    /// The conditions that the keys under the client's `WATCH` are unchanged.
    guards: Vec<RedisKeyGuard>,
    disconnect: DisconnectFlag,
    permit: Permit,
    queued_at: Instant,
    /// Whether the job belongs to a known rate limiter, and so waits longer for its turn.
    is_limiter: bool,
    /// If another node forwarded this job, the Raft term in which this node received it as the
    /// leader.
    relay_term: Option<u64>,
    /// Whether the connection can do this job in parts. The job then fails at its first conflict,
    /// and gets no larger budget.
    has_fallback: bool,
}

impl ScriptJob {
    pub(crate) fn new(
        items: Vec<Item>,
        guards: Vec<RedisKeyGuard>,
        disconnect: DisconnectFlag,
        permit: Permit,
    ) -> Self {
        Self {
            is_limiter: items.iter().any(backlog::is_limiter),
            items,
            guards,
            disconnect,
            permit,
            queued_at: Instant::now(),
            relay_term: None,
            has_fallback: false,
        }
    }

    pub(crate) fn with_fallback(self, has_fallback: bool) -> Self {
        Self { has_fallback, ..self }
    }

    /// Returns whether another node forwarded this job to this node as the leader, and this node
    /// has lost leadership since. Such a job must not run, because the forwarding node may have
    /// given up on it.
    fn is_outdated(&self, node: &Node) -> bool {
        self.relay_term.is_some_and(|term| node.leader_term() != Some(term))
    }

    /// Returns the time at which the job fails if it has not had its turn.
    fn deadline(&self) -> Instant {
        self.queued_at + if self.is_limiter { LIMITER_WAIT_MAX } else { SCRIPT_WAIT_MAX }
    }

    /// Returns whether the job has waited too long. Beyond [`SCRIPT_WAIT_MAX`], a job also expires
    /// if its client may have given up.
    fn has_expired(&self, node: &Node) -> bool {
        if self.queued_at.elapsed() < SCRIPT_WAIT_MAX {
            return false;
        }
        Instant::now() >= self.deadline()
            || self.disconnect.is_disconnected()
            || check_not_stalled(node, self.queued_at).is_err()
    }

    fn scripts(&self) -> impl Iterator<Item = &Script> {
        self.items.iter().filter_map(|item| match item {
            Item::Script(script) => Some(script),
            _ => None,
        })
    }

    /// Returns the first key that the job's scripts declare.
    fn first_key(&self) -> Bytes {
        self.scripts().find_map(|script| script.keys.first().cloned()).unwrap_or_default()
    }
}

/// The jobs that one connection has queued together. A connection has at most one such group queued
/// at a time.
struct QueuedJobs {
    /// The jobs in order; never empty.
    jobs: Vec<Arc<ScriptJob>>,
    /// Whether these scripts may still be forwarded to the leader instead of running on this node.
    may_relay: bool,
    /// Sends the results back to the connection. If only the first few of `jobs` have run, there
    /// are fewer results than jobs. An empty list asks the connection to queue all jobs again.
    result_sender: oneshot::Sender<Vec<GuardedResult>>,
}

/// Identifies a queue of scripts by their tenant, their database number, and the first Redis key
/// that they declare.
#[derive(Clone, PartialEq, Eq, Hash)]
struct QueueKey {
    tenant: TenantId,
    db: u8,
    first_key: Bytes,
}

/// The script state that all connections share: the source cache, the job queues and the threads.
pub(crate) struct Scripts {
    pinned_memory: Arc<PinnedMemory>,
    subjects: Arc<SessionSubjects>,
    channels: Arc<Channels>,
    pub(crate) cache: Mutex<ScriptCache>,
    /// The scripts that wait to run, grouped by the first Redis key that they declare. A queue
    /// exists only while a worker task is processing it.
    queues: Mutex<HashMap<QueueKey, VecDeque<QueuedJobs>>>,
    contended_keys: ContendedKeys,
    threads: ScriptThreads,
    /// Scripts with the large budget have their own thread and throttling, so that they delay no
    /// ordinary script. They run one at a time, which bounds their memory.
    large_budget_thread: ScriptThreads,
}

impl Scripts {
    pub(crate) fn new(
        pinned_memory: Arc<PinnedMemory>,
        subjects: Arc<SessionSubjects>,
        channels: Arc<Channels>,
    ) -> Arc<Self> {
        Arc::new(Self {
            pinned_memory,
            subjects,
            channels,
            cache: Mutex::default(),
            queues: Mutex::default(),
            contended_keys: ContendedKeys::default(),
            threads: ScriptThreads::default(),
            large_budget_thread: ScriptThreads::single(),
        })
    }

    /// Runs a connection's pipelined scripts or transactions (`jobs`). The first job waits for
    /// earlier jobs on the same Redis key, and then runs with as many following jobs as can share
    /// its log entry. Returns one result for each job that ran, and at least one unless `jobs` is
    /// empty. `Ok(None)` means that a key that the job watched had changed.
    pub(crate) async fn run(
        self: &Arc<Self>,
        services: &Arc<Services>,
        tenant: &TenantId,
        db: u8,
        jobs: Vec<ScriptJob>,
    ) -> Vec<GuardedResult> {
        // To relay is to forward to the leader. It pays only if commits are slow (`is_far`).
        let may_relay = services.node.is_far()
            && !jobs.iter().any(|job| job.permit.is_audited() || job.has_fallback);
        self.run_or_relay(services, tenant, db, jobs, may_relay).await
    }

    /// Queues `jobs` on this node, and waits for their results. With `may_relay`, jobs on a
    /// contended key go to the leader instead.
    async fn run_or_relay(
        self: &Arc<Self>,
        services: &Arc<Services>,
        tenant: &TenantId,
        db: u8,
        jobs: Vec<ScriptJob>,
        mut may_relay: bool,
    ) -> Vec<GuardedResult> {
        let queue_key_of =
            |job: &ScriptJob| QueueKey { tenant: tenant.clone(), db, first_key: job.first_key() };
        let Some(first_job) = jobs.first() else { return Vec::new() };
        let queue_key = queue_key_of(first_job);

        // A job on a different Redis key may join this batch only if that key has had no recent
        // conflict, and no other jobs are queued for it. Otherwise the batch would conflict with
        // the other writers of that key.
        let may_join = |job: &ScriptJob| {
            let job_key = queue_key_of(job);
            if job_key == queue_key {
                return true;
            }
            !self.contended_keys.contains(&job_key) && !self.queues.lock().contains_key(&job_key)
        };
        let mut jobs: Vec<Arc<ScriptJob>> =
            jobs.into_iter().take_while(may_join).map(Arc::new).collect();
        let same_key_count =
            jobs.iter().take_while(|job| job.first_key() == queue_key.first_key).count();

        loop {
            if may_relay && self.contended_keys.contains(&queue_key) {
                match relay::send_to_leader(self, services, &queue_key, &jobs[..same_key_count])
                    .await
                {
                    Some(results) => return results,
                    None => may_relay = false,
                }
            }

            let (result_sender, receiver) = oneshot::channel();
            self.enqueue(
                services,
                &queue_key,
                QueuedJobs { jobs: jobs.clone(), may_relay, result_sender },
            );
            match receiver.await {
                // An empty list means that the jobs must be queued again after a conflict. This
                // time, queue only the jobs whose first key is this queue's key.
                Ok(results) if results.is_empty() && !jobs[0].is_outdated(&services.node) => {
                    jobs.truncate(same_key_count)
                }
                Ok(results) => return results,
                Err(_) => {
                    return vec![Err(RedisError::new("ERR the script ended without a reply"))];
                }
            }
        }
    }

    fn enqueue(self: &Arc<Self>, services: &Arc<Services>, queue_key: &QueueKey, jobs: QueuedJobs) {
        let mut queues = self.queues.lock();
        let needs_worker = !queues.contains_key(queue_key);
        queues.entry(queue_key.clone()).or_default().push_back(jobs);

        if needs_worker {
            // The worker also runs other clients' scripts, so it must outlive this request.
            let scripts = Arc::clone(self);
            let services = Arc::clone(services);
            tokio::spawn(
                KeyWorker { scripts, services, queue_key: queue_key.clone() }.drain_queue(),
            );
        }
    }
}
