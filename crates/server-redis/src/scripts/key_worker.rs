//! Runs the queued scripts that declare the same first Redis key. They run in batches, and each
//! batch's changes are written as one log entry.
//!
//! Concurrency control is optimistic: no key is locked while a *job* (one client's script or
//! transaction) runs. Instead, the log entry has a *guard* for each key that was read, and is
//! rejected if that key has changed. After such a *conflict*, the batch runs again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use jeton_core::command::{ChannelMessage, RedisCommand, RedisError, RedisKeyGuard, RunKeys};
use jeton_core::ids::{DurationMs, Position, TenantId, UnixMs};
use jeton_core::redis::{self, Draft, FoundKey, KeySource, PagesOrigin};
use jeton_core::tables::TablesError;
use jeton_raft::{Consistency, Node};
use jeton_server_base::admission::Permit;
use jeton_server_base::calls::failures::storage_failure;
use jeton_server_base::calls::local_state::catch_up;
use jeton_server_base::services::Services;
use jeton_storage::background;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::batch::BatchOutcome;
use super::errors::{contention_error, is_overloaded, not_run_error, queue_timeout_error};
use super::threads::ThreadPermit;
use super::{QueueKey, ScriptJob, Scripts};
use crate::channels::Channels;
use crate::errors::{count_refusal, failure_to_error, refusal_to_error};
use crate::lua::BudgetSize;
use crate::proposal::{COMMAND_TIMEOUT, GuardedResult, cluster_level, propose};

/// Wall-clock timeout for a script thread, which may get little CPU time on a busy machine.
const THREAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before a rate limiter's script runs again, after its log entry was declined.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(250);
/// The stack size of a script thread. It is enough for Lua's limit of 200 nested C calls.
const STACK_BYTES: usize = 16 * 1024 * 1024;
/// The maximum number of scripts and transactions that share one log entry.
const BATCH_JOBS_MAX: usize = 256;
/// Scripts use this node's estimate of the cluster's time only if the node was last known to be up
/// to date at most this long ago.
const TIME_STALENESS_MAX: Duration = Duration::from_secs(2);

/// Loads Redis keys from this node's state into a draft, the uncommitted copy on which scripts
/// work.
struct LocalKeySource {
    node: Node,
    tenant: TenantId,
    db: u8,
    now: UnixMs,
    channels: Arc<Channels>,
    /// See [`BatchOutcome::has_inconsistent_read`].
    has_inconsistent_read: Arc<AtomicBool>,
}

impl KeySource for LocalKeySource {
    fn find(&self, name: &[u8]) -> Result<Option<FoundKey>, TablesError> {
        let found = self.node.query(|rows, meta| {
            redis::find(rows, self.now.max(meta.clock), &self.tenant, self.db, name)
        })?;
        // Treat the key as absent if the tenant doesn't exist. The batch's log entry will be
        // refused in that case.
        Ok(found.unwrap_or_default())
    }

    /// Reads one page of a large value. A missing page means that the value has changed since
    /// `find`, so the batch must run again.
    fn page(&self, origin: &PagesOrigin, number: u64) -> Result<Option<Bytes>, TablesError> {
        let page = self
            .node
            .view(|rows, _| redis::find_page(rows, &self.tenant, self.db, origin, number))?;
        if page.is_none() {
            self.has_inconsistent_read.store(true, Ordering::Relaxed);
            return Err(TablesError(Box::new(not_run_error())));
        }
        Ok(page)
    }

    fn count_receivers(&self, message: &ChannelMessage) -> usize {
        self.channels.count_receivers(&self.tenant, message)
    }
}

/// Runs, in batches, the queued scripts that declare the same first Redis key.
pub(super) struct KeyWorker {
    pub(super) scripts: Arc<Scripts>,
    pub(super) services: Arc<Services>,
    pub(super) queue_key: QueueKey,
}

/// The jobs at the front of a key's queue.
struct NextBatch {
    jobs: Arc<[Arc<ScriptJob>]>,
    /// Whether the jobs may be forwarded to the leader.
    may_relay: bool,
}

/// The outcome of writing a batch's changes.
enum WriteOutcome {
    Done,
    /// Nothing was written, because a key that the scripts read has changed since.
    Conflict,
}

