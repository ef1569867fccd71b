//! The write path. A command is refused at once, decided by a confirmed read ([`rotations`]), or
//! queued ([`command_queue`]). From the queue a leader proposes it ([`batcher`]), and a follower
//! sends it to the leader ([`forwarding`]).
//!
//! A *confirmed read* is a linearizable read of this node's state. It needs no log entry. A
//! *rotation* exchanges a refresh token for its successor. *Local checks* are token checks that a
//! node serves without a quorum.

pub(crate) mod apply_speed;
pub(crate) mod batcher;
pub(crate) mod command_queue;
pub(crate) mod disk_space;
pub(crate) mod forwarding;
pub(crate) mod pacing;
mod rotations;
mod undelivered;
mod younger_cluster;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use jeton_core::command::{Command, Operation};
use jeton_core::ids::TenantId;
use jeton_core::read::DecodedTenants;
use jeton_core::reply::Reply;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use crate::read::ReadCoordinator;
use crate::read::local_checks::LocalChecks;
use crate::replica::Replica;
use crate::types::errors::ProposeError;
use crate::types::node_health::NodeHealth;
use crate::types::reply_sink::{ReplySink, ReplyWaiter};
use batcher::OpenBatches;
use command_queue::{CommandQueue, PendingCommand};
use disk_space::DiskSpace;
use pacing::WorkCharge;
use undelivered::UndeliveredReports;

/// Timeout of the node's own proposals.
const INTERNAL_PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping node waits for the commands that it has proposed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The entry point of the write path. Accepts commands, and replies to each exactly once.
pub(crate) struct WriteCoordinator {
    replica: Arc<Replica>,
    reads: Arc<ReadCoordinator>,
    local_checks: Arc<LocalChecks>,
    /// Used to spawn tasks while replying, because replies may arrive on a thread without a
    /// runtime.
    runtime: Handle,
    disk_space: Arc<DiskSpace>,
    queue: CommandQueue,
    open_batches: OpenBatches,
    /// Rotations that may need no log entry, such as replays. They wait for a confirmed read index,
    /// and are then evaluated against this node's state.
    pending_rotations: Mutex<Vec<PendingCommand>>,
    rotation_notify: Notify,
    undelivered: UndeliveredReports,
    /// Whether the last proposed or forwarded batch was rejected because the leader is not ready,
    /// or has changed.
    last_batch_rejected: AtomicBool,
    /// Why this cluster accepts no logins; `None` if it does.
    login_refusal_reason: Mutex<Option<Arc<str>>>,
    /// Cache of the tenants that rotations look up.
    tenants: Mutex<DecodedTenants>,
    /// Number of batches proposed since startup.
    proposed_batches: AtomicU64,
    /// Number of commands proposed since startup.
    proposed_commands: AtomicU64,
    /// Number of duplicate rotations since startup that waited for an identical rotation instead of
    /// being proposed.
    collapsed_rotations: AtomicU64,
}

