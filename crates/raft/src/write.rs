//! The write path. A command is refused at once, decided by a confirmed read ([`rotations`]), or
//! queued ([`command_queue`]). From the queue a leader proposes it ([`batcher`]), and a follower
//! sends it to the leader ([`forwarding`]).

pub(crate) mod apply_speed;
pub(crate) mod batcher;
pub(crate) mod command_queue;
pub(crate) mod disk_space;
pub(crate) mod forwarding;
pub(crate) mod pacing;
mod rotations;
mod younger_cluster;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use jeton_core::command::{Command, Operation};
use jeton_core::ids::TenantId;
use jeton_core::read::{DecodedTenants, RotationRead};
use jeton_core::reply::{Refusal, Reply};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::read::Reads;
use crate::read::local_checks::LocalChecks;
use crate::replica::Replica;
use crate::types::errors::ProposeError;
use crate::types::node_health::Health;
use crate::types::reply_sink::{ReplySink, ReplyWaiter};
use batcher::OpenBatches;
use command_queue::{CommandQueue, PendingCommand};
use disk_space::DiskSpace;
use pacing::WorkTicket;

/// Timeout of the node's own proposals.
const INTERNAL_PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping node waits for the commands that it has proposed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Accepts commands, and replies to each exactly once.
pub(crate) struct Writes {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    local_checks: Arc<LocalChecks>,
    /// Replies may arrive on a thread that has no runtime.
    runtime: Handle,
    space: Arc<DiskSpace>,
    queue: CommandQueue,
    open_batches: OpenBatches,
    /// Rotations that wait for a confirmed read.
    pending_rotations: Mutex<Vec<PendingCommand>>,
    rotation_notify: Notify,
    /// Whether the last proposed or forwarded batch was rejected because the leader is not ready,
    /// or has changed.
    last_batch_rejected: AtomicBool,
    /// Why this cluster accepts no logins; `None` if it does.
    login_refusal_reason: Mutex<Option<Arc<str>>>,
    /// Cache of the tenants that rotations look up.
    tenants: Mutex<DecodedTenants>,
    /// Counters since startup: proposed batches, proposed commands, and collapsed rotations.
    batches: AtomicU64,
    commands: AtomicU64,
    collapsed: AtomicU64,
}