/// How to continue after a conflict.
enum ConflictAction {
    /// Run the same batch again on this node.
    Retry,
    /// Return the jobs to their connections, which queue them again.
    Reschedule,
    /// Fail the first job, because its deadline has passed or it has a fallback.
    GiveUp,
}

impl KeyWorker {
    /// Runs batches until the key's queue is empty, and sends the results to the connections.
    pub(super) async fn drain_queue(self) {
        let mut is_second_attempt = false;
        while let Some(NextBatch { jobs, may_relay }) = self.next_jobs() {
            let results = self.run_batch(&jobs, may_relay, BudgetSize::Ordinary).await;
            let results = results.unwrap_or_else(|error| vec![Err(error); jobs.len()]);
            if !std::mem::take(&mut is_second_attempt)
                && let Some(Err(error)) = results.first()
                && self.release_backlogs(&jobs[0], error).await
            {
                is_second_attempt = true;
                continue;
            }
            let mut results = results.into_iter();

            let mut queues = self.scripts.queues.lock();
            let Some(queue) = queues.get_mut(&self.queue_key) else { return };
            // Hand the results to the waiting connections in queue order. If there are no results,
            // every connection gets an empty list, which asks it to queue its jobs again.
            let reschedules_all = results.len() == 0;
            while (reschedules_all || results.len() > 0)
                && let Some(next) = queue.pop_front()
            {
                // Ignore a send error: the client may have disconnected.
                let _ = next.result_sender.send(results.by_ref().take(next.jobs.len()).collect());
            }
        }
    }

    /// Returns the jobs for the next batch, or removes the queue if it is empty. Jobs stay in the
    /// queue until they have results.
    fn next_jobs(&self) -> Option<NextBatch> {
        let mut queues = self.scripts.queues.lock();
        let queue = queues.get_mut(&self.queue_key)?;
        let node = &self.services.node;
        while let Some(expired) = queue.pop_front_if(|first| first.jobs[0].has_expired(node)) {
            let _ = expired.result_sender.send(vec![Err(queue_timeout_error())]);
        }

        let Some(first) = queue.front() else {
            queues.remove(&self.queue_key);
            return None;
        };

        let next_batch_jobs = || queue.iter().flat_map(|queued| &queued.jobs).take(BATCH_JOBS_MAX);
        // A batch is proposed on behalf of its first job's caller. So a job that must appear in the
        // audit log runs alone, to be recorded with its own caller.
        let batch_size = next_batch_jobs().take_while(|job| !job.permit.is_audited()).count();
        let jobs = next_batch_jobs().take(batch_size.max(1)).cloned().collect();
        Some(NextBatch { jobs, may_relay: first.may_relay })
    }

    /// Runs a job that is not in the queue. Returns `None` if it would have to be scheduled again.
    pub(super) async fn run_alone(
        &self,
        job: ScriptJob,
        size: BudgetSize,
    ) -> Option<GuardedResult> {
        let may_relay = false;
        let results = self.run_batch(&[Arc::new(job)].into(), may_relay, size).await;
        results.unwrap_or_else(|error| vec![Err(error)]).pop()
    }