impl WriteCoordinator {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        reads: &Arc<ReadCoordinator>,
        space: &Arc<DiskSpace>,
    ) -> Arc<Self> {
        Arc::new(Self {
            replica: Arc::clone(replica),
            reads: Arc::clone(reads),
            local_checks: LocalChecks::new(replica, reads),
            runtime: Handle::current(),
            disk_space: Arc::clone(space),
            queue: CommandQueue::with_memory_budget(replica.config().state_memory_bytes),
            open_batches: OpenBatches::default(),
            pending_rotations: Mutex::default(),
            rotation_notify: Notify::new(),
            undelivered: UndeliveredReports::default(),
            last_batch_rejected: AtomicBool::new(false),
            login_refusal_reason: Mutex::default(),
            tenants: Mutex::default(),
            proposed_batches: 0.into(),
            proposed_commands: 0.into(),
            collapsed_rotations: 0.into(),
        })
    }

    pub(crate) fn disk_space(&self) -> &Arc<DiskSpace> {
        &self.disk_space
    }

    pub(crate) fn local_checks(&self) -> &LocalChecks {
        &self.local_checks
    }

    /// Accepts a command, and refuses it, queues it, or hands it to a confirmed read. The result is
    /// delivered to `sink` under `tag`. `received` is the arrival time of the request, or `None`
    /// for an internal command.
    pub(crate) fn submit(
        &self,
        mut command: Command,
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
        self.replica.progress().step_limits.enforce(&mut command.operation);

        let mut pending = PendingCommand::new(Arc::new(command), deadline, tag, sink, None);
        pending.received_at = received;
        // Count the command's wait on this node from the request's arrival, if that is known.
        if let Some(received) = received {
            pending.age_updated_at = received.min(pending.age_updated_at);
        }

        if let Err(error) = self.replica.progress().levels.require(pending.level) {
            pending.reply(Err(error));
            return;
        }

        if matches!(pending.command.operation, Operation::Rotate(_)) {
            self.route_rotation(pending);
        } else {
            self.enqueue(pending);
        }
    }

    /// Fails each command whose caller may already have timed out, and removes it from `batch`. If
    /// such a command were applied, it could undo a later write of the same caller. Called for
    /// every batch before it is proposed or forwarded.
    fn decline_late(&self, batch: &mut Vec<PendingCommand>) {
        let Some(earliest_arrival) = batch.iter().filter_map(|pending| pending.received_at).min()
        else {
            return;
        };
        let stalls = self.replica.stall_detector().stalls_since(earliest_arrival);
        let now = Instant::now();

        let mut errors = Vec::new();
        let late_commands = batch.extract_if(.., |pending| {
            let Some(received_at) = pending.received_at else { return false };
            match stalls.shorten_deadline(received_at, pending.deadline, now) {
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
        let late_commands: Vec<PendingCommand> = late_commands.collect();

        for (pending, error) in late_commands.into_iter().zip(errors) {
            // The command will not be proposed, so take back the estimated work that was counted
            // against its tenant's rate limit.
            let work_charge = WorkCharge::new(&pending);
            if work_charge.is_prepaid() {
                self.queue.charge_actual_work(&work_charge, None);
            }
            self.reply(pending, Err(error));
        }
    }

    /// Delivers a result that this node has produced. The reply to a revocation is delayed until no
    /// node's local checks can miss the revocation.
    fn reply(&self, pending: PendingCommand, result: Result<Reply, ProposeError>) {
        self.report_if_undelivered(&pending, &result);
        self.release_duplicates(&pending, result.is_ok());
        let position_to_await =
            |reply| self.local_checks.position_awaited_by(&pending.command.operation, reply);
        let Some(position) = result.as_ref().ok().and_then(position_to_await) else {
            return pending.reply(result);
        };

        let local_checks = Arc::clone(&self.local_checks);
        self.runtime.spawn(async move {
            let wait_result =
                timeout_at(pending.deadline, local_checks.wait_until_visible(position)).await;
            match wait_result {
                Ok(_) => pending.reply(result),
                Err(_) => pending.reply(Err(ProposeError::DeadlineExceeded { sent: true })),
            }
        });
    }

    /// Delivers the leader's result for a forwarded command. Unlike [`Self::reply`], it doesn't
    /// delay a revocation's reply until the local checks of all nodes see the revocation, because
    /// the leader has already waited for that.
    fn relay_reply(&self, pending: PendingCommand, result: Result<Reply, ProposeError>) {
        self.report_if_undelivered(&pending, &result);
        self.release_duplicates(&pending, result.is_ok());
        pending.reply(result);
    }

    /// Resumes the identical rotations that waited for the rotation `pending`. If `pending` got a
    /// reply, they are evaluated in a linearizable read. Otherwise they are queued again.
    fn release_duplicates(&self, pending: &PendingCommand, has_reply: bool) {
        let Some(key) = &pending.rotation_key else { return };
        let duplicates = self.queue.take_group(key);
        if duplicates.is_empty() {
            return;
        }

        if has_reply {
            self.collapsed_rotations.fetch_add(duplicates.len() as u64, Ordering::Relaxed);
            let mark = |duplicate| PendingCommand { was_collapsed: true, ..duplicate };
            self.queue_for_read(duplicates.into_iter().map(mark));
        } else {
            // The duplicates were never proposed, so it is safe to queue them. Only the first
            // enters the queue, and the other duplicates wait for its result.
            let collapse_duplicates = true;
            for duplicate in duplicates {
                self.queue.push(duplicate, collapse_duplicates);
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
        // Duplicates that each need an entry would otherwise be proposed one at a time.
        let collapse_duplicates = !pending.was_collapsed;
        match self.disk_space.disk_full_error(&pending) {
            Some(error) => self.reply(pending, Err(error)),
            None => self.queue.push(pending, collapse_duplicates),
        }
    }

    /// Requeues commands whose outcome is unknown, for example after a leader change. A retry is
    /// safe with a request id, which makes the command take effect only once. Commands that have no
    /// request id, or that another node has forwarded, fail with [`ProposeError::Unknown`].
    fn retry_in_doubt(&self, lost: Vec<PendingCommand>, reason: &'static str) {
        let is_stopping = self.replica.health() == NodeHealth::Stopping
            || self.replica.not_serving_reason().is_some();
        let can_retry = |pending: &PendingCommand| {
            !is_stopping && pending.forwarded_by.is_none() && pending.command.request.is_some()
        };

        let (mut retries, unknown): (Vec<_>, Vec<_>) = lost.into_iter().partition(can_retry);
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
        let unknown_caller = 0;
        let unused_tag = 0;
        let (sink, reply) = ReplyWaiter::new(unknown_caller);
        self.submit(command, None, deadline, unused_tag, sink);
        reply.await.unwrap_or(Err(ProposeError::Unknown { why: "the node stopped" }))
    }

    /// Proposes an operation of the node itself, which belongs to no tenant.
    pub(crate) async fn propose_internal(
        &self,
        operation: Operation,
    ) -> Result<Reply, ProposeError> {
        let command = Command { tenant: None, request: None, operation, caller: None };
        self.propose(command, Instant::now() + INTERNAL_PROPOSAL_TIMEOUT).await
    }

    /// Wakes the batcher, which can't timestamp entries until a majority has reported its clocks.
    pub(crate) fn wake_batcher(&self) {
        self.queue.wakeup.notify_one();
    }

    /// Whether client commands are queued or in flight.
    fn has_client_writes(&self) -> bool {
        self.queued_count() > 0 || !self.open_batches.is_empty()
    }

    /// Whether the nodes are busy with client commands. If the quorum is distant, batches in flight
    /// mostly wait for the network, so only queued commands count.
    pub(crate) fn is_busy(&self) -> bool {
        if self.queue.is_quorum_distant.load(Ordering::Relaxed) {
            self.queued_count() > 0
        } else {
            self.has_client_writes()
        }
    }

    /// Whether a tenant other than `tenant` has submitted commands recently.
    pub(crate) fn has_other_tenant(&self, tenant: &TenantId) -> bool {
        self.queue.has_other_tenant(tenant)
    }

    /// Number of commands in the queue.
    pub(crate) fn queued_count(&self) -> usize {
        self.queue.backlog().queued
    }

    /// Returns three counts since startup: proposed batches, proposed commands, and rotations that
    /// waited for an identical rotation instead of being proposed.
    pub(crate) fn proposal_counts(&self) -> [u64; 3] {
        [&self.proposed_batches, &self.proposed_commands, &self.collapsed_rotations]
            .map(|counter| counter.load(Ordering::Relaxed))
    }

    /// Closes the queue to new commands. Returns those that wait in it, or for a report.
    fn close_queue(&self) -> Vec<PendingCommand> {
        let mut commands = self.queue.close();
        commands.extend(self.undelivered.take_retries(|_| true));
        commands
    }

    /// Closes the queue for shutdown, fails the queued commands, and waits up to [`DRAIN_TIMEOUT`]
    /// for the proposed batches to complete.
    pub(crate) async fn drain(&self) {
        self.fail_all(self.close_queue(), ProposeError::Shutdown);
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        while !self.open_batches.is_empty() && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Fails the commands that remain after the tasks have ended: requeued commands, and rotations
    /// that wait for a read.
    pub(crate) fn close(&self) {
        let remaining = std::mem::take(&mut *self.pending_rotations.lock());
        self.fail_all(self.close_queue().into_iter().chain(remaining), ProposeError::Shutdown);
    }
}
