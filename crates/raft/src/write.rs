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
const OWN_DEADLINE: Duration = Duration::from_secs(5);
/// How long a stopping node waits for the commands that it has proposed.
const DRAIN_WAIT: Duration = Duration::from_secs(5);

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
    settling: Mutex<Vec<PendingCommand>>,
    to_settle: Notify,
    /// Whether the last proposed or forwarded batch was rejected because the leader is not ready,
    /// or has changed.
    turned_away: AtomicBool,
    /// Why this cluster accepts no logins; `None` if it does.
    logins_refused: Mutex<Option<Arc<str>>>,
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
            queue: CommandQueue::beside_state(replica.config().state_memory_bytes),
            open_batches: OpenBatches::default(),
            settling: Mutex::default(),
            to_settle: Notify::new(),
            turned_away: AtomicBool::new(false),
            logins_refused: Mutex::default(),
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
        if let Some(why) = self.replica.not_serving() {
            sink.reply(tag, Err(ProposeError::NotServing { why }));
            return;
        }
        let Some(sink) = self.admit_beside_older_cluster(&command, tag, sink) else { return };
        let mut waiting = PendingCommand::new(Arc::new(command), deadline, tag, sink, None);
        waiting.received = received;
        waiting.since = received.map_or(waiting.since, |received| received.min(waiting.since));
        let needed = waiting.level;
        let in_force = self.replica.progress().levels.in_force();
        if needed > in_force {
            waiting.answer(Err(ProposeError::BeyondLevel { needed, in_force }));
            return;
        }
        // This node's state may be old, so the check decides only the route. The rate limiter is
        // the exception: from an older state, a rate only ever looks slower.
        let now = self.replica.stamps().estimate().unwrap_or_default();
        match self.check_rotation(&waiting.command, now) {
            Ok(None) => self.enqueue(waiting),
            Ok(Some(RotationRead::Settled(reply)))
                if matches!(reply.outcome, Err(Refusal::RateLimited { .. })) =>
            {
                self.answer(waiting, Ok(reply));
            }
            Ok(Some(read)) => {
                waiting.uncounted = self.replica.standstills().look();
                if matches!(read, RotationRead::Settled(_)) || waiting.uncounted.0 > 0 {
                    self.settle([waiting])
                } else {
                    self.enqueue(waiting)
                }
            }
            Err(error) => self.fail_read(waiting, &error),
        }
    }

    /// Declines the commands of a batch whose callers may have given up. Such a command could undo
    /// what its caller has done since. Every batch passes here before it is proposed or forwarded.
    fn decline_late(&self, batch: &mut Vec<PendingCommand>) {
        let Some(first) = batch.iter().filter_map(|waiting| waiting.received).min() else { return };
        let standstills = self.replica.standstills().since(first);
        let now = Instant::now();
        let mut errors = Vec::new();
        let late = batch.extract_if(.., |waiting| {
            let Some(received) = waiting.received else { return false };
            match standstills.shorten(received, waiting.deadline, now) {
                Ok(until) => {
                    waiting.propose_by = until;
                    false
                }
                Err(error) => {
                    errors.push(error);
                    true
                }
            }
        });
        let late: Vec<PendingCommand> = late.collect();
        for (waiting, error) in late.into_iter().zip(errors) {
            let ticket = WorkTicket::of(&waiting);
            if ticket.is_prepaid() {
                self.queue.settle(&ticket, None);
            }
            self.answer(waiting, Err(error));
        }
    }

    /// Replies with a local result. The reply to a revocation first waits for local checks.
    fn answer(&self, waiting: PendingCommand, result: Result<Reply, ProposeError>) {
        self.release_equals(&waiting, result.is_ok());
        let awaited = |reply| self.local_checks.awaited_by(&waiting.command.operation, reply);
        let Some(position) = result.as_ref().ok().and_then(awaited) else {
            return waiting.answer(result);
        };
        let local_checks = Arc::clone(&self.local_checks);
        self.runtime.spawn(async move {
            let waited = timeout_at(waiting.deadline, local_checks.wait(position)).await;
            waiting
                .answer(waited.or(Err(ProposeError::DeadlineExceeded { sent: true })).and(result));
        });
    }

    /// Relays the leader's result. The leader has already waited for local checks.
    fn pass_on(&self, waiting: PendingCommand, result: Result<Reply, ProposeError>) {
        self.release_equals(&waiting, result.is_ok());
        waiting.answer(result);
    }

    /// Releases the duplicate rotations that waited for this command.
    fn release_equals(&self, waiting: &PendingCommand, has_reply: bool) {
        if let Some(key) = &waiting.group {
            let group = self.queue.group(key);
            if !group.is_empty() {
                if has_reply {
                    self.collapsed.fetch_add(group.len() as u64, Ordering::Relaxed);
                    self.settle(group);
                } else {
                    // None of the group was proposed, whatever the outcome of the first.
                    for waiting in group {
                        self.queue.push(waiting, true);
                    }
                }
            }
        }
    }

    fn answer_all(&self, commands: impl IntoIterator<Item = PendingCommand>, error: ProposeError) {
        commands.into_iter().for_each(|waiting| self.answer(waiting, Err(error.clone())));
    }

    /// Requeues commands that the leader or openraft has rejected without proposing them.
    fn turn_back(&self, commands: Vec<PendingCommand>) {
        self.turned_away.store(true, Ordering::Release);
        self.queue.give_back(commands);
    }

    /// Queues a command, or fails it if a disk is too full.
    fn enqueue(&self, waiting: PendingCommand) {
        match self.space.refused_for_space(&waiting) {
            Some(error) => self.answer(waiting, Err(error)),
            None => self.queue.push(waiting, true),
        }
    }

    /// Proposes again the commands that may have been lost with a leader. A command with a request
    /// id takes effect only once. For a command without one, or from another node, the answer is
    /// that its outcome is unknown.
    fn repeat(&self, lost: Vec<PendingCommand>, why: &'static str) {
        let stopping =
            self.replica.health() == Health::Stopping || self.replica.not_serving().is_some();
        let repeatable = |waiting: &PendingCommand| {
            !stopping && waiting.origin.is_none() && waiting.command.request.is_some()
        };
        let (mut again, unknown): (Vec<_>, Vec<_>) = lost.into_iter().partition(repeatable);
        self.answer_all(unknown, ProposeError::Unknown { why });
        for waiting in &mut again {
            waiting.in_doubt = true;
        }
        self.queue.give_back(again);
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
    pub(crate) async fn propose_own(&self, operation: Operation) -> Result<Reply, ProposeError> {
        let command = Command { tenant: None, request: None, operation };
        self.propose(command, Instant::now() + OWN_DEADLINE).await
    }

    /// Wakes the batcher, which may have been waiting for the clocks of a majority.
    pub(crate) fn wake_batcher(&self) {
        self.queue.more.notify_one();
    }

    /// Whether client commands are queued or in flight.
    fn clients_write(&self) -> bool {
        self.queue.waiting().0 > 0 || !self.open_batches.is_empty()
    }

    /// Whether client commands keep the nodes busy. Waiting for a distant quorum doesn't count.
    pub(crate) fn is_busy(&self) -> bool {
        if self.queue.is_far.load(Ordering::Relaxed) {
            self.queued() > 0
        } else {
            self.clients_write()
        }
    }

    /// Whether any other tenant has submitted commands recently.
    pub(crate) fn has_other_tenant(&self, tenant: &TenantId) -> bool {
        self.queue.has_other_tenant(tenant)
    }

    /// Number of commands in the queue.
    pub(crate) fn queued(&self) -> usize {
        self.queue.waiting().0
    }

    /// Returns the numbers of proposed batches, proposed commands and collapsed rotations.
    pub(crate) fn counts(&self) -> [u64; 3] {
        [&self.batches, &self.commands, &self.collapsed].map(|it| it.load(Ordering::Relaxed))
    }

    /// Refuses the queued and all later commands, and waits for those that were proposed.
    pub(crate) async fn drain(&self) {
        self.answer_all(self.queue.close(), ProposeError::Shutdown);
        let until = Instant::now() + DRAIN_WAIT;
        while !self.open_batches.is_empty() && Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Fails the commands that remain after the tasks have ended: requeued commands, and rotations
    /// that wait for a read.
    pub(crate) fn close(&self) {
        let left = std::mem::take(&mut *self.settling.lock());
        self.answer_all(self.queue.close().into_iter().chain(left), ProposeError::Shutdown);
    }
}