    /// Runs `jobs` against one uncommitted copy of the keys, and writes their changes as one log
    /// entry. Runs the jobs again if a key that they read has changed meanwhile (a conflict).
    ///
    /// Returns the results of the jobs that fit into the batch. The remaining jobs wait for the
    /// next batch. An empty list means that all jobs must be scheduled again, for one of two
    /// reasons:
    ///
    /// - A job was forwarded to this node, which has since lost leadership.
    /// - A conflict occurred that is less likely to recur if the jobs run at the leader, or if each
    ///   job waits in the queue of its own key.
    async fn run_batch(
        &self,
        jobs: &Arc<[Arc<ScriptJob>]>,
        may_relay: bool,
        mut budget_size: BudgetSize,
    ) -> Result<Vec<GuardedResult>, RedisError> {
        let tenant = &self.queue_key.tenant;
        let first_job = &jobs[0];
        let mut jobs = Arc::clone(jobs);

        // Confirming that this node is up to date (a read barrier) also yields the cluster's time.
        // If that takes a long round trip, the first attempt skips it and estimates the time.
        let mut estimated_now = self.estimated_time().await;
        loop {
            let has_read_barrier = estimated_now.is_none();
            let now = match estimated_now.take() {
                Some(now) => now,
                None => catch_up(&self.services.node, Instant::now() + COMMAND_TIMEOUT)
                    .await
                    .map_err(failure_to_error)?,
            };

            let wait_started = Instant::now();
            let permit = match budget_size {
                BudgetSize::Ordinary => self.scripts.threads.acquire(tenant),
                BudgetSize::Large | BudgetSize::CleanUp => {
                    self.scripts.large_budget_thread.acquire(tenant)
                }
            };
            let Ok(permit) = timeout_at(first_job.deadline(), permit).await else {
                return Ok(vec![Err(queue_timeout_error())]);
            };
            if jobs.iter().any(|job| job.is_outdated(&self.services.node)) {
                return Ok(Vec::new());
            }
            if first_job.is_limiter {
                // Its long wait must not carry other jobs beyond their deadlines.
                let others =
                    jobs[1..].iter().take_while(|job| !job.has_expired(&self.services.node));
                jobs = jobs[..=others.count()].into();
            }

            let now = now.plus(DurationMs(wait_started.elapsed().as_millis() as u64));
            let BatchOutcome {
                replies,
                reply_bytes,
                guards,
                write_commands,
                caught_refusals,
                has_inconsistent_read,
                next_budget,
                ..
            } = self.run_on_thread(permit, now, Arc::clone(&jobs), budget_size).await?;
            if let Some(larger) = next_budget.filter(|_| !first_job.has_fallback) {
                budget_size = larger;
                jobs = jobs[..1].into();
                continue;
            }

            // Without a read barrier, the scripts may have read stale keys. Applying their log
            // entry would detect that, because it checks every key that they read. If they wrote
            // nothing or a job failed, that check is missing, so run them again after a read
            // barrier.
            let entry_validates_reads = !write_commands.is_empty()
                && replies.iter().all(|result| matches!(result, Ok(Some(_))));
            if !has_read_barrier && !entry_validates_reads {
                continue;
            }

            let mut memory = self.scripts.pinned_memory.new_reservation(Some(tenant));
            let write_result = match memory.add(reply_bytes) {
                Ok(()) if has_inconsistent_read => Ok(WriteOutcome::Conflict),
                Ok(()) => self.write(&first_job.permit, now, guards, write_commands).await,
                Err(error) => Err(error),
            };

            let error = match write_result {
                Ok(WriteOutcome::Done) => {
                    for error in &caught_refusals {
                        count_refusal(&self.services.metrics, Some(tenant), error);
                    }
                    return Ok(replies);
                }
                Ok(WriteOutcome::Conflict) => match self.handle_conflict(&jobs, may_relay) {
                    ConflictAction::Retry => continue,
                    ConflictAction::Reschedule => return Ok(Vec::new()),
                    ConflictAction::GiveUp => return Ok(vec![Err(contention_error())]),
                },
                // Retry with half of the jobs, until the error reaches only the job that caused it.
                Err(error) if is_caused_by_one_job(&error) && replies.len() > 1 => {
                    jobs = jobs[..replies.len() / 2].into();
                    continue;
                }
                Err(error)
                    if is_overloaded(&error)
                        && first_job.is_limiter
                        && !first_job.has_expired(&self.services.node) =>
                {
                    sleep(OVERLOAD_PAUSE).await;
                    continue;
                }
                Err(error) => error,
            };

            // Nothing is known to be written. A job that had already failed keeps its own error.
            return Ok(replies.into_iter().map(|result| result.and(Err(error.clone()))).collect());
        }
    }

    fn handle_conflict(&self, jobs: &[Arc<ScriptJob>], may_relay: bool) -> ConflictAction {
        if jobs[0].has_expired(&self.services.node) || jobs[0].has_fallback {
            return ConflictAction::GiveUp;
        }

        // Conflicts are less likely if each job waits in the queue of its own first key.
        let mixes_first_keys = jobs.iter().any(|job| job.first_key() != self.queue_key.first_key);
        if mixes_first_keys {
            return ConflictAction::Reschedule;
        }

        if may_relay {
            // Mark the key as contended, so that the rescheduled jobs go to the leader.
            self.scripts.contended_keys.record(&self.queue_key);
            return ConflictAction::Reschedule;
        }
        ConflictAction::Retry
    }