impl Writes {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        reads: &Arc<Reads>,
        space: &Arc<DiskSpace>,
    ) -> Arc<Self> {
        Arc::new(Self {
            replica: Arc::clone(replica),
            reads: Arc::clone(reads),
            local_checks: LocalChecks::new(replica, reads),
            runtime: Handle::current(),
            space: Arc::clone(space),
            queue: CommandQueue::with_memory_budget(replica.config().state_memory_bytes),
            open_batches: OpenBatches::default(),
            pending_rotations: Mutex::default(),
            rotation_notify: Notify::new(),
            last_batch_rejected: AtomicBool::new(false),
            login_refusal_reason: Mutex::default(),
            tenants: Mutex::default(),
            batches: 0.into(),
            commands: 0.into(),
            collapsed: 0.into(),
        })
    }

    pub(crate) fn space(&self) -> &Arc<DiskSpace> {
        &self.space
    }

    pub(crate) fn local_checks(&self) -> &LocalChecks {
        &self.local_checks
    }

    /// Routes a command. `received` is the arrival time of its request, or `None` if it is
    /// internal.
    pub(crate) fn submit(
        &self,
        command: Command,
        received: Option<Instant>,
        deadline: Instant,
        tag: u64,
        sink: Arc<dyn ReplySink>,
    ) {
        if let Some(why) = self.replica.not_serving_reason() {
            sink.reply(tag, Err(ProposeError::NotServing { why }));
            return;
        }
        let Some(sink) = self.check_older_cluster(&command, tag, sink) else { return };
        let mut pending = PendingCommand::new(Arc::new(command), deadline, tag, sink, None);
        pending.received = received;
        pending.age_updated_at = received
            .map_or(pending.age_updated_at, |received| received.min(pending.age_updated_at));
        let needed = pending.level;
        let in_force = self.replica.progress().levels.in_force();
        if needed > in_force {
            pending.reply(Err(ProposeError::BeyondLevel { needed, in_force }));
            return;
        }
        // This node's state may be old, so the check decides only the route. The rate limiter is
        // the exception: from an older state, a rate only ever looks slower.
        let now = self.replica.stamps().estimate().unwrap_or_default();
        match self.check_rotation(&pending.command, now) {
            Ok(None) => self.enqueue(pending),
            Ok(Some(RotationRead::Settled(reply)))
                if matches!(reply.outcome, Err(Refusal::RateLimited { .. })) =>
            {
                self.reply(pending, Ok(reply));
            }
            Ok(Some(read)) => {
                pending.stall_delay = self.replica.stalls().poll();
                if matches!(read, RotationRead::Settled(_)) || pending.stall_delay.0 > 0 {
                    self.queue_for_read([pending])
                } else {
                    self.enqueue(pending)
                }
            }
            Err(error) => self.fail_read(pending, &error),
        }
    }

    /// Declines the commands of a batch whose callers may have given up. Such a command could undo
    /// what its caller has done since. Every batch passes here before it is proposed or forwarded.
    fn decline_late(&self, batch: &mut Vec<PendingCommand>) {
        let Some(first) = batch.iter().filter_map(|pending| pending.received).min() else { return };
        let stalls = self.replica.stalls().since(first);
        let now = Instant::now();
        let mut errors = Vec::new();
        let late = batch.extract_if(.., |pending| {
            let Some(received) = pending.received else { return false };
            match stalls.shorten_deadline(received, pending.deadline, now) {
                Ok(deadline) => {
                    pending.propose_by = deadline;
                    false
                }
                Err(error) => {
                    errors.push(error);
                    true
                }
            }
        });
        let late: Vec<PendingCommand> = late.collect();
        for (pending, error) in late.into_iter().zip(errors) {
            let ticket = WorkTicket::new(&pending);
            if ticket.is_prepaid() {
                self.queue.settle(&ticket, None);
            }
            self.reply(pending, Err(error));
        }
    }

    /// Replies with a local result. The reply to a revocation first waits for local checks.
    fn reply(&self, pending: PendingCommand, result: Result<Reply, ProposeError>) {
        self.release_duplicates(&pending, result.is_ok());
        let awaited = |reply| self.local_checks.awaited_by(&pending.command.operation, reply);
        let Some(position) = result.as_ref().ok().and_then(awaited) else {
            return pending.reply(result);
        };
        let local_checks = Arc::clone(&self.local_checks);
        self.runtime.spawn(async move {
            let waited = timeout_at(pending.deadline, local_checks.wait(position)).await;
            pending
                .reply(waited.or(Err(ProposeError::DeadlineExceeded { sent: true })).and(result));
        });
    }

    /// Relays the leader's result. The leader has already waited for local checks.
    fn relay_reply(&self, pending: PendingCommand, result: Result<Reply, ProposeError>) {
        self.release_duplicates(&pending, result.is_ok());
        pending.reply(result);
    }

    /// Releases the duplicate rotations that waited for this command.
    fn release_duplicates(&self, pending: &PendingCommand, has_reply: bool) {
        if let Some(key) = &pending.group {
            let group = self.queue.take_group(key);
            if !group.is_empty() {
                if has_reply {
                    self.collapsed.fetch_add(group.len() as u64, Ordering::Relaxed);
                    self.queue_for_read(group);
                } else {
                    // None of the group was proposed, whatever the outcome of the first.
                    for pending in group {
                        self.queue.push(pending, true);
                    }
                }
            }
        }
    }

    fn fail_all(&self, commands: impl IntoIterator<Item = PendingCommand>, error: ProposeError) {
        commands.into_iter().for_each(|pending| self.reply(pending, Err(error.clone())));
    }

    /// Requeues commands that the leader or openraft has rejected without proposing them.
    fn requeue_rejected(&self, commands: Vec<PendingCommand>) {
        self.last_batch_rejected.store(true, Ordering::Release);
        self.queue.requeue(commands);
    }

    /// Queues a command, or fails it if a disk is too full.
    fn enqueue(&self, pending: PendingCommand) {
        match self.space.disk_full_error(&pending) {
            Some(error) => self.reply(pending, Err(error)),
            None => self.queue.push(pending, true),
        }
    }

    /// Proposes again the commands that may have been lost with a leader. A command with a request
    /// id takes effect only once. For a command without one, or from another node, the answer is
    /// that its outcome is unknown.
    fn retry_in_doubt(&self, lost: Vec<PendingCommand>, reason: &'static str) {
        let stopping = self.replica.health() == Health::Stopping
            || self.replica.not_serving_reason().is_some();
        let repeatable = |pending: &PendingCommand| {
            !stopping && pending.origin.is_none() && pending.command.request.is_some()
        };
        let (mut retries, unknown): (Vec<_>, Vec<_>) = lost.into_iter().partition(repeatable);
        self.fail_all(unknown, ProposeError::Unknown { why: reason });
        for pending in &mut retries {
            pending.in_doubt = true;
        }
        self.queue.requeue(retries);
    }

    /// Submits a command of the node itself, and waits for its reply.
    pub(crate) async fn propose(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<Reply, ProposeError> {
        let (sink, reply) = ReplyWaiter::new(0);
        self.submit(command, None, deadline, 0, sink);
        reply.await.unwrap_or(Err(ProposeError::Unknown { why: "the node stopped" }))
    }

    /// Proposes an operation of the node itself, which belongs to no tenant.
    pub(crate) async fn propose_internal(
        &self,
        operation: Operation,
    ) -> Result<Reply, ProposeError> {
        let command = Command { tenant: None, request: None, operation };
        self.propose(command, Instant::now() + INTERNAL_PROPOSAL_TIMEOUT).await
    }

    /// Wakes the batcher, which may have been waiting for the clocks of a majority.
    pub(crate) fn wake_batcher(&self) {
        self.queue.wakeup.notify_one();
    }

    /// Whether client commands are queued or in flight.
    fn has_client_writes(&self) -> bool {
        self.queue.backlog().0 > 0 || !self.open_batches.is_empty()
    }

    /// Whether client commands keep the nodes busy. Waiting for a distant quorum doesn't count.
    pub(crate) fn is_busy(&self) -> bool {
        if self.queue.is_quorum_distant.load(Ordering::Relaxed) {
            self.queued() > 0
        } else {
            self.has_client_writes()
        }
    }

    /// Whether any other tenant has submitted commands recently.
    pub(crate) fn has_other_tenant(&self, tenant: &TenantId) -> bool {
        self.queue.has_other_tenant(tenant)
    }

    /// Number of commands in the queue.
    pub(crate) fn queued(&self) -> usize {
        self.queue.backlog().0
    }

    /// Returns the numbers of proposed batches, proposed commands and collapsed rotations.
    pub(crate) fn counts(&self) -> [u64; 3] {
        [&self.batches, &self.commands, &self.collapsed]
            .map(|counter| counter.load(Ordering::Relaxed))
    }

    /// Refuses the queued and all later commands, and waits for those that were proposed.
    pub(crate) async fn drain(&self) {
        self.fail_all(self.queue.close(), ProposeError::Shutdown);
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while !self.open_batches.is_empty() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Fails the commands that remain after the tasks have ended: requeued commands, and rotations
    /// that wait for a read.
    pub(crate) fn close(&self) {
        let remaining = std::mem::take(&mut *self.pending_rotations.lock());
        self.fail_all(self.queue.close().into_iter().chain(remaining), ProposeError::Shutdown);
    }
}