    /// Returns this node's estimate of the cluster's time, to save a long round trip. Returns
    /// `None` if round trips are short anyway, or if the node has not been up to date recently.
    async fn estimated_time(&self) -> Option<UnixMs> {
        let node = &self.services.node;
        if !node.is_far() {
            return None;
        }
        // Every node has applied log position 0, so this read never waits.
        let local_read = Consistency::AtLeast(Position::default());
        let read_point = node.read_point(local_read, Instant::now()).await.ok()?;
        read_point.age.is_some_and(|age| age <= TIME_STALENESS_MAX).then_some(read_point.now)
    }

    async fn run_on_thread(
        &self,
        permit: ThreadPermit,
        now: UnixMs,
        jobs: Arc<[Arc<ScriptJob>]>,
        budget_size: BudgetSize,
    ) -> Result<BatchOutcome, RedisError> {
        let QueueKey { tenant, db, .. } = self.queue_key.clone();
        let node = self.services.node.clone();
        let channels = Arc::clone(&self.scripts.channels);
        let level = cluster_level(&node);
        let has_inconsistent_read = Arc::default();
        let keys = LocalKeySource {
            node,
            tenant,
            db,
            now,
            channels,
            has_inconsistent_read: Arc::clone(&has_inconsistent_read),
        };

        let (sender, receiver) = oneshot::channel();
        let run = move || {
            background::lower_priority();
            let batch = BatchOutcome::run(
                Draft::new(keys, now, Position::default()).at_level(level),
                &jobs,
                budget_size,
            );
            permit.release(batch.charged_cpu_time);
            // Ignore a send error: the worker may have timed out.
            let _ = sender.send(BatchOutcome {
                has_inconsistent_read: has_inconsistent_read.load(Ordering::Relaxed),
                ..batch
            });
        };

        background::start_with_stack("jeton-script", STACK_BYTES, run).map_err(|error| {
            RedisError::new(&format!("ERR the node can't start a thread for the script: {error}"))
        })?;

        let thread_result = timeout(THREAD_TIMEOUT, receiver).await.map_err(|_| {
            let message = format!(
                "ERR this script, or another one on its first key, has not ended after {} s \
                 (SCRIPT_TIME_MAX). Nothing was changed: divide the work among several calls",
                THREAD_TIMEOUT.as_secs()
            );
            RedisError::over_limit("SCRIPT_TIME_MAX", &message)
        })?;
        thread_result.map_err(|_| not_run_error())
    }

    /// Proposes `write_commands`, on the condition that the keys in `guards` are
    /// unchanged. If there is nothing to write, only checks those keys in this node's state.
    async fn write(
        &self,
        permit: &Permit,
        now: UnixMs,
        guards: Vec<RedisKeyGuard>,
        write_commands: Vec<RedisCommand>,
    ) -> Result<WriteOutcome, RedisError> {
        let node = &self.services.node;
        let QueueKey { tenant, db, .. } = &self.queue_key;
        if write_commands.is_empty() {
            let guards_hold = node.query(|rows, meta| {
                redis::guards_hold(rows, now.max(meta.clock), tenant, *db, &guards)
            });
            let guards_hold =
                guards_hold.map_err(|error| failure_to_error(storage_failure(&error)))?;
            let guards_hold = guards_hold.map_err(|refusal| refusal_to_error(tenant, &refusal))?;
            return Ok(if guards_hold { WriteOutcome::Done } else { WriteOutcome::Conflict });
        }

        let count = write_commands.len();
        let run =
            RunKeys { db: *db, guards, steps: write_commands, whole: true, ..RunKeys::default() };
        match propose(permit, &self.services, &self.scripts.subjects, tenant, run).await? {
            // Missing replies mean that they were too large. With `whole`, nothing was written.
            Some(results) if results.len() < count => Err(RedisError::ReadLimitExceeded),
            Some(_) => Ok(WriteOutcome::Done),
            None => Ok(WriteOutcome::Conflict),
        }
    }
}

/// Returns whether a single job can cause this error, although it fails the whole log entry.
fn is_caused_by_one_job(error: &RedisError) -> bool {
    matches!(
        error,
        RedisError::OwnerSuspended
            | RedisError::OwnerRevoked
            | RedisError::TooCostly
            | RedisError::ValueTooLarge { .. }
    )
}
