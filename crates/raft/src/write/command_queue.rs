//! The queue in which a node's commands wait until it proposes or forwards them.
//!
//! Commands wait in [lanes](lanes), so no tenant or caller can starve another or get its commands
//! shed. A full queue still admits a caller that uses less than its fair share.
//!
//! Duplicate rotations (same tenant, token, client and bindings) wait for the first rotation
//! instead of entering the queue. Once it is applied, a read decides the duplicates. A command that
//! was not proposed returns to the front of the queue. No command gets two replies.

mod lanes;

use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use jeton_core::budget::Work;
use jeton_core::codec::Needs;
use jeton_core::command::{Binding, Command, Operation, Presented, PresentedToken};
use jeton_core::ids::{ClientId, DurationMs, TenantId, millis};
use jeton_core::level::Level;
use jeton_core::limits;
use jeton_core::reply::{Refusal, Reply};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::apply_speed::ApplySpeed;
use super::pacing::WorkTicket;
use crate::types::NodeId;
use crate::types::errors::ProposeError;
use crate::types::reply_sink::ReplySink;
use lanes::Lanes;

/// Queue capacity in commands. Lanes below their fair share may exceed it.
const QUEUE_COMMANDS_MAX: usize = 65_536;
/// Queue capacity in bytes. A node with little memory reduces it by up to half.
const QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Lanes below their fair share are shed only once the queue reaches this multiple of its capacity.
const RESERVE: usize = 2;
/// A batch starts whenever fewer than this many are in flight.
pub(crate) const BATCHES_MIN: usize = 2;
/// Maximum size of a command: the largest record value, plus headroom.
const COMMAND_BYTES_MAX: usize = 512 * 1024;

/// Approximate memory overhead of a pending command, in addition to its encoded size.
const WAITING_BYTES: usize = 256;

/// A command that waits for its reply.
pub(crate) struct PendingCommand {
    pub(crate) command: Arc<Command>,
    pub(crate) bytes: usize,
    /// The level that must be in force before the command may be proposed.
    pub(crate) level: Level,
    /// The time up to which the request's age is counted.
    pub(crate) since: Instant,
    /// Upper bound on the delay from stalls of this node, which the request's age does not include.
    pub(crate) uncounted: DurationMs,
    /// When the request was read from a socket; `None` for an internal command.
    pub(crate) received: Option<Instant>,
    pub(crate) deadline: Instant,
    /// The deadline, minus any time that the request may have lost in a stall.
    pub(crate) propose_by: Instant,
    pub(crate) tag: u64,
    pub(crate) sink: Arc<dyn ReplySink>,
    /// The node that forwarded the command; `None` if it came from a client of this node.
    pub(crate) origin: Option<NodeId>,
    /// See [`ReplySink::caller`].
    pub(crate) caller: u64,
    /// The key of the duplicate rotations that wait for this command.
    pub(crate) group: Option<RotationKey>,
    /// The command was sent before, and the outcome is unknown.
    pub(crate) in_doubt: bool,
    /// The estimated work that was charged to the tenant when the command joined a batch.
    pub(crate) prepaid: Work,
}

impl PendingCommand {
    pub(crate) fn new(
        command: Arc<Command>,
        deadline: Instant,
        tag: u64,
        sink: Arc<dyn ReplySink>,
        origin: Option<NodeId>,
    ) -> Self {
        let Needs { bytes, level } = Needs::of(&command);
        let bytes = bytes + WAITING_BYTES;
        let since = Instant::now();
        let caller = sink.caller();
        let group = None;
        let in_doubt = false;
        let prepaid = Work::NONE;
        Self {
            command,
            bytes,
            level,
            since,
            uncounted: DurationMs(0),
            received: None,
            deadline,
            propose_by: deadline,
            tag,
            sink,
            origin,
            caller,
            group,
            in_doubt,
            prepaid,
        }
    }

    /// Sends the reply. A command in doubt may have taken effect at an earlier attempt. So a
    /// later attempt must not report that it was not proposed, or was refused for a reason that may
    /// not have applied to the first one.
    pub(crate) fn answer(self, result: Result<Reply, ProposeError>) {
        let passing = |refusal: &Refusal| {
            matches!(refusal, Refusal::RateLimited { .. } | Refusal::StaleRequest)
        };
        let result = match result {
            result if !self.in_doubt => result,
            Ok(reply) if !reply.outcome.as_ref().is_err_and(passing) => Ok(reply),
            Err(ProposeError::DeadlineExceeded { .. }) => {
                Err(ProposeError::DeadlineExceeded { sent: true })
            }
            _ => Err(ProposeError::Unknown { why: "the leader changed" }),
        };
        self.sink.reply(self.tag, result);
    }

    /// Adds the time that this node has held the command to the request's age.
    pub(crate) fn age(&mut self, now: Instant) {
        let held = millis(now.saturating_duration_since(self.since));
        if held == 0 || self.command.request.is_none() {
            return;
        }
        self.since += Duration::from_millis(held);
        Arc::make_mut(&mut self.command).grow_older(DurationMs(held));
    }
}

/// The fields that make two rotations equal.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct RotationKey {
    tenant: TenantId,
    token: Presented,
    client: ClientId,
    binding: Binding,
}

impl Hash for RotationKey {
    /// The digest is random, and represents the whole token and its tenant. The presenter can
    /// choose the other fields.
    fn hash<H: Hasher>(&self, state: &mut H) {
        let (Presented::Native(PresentedToken { digest, .. }) | Presented::Opaque(digest)) =
            self.token;
        state.write(&digest.0);
        self.client.hash(state);
        self.binding.hash(state);
    }
}

impl RotationKey {
    fn of(command: &Command) -> Option<Self> {
        match (&command.operation, &command.tenant) {
            (Operation::Rotate(rotate), Some(tenant)) => Some(Self {
                tenant: tenant.clone(),
                token: rotate.token,
                client: rotate.client.clone(),
                binding: rotate.binding.clone(),
            }),
            _ => None,
        }
    }
}

fn bytes_of(group: &[PendingCommand]) -> usize {
    group.iter().map(|waiting| waiting.bytes).sum()
}

/// Whether a command is a revocation. Revocations are proposed first and shed last.
pub(crate) fn is_urgent(command: &Command) -> bool {
    command.operation.is_revocation()
}

#[derive(Default)]
struct Queue {
    lanes: Lanes,
    groups: HashMap<RotationKey, Vec<PendingCommand>>,
    /// Number of commands in groups, and their bytes.
    grouped: usize,
    grouped_bytes: usize,
    /// No waiting command has an earlier deadline.
    earliest: Option<Instant>,
    closed: bool,
    /// Capacity in bytes. Defaults to [`QUEUE_BYTES_MAX`].
    bytes_max: Option<usize>,
}

/// The queue of a node.
#[derive(Default)]
pub(crate) struct CommandQueue {
    queue: Mutex<Queue>,
    /// Wakes the batcher.
    pub(crate) more: Notify,
    /// Number of proposed batches that have not completed.
    pub(crate) in_flight: AtomicUsize,
    /// Whether the quorum is distant, which allows more than [`BATCHES_MIN`] short batches in
    /// flight.
    pub(crate) is_far: AtomicBool,
    pub(crate) speed: ApplySpeed,
}

impl CommandQueue {
    /// Creates a queue sized in proportion to the state's memory budget.
    pub(crate) fn beside_state(memory_bytes: usize) -> Self {
        let bytes_max = Some((memory_bytes / 8).clamp(QUEUE_BYTES_MAX / 2, QUEUE_BYTES_MAX));
        Self { queue: Mutex::new(Queue { bytes_max, ..Queue::default() }), ..Self::default() }
    }

    /// Queues a command, or fails it at once if it is not admitted. With `collapse`, a rotation
    /// waits for an identical pending rotation instead.
    pub(crate) fn push(&self, mut waiting: PendingCommand, collapse: bool) {
        let key = if collapse { RotationKey::of(&waiting.command) } else { None };
        let mut queue = self.queue.lock();
        if let Err(error) = queue.admit(&waiting, key.as_ref()) {
            drop(queue);
            waiting.answer(Err(error));
            return;
        }
        if let Some(key) = key {
            queue.note_deadline(waiting.deadline);
            let bytes = waiting.bytes;
            if let Some(group) = queue.groups.get_mut(&key) {
                group.push(waiting);
                queue.grouped += 1;
                queue.grouped_bytes += bytes;
                return;
            }
            queue.groups.insert(key.clone(), Vec::new());
            waiting.group = Some(key);
        }
        queue.put_back(waiting);
        // Read under the lock: a batch that completes meanwhile wakes the batcher itself.
        let wake = self.in_flight.load(Ordering::Acquire) < BATCHES_MIN
            || queue.is_full()
            || self.is_far.load(Ordering::Relaxed);
        drop(queue);
        if wake {
            self.more.notify_one();
        }
    }

    /// Returns commands that were not proposed to the front of the queue.
    pub(crate) fn give_back(&self, batch: Vec<PendingCommand>) {
        let mut queue = self.queue.lock();
        for waiting in batch.into_iter().rev() {
            queue.put_front(waiting);
        }
        drop(queue);
        self.more.notify_one();
    }

    /// Takes the next commands to forward: at most `commands_max` and about `bytes_max` bytes, at
    /// least one.
    pub(crate) fn take(&self, commands_max: usize, bytes_max: usize) -> Vec<PendingCommand> {
        self.queue.lock().lanes.take(commands_max, bytes_max)
    }

    /// Takes the next batch to propose, which may be empty while costly commands wait. Also returns
    /// the costly commands that have waited too long, and must be refused. While the state
    /// `is_crowded`, revocations are the only costly commands that it takes.
    pub(crate) fn take_paced(
        &self,
        now: Instant,
        is_crowded: impl FnOnce() -> bool,
    ) -> (Vec<PendingCommand>, Vec<PendingCommand>) {
        self.queue.lock().lanes.take_paced(now, &self.speed, is_crowded)
    }

    /// Accounts for the work of a proposed command; `None` if it was not applied.
    pub(crate) fn settle(&self, ticket: &WorkTicket, work: Option<Work>) {
        self.queue.lock().lanes.pacer.settle(ticket, work, Instant::now());
    }

    /// Whether any other tenant has submitted commands recently.
    pub(crate) fn has_other_tenant(&self, tenant: &TenantId) -> bool {
        self.queue.lock().lanes.pacer.tenants.has_other_than(tenant, Instant::now())
    }

    /// Returns the number of queued commands, and whether they fill a batch.
    pub(crate) fn waiting(&self) -> (usize, bool) {
        let queue = self.queue.lock();
        (queue.lanes.len, queue.is_full())
    }

    /// Removes and returns the duplicates of a rotation that has completed or failed.
    pub(crate) fn group(&self, key: &RotationKey) -> Vec<PendingCommand> {
        let mut queue = self.queue.lock();
        let group = queue.groups.remove(key).unwrap_or_default();
        queue.grouped -= group.len();
        queue.grouped_bytes -= bytes_of(&group);
        group
    }

    /// Removes and returns all commands past their deadline, including grouped duplicates.
    pub(crate) fn expired(&self, now: Instant) -> Vec<PendingCommand> {
        let mut queue = self.queue.lock();
        if queue.earliest.is_none_or(|earliest| earliest > now) {
            return Vec::new();
        }
        queue.earliest = None;
        let mut out = queue.drain_where(|waiting| waiting.deadline <= now);
        let mut earliest = queue.earliest;
        let mut grouped = 0;
        let mut grouped_bytes = 0;
        for group in queue.groups.values_mut() {
            out.extend(group.extract_if(.., |waiting| waiting.deadline <= now));
            grouped += group.len();
            grouped_bytes += bytes_of(group);
            earliest = group.iter().map(|waiting| waiting.deadline).chain(earliest).min();
        }
        queue.grouped = grouped;
        queue.grouped_bytes = grouped_bytes;
        queue.earliest = earliest;
        out
    }

    /// Removes and returns the commands forwarded by other nodes, which a non-leader must reject.
    pub(crate) fn foreign(&self) -> Vec<PendingCommand> {
        self.queue.lock().drain_where(|waiting| waiting.origin.is_some())
    }

    /// Closes the queue to new commands, and returns all that wait.
    pub(crate) fn close(&self) -> Vec<PendingCommand> {
        let mut queue = self.queue.lock();
        queue.closed = true;
        // Drain the groups first, so that `drain_where` requeues none of their rotations.
        let mut out: Vec<PendingCommand> =
            queue.groups.drain().flat_map(|(_, group)| group).collect();
        queue.grouped = 0;
        queue.grouped_bytes = 0;
        out.extend(queue.drain_where(|_| true));
        out
    }
}

impl Queue {
    fn admit(
        &self,
        waiting: &PendingCommand,
        equals: Option<&RotationKey>,
    ) -> Result<(), ProposeError> {
        if self.closed {
            return Err(ProposeError::Shutdown);
        }
        if waiting.bytes > COMMAND_BYTES_MAX {
            let bytes = waiting.bytes;
            let max = COMMAND_BYTES_MAX;
            return Err(ProposeError::TooLarge { bytes, max });
        }
        let bytes_max = self.bytes_max.unwrap_or(QUEUE_BYTES_MAX);
        let is_full = |times| {
            self.lanes.len + self.grouped >= QUEUE_COMMANDS_MAX * times
                || self.lanes.bytes + self.grouped_bytes >= bytes_max * times
        };
        // A duplicate rotation joins no lane, so it has no fair share.
        let is_spared = || {
            !equals.is_some_and(|key| self.groups.contains_key(key))
                && self.lanes.has_less_than_share(waiting, QUEUE_COMMANDS_MAX, bytes_max * RESERVE)
        };
        if is_full(1) && (is_full(RESERVE) || !is_spared()) {
            return Err(ProposeError::Overloaded { retry_after: Duration::from_millis(100) });
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.lanes.len >= limits::BATCH_COMMANDS_MAX || self.lanes.bytes >= limits::BATCH_BYTES_MAX
    }

    fn note_deadline(&mut self, deadline: Instant) {
        self.earliest = Some(self.earliest.map_or(deadline, |earliest| earliest.min(deadline)));
    }

    fn put_back(&mut self, waiting: PendingCommand) {
        self.note_deadline(waiting.deadline);
        self.lanes.push_back(waiting);
    }

    fn put_front(&mut self, waiting: PendingCommand) {
        self.note_deadline(waiting.deadline);
        self.lanes.push_front(waiting);
    }

    fn drain_where(&mut self, goes: impl Fn(&PendingCommand) -> bool) -> Vec<PendingCommand> {
        let mut out = Vec::new();
        let mut kept = Vec::with_capacity(self.lanes.len);
        let mut leaderless = Vec::new();
        for mut waiting in self.lanes.take(usize::MAX, usize::MAX) {
            if goes(&waiting) {
                leaderless.extend(waiting.group.take());
                out.push(waiting);
            } else {
                kept.push(waiting);
            }
        }
        for waiting in kept {
            self.put_back(waiting);
        }
        // If a group has lost its first rotation, queue the next duplicate in its place.
        for key in leaderless {
            let mut orphans = self.groups.remove(&key).unwrap_or_default();
            if orphans.is_empty() {
                continue;
            }
            let mut heir = orphans.remove(0);
            self.grouped -= 1;
            self.grouped_bytes -= heir.bytes;
            heir.group = Some(key.clone());
            self.groups.insert(key, orphans);
            self.put_back(heir);
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jeton_core::command::{Losers, Origin, PresentedToken, RequestName, RevokeFamily, Rotate};
    use jeton_core::ids::{FamilyId, Generation, Kid, RequestId, SecretDigest};

    #[derive(Default)]
    struct Answers(Mutex<Vec<(u64, Result<Reply, ProposeError>)>>);

    impl ReplySink for Answers {
        fn reply(&self, tag: u64, result: Result<Reply, ProposeError>) {
            self.0.lock().push((tag, result));
        }
    }

    fn tenant(name: &str) -> Option<TenantId> {
        Some(TenantId::new(name).unwrap())
    }

    fn named(tenant: Option<TenantId>, operation: Operation) -> Command {
        let request = RequestName { id: RequestId([1; 16]), age: DurationMs(0) };
        Command { tenant, request: Some(request), operation }
    }

    fn rotation(of: &str, family: u8) -> Command {
        let token = PresentedToken {
            kid: Kid(0),
            family: FamilyId([family; 16]),
            generation: Generation(0),
            digest: SecretDigest([family; 16]),
        };
        let rotate = Rotate {
            token: token.into(),
            successor: SecretDigest([9; 16]),
            seal: bytes::Bytes::new(),
            losers: Losers::Replay,
            client: ClientId::new("web").unwrap(),
            binding: Binding::default(),
            origin: Origin::default(),
        };
        named(tenant(of), Operation::Rotate(Box::new(rotate)))
    }

    fn waiting(command: Command, tag: u64, after: Duration) -> PendingCommand {
        let sink: Arc<dyn ReplySink> = Arc::new(Answers::default());
        PendingCommand::new(Arc::new(command), Instant::now() + after, tag, sink, None)
    }

    const LONG: Duration = Duration::from_secs(60);

    fn tags(batch: &[PendingCommand]) -> Vec<u64> {
        batch.iter().map(|waiting| waiting.tag).collect()
    }

    #[tokio::test]
    async fn tenants_take_turns_and_revocations_come_first() {
        let queue = CommandQueue::default();
        for tag in 0..4 {
            queue.push(waiting(rotation("loud", tag), u64::from(tag), LONG), true);
        }
        queue.push(waiting(rotation("quiet", 9), 9, LONG), true);
        let revoke = RevokeFamily { family: FamilyId([0; 16]), reason: None };
        let revoke = named(tenant("loud"), Operation::RevokeFamily(revoke));
        queue.push(waiting(revoke, 100, LONG), true);
        assert_eq!(tags(&queue.take(10, usize::MAX)), [100, 0, 9, 1, 2, 3]);
        assert_eq!(queue.waiting().0, 0);
    }

    fn revocation(of: &str) -> Command {
        let revoke = RevokeFamily { family: FamilyId([0; 16]), reason: None };
        named(tenant(of), Operation::RevokeFamily(revoke))
    }

    #[tokio::test]
    async fn a_flood_of_revocations_neither_delays_nor_sheds_those_of_another_tenant() {
        let queue = CommandQueue::default();
        let answers = Arc::<Answers>::default();
        for (of, count) in [("loud", RESERVE * QUEUE_COMMANDS_MAX), ("quiet", 1)] {
            answers.0.lock().clear();
            for _ in 0..count {
                let mut next = waiting(revocation(of), count as u64, LONG);
                next.sink = answers.clone();
                queue.push(next, true);
            }
        }
        assert!(answers.0.lock().is_empty());
        assert_eq!(tags(&queue.take(2, usize::MAX))[1], 1);
    }

    #[tokio::test]
    async fn a_caller_of_large_commands_leaves_room_for_others() {
        let queue = CommandQueue::default();
        let answers = Arc::<Answers>::default();
        for tag in 0..1_000 {
            let mut large = asked_by(1, tag, &answers);
            large.bytes = COMMAND_BYTES_MAX;
            queue.push(large, false);
        }
        assert!(!std::mem::take(&mut *answers.0.lock()).is_empty());
        queue.push(asked_by(2, 0, &answers), false);
        assert!(answers.0.lock().is_empty());
    }

    /// Returns a queue with three rotations of the tenant "loud", which has just spent a whole
    /// budget. `previous_tenant` submitted the command before them.
    fn after_costly_rotation(before: &str) -> CommandQueue {
        let queue = CommandQueue::default();
        queue.push(waiting(revocation(before), 0, LONG), true);
        queue.take(1, usize::MAX);
        for tag in 0..3 {
            queue.push(waiting(rotation("loud", tag), u64::from(tag), LONG), true);
        }
        queue.settle(&WorkTicket::of(&waiting(rotation("loud", 9), 9, LONG)), Some(Work::COMMAND));
        queue
    }

    #[tokio::test(start_paused = true)]
    async fn costly_commands_wait_for_the_debt_of_their_tenant_and_come_last() {
        let queue = after_costly_rotation("quiet");
        let now = Instant::now();
        queue.push(waiting(rotation("quiet", 7), 7, LONG), true);
        queue.push(waiting(revocation("loud"), 8, LONG), true);
        assert_eq!(tags(&queue.take_paced(now, || false).0), [8, 7]);
        assert!(queue.take_paced(now, || false).0.is_empty());

        let later = now + Duration::from_secs(1);
        queue.push(waiting(rotation("quiet", 6), 6, LONG), true);
        assert_eq!(tags(&queue.take_paced(later, || true).0), [6], "memory is short");
        queue.push(waiting(rotation("quiet", 5), 5, LONG), true);
        assert_eq!(tags(&queue.take_paced(later, || false).0), [5, 0]);
        assert!(queue.take_paced(later, || false).0.is_empty(), "its estimate is paid in advance");
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_heavy_command_a_low_estimate_does_not_start_a_second_batch() {
        let queue = after_costly_rotation("quiet");
        queue.take(3, usize::MAX);
        let large = |tag| PendingCommand {
            bytes: 8_192,
            caller: 2,
            ..waiting(rotation("loud", 0), tag, LONG)
        };
        let next = async |tag| {
            queue.push(large(tag), false);
            tokio::time::advance(Duration::from_millis(400)).await;
            queue.take_paced(Instant::now(), || false).0
        };
        let first = next(1).await;
        assert_eq!((tags(&first), tags(&next(2).await)), (vec![1], vec![]));
        queue.settle(&WorkTicket::of(&first[0]), Some(Work::NONE));
        assert_eq!(tags(&next(3).await), [2, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_tenant_that_is_alone_waits_for_no_debt() {
        let queue = after_costly_rotation("loud");
        for tag in 0..3 {
            assert_eq!(tags(&queue.take_paced(Instant::now(), || false).0), [tag]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn commands_that_turn_out_cheap_soon_wait_no_more() {
        let queue = after_costly_rotation("quiet");
        tokio::time::advance(Duration::from_secs(1)).await;
        for tag in 3..100 {
            queue.push(waiting(rotation("loud", tag), u64::from(tag), LONG), true);
        }
        let mut rounds = 0;
        while queue.waiting().0 > 0 {
            for taken in queue.take_paced(Instant::now(), || false).0 {
                queue.settle(&WorkTicket::of(&taken), Some(Work::NONE));
            }
            rounds += 1;
            assert!(rounds < 12);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn costly_commands_are_refused_before_their_callers_give_up() {
        let queue = after_costly_rotation("quiet");
        let (batch, shed) = queue.take_paced(Instant::now() + LONG - LONG / 5, || false);
        assert_eq!((tags(&batch), tags(&shed)), (vec![0], vec![1, 2]));
    }

    #[tokio::test]
    async fn a_shared_cluster_gets_short_batches_in_which_a_flood_of_revocations_leaves_room() {
        let queue = CommandQueue::default();
        (0..2_000).for_each(|_| queue.push(waiting(revocation("loud"), 0, LONG), true));
        assert_eq!(queue.take_paced(Instant::now(), || false).0.len(), limits::BATCH_COMMANDS_MAX);
        queue.push(waiting(rotation("quiet", 1), 1, LONG), true);
        let batch = tags(&queue.take_paced(Instant::now(), || false).0);
        assert!(batch.len() <= queue.speed.shared_batch_commands(), "{}", batch.len());
        assert_eq!(batch.last(), Some(&1));
    }

    /// A rotation of the tenant "a", submitted by `caller`.
    fn asked_by(caller: u64, tag: u64, sink: &Arc<Answers>) -> PendingCommand {
        let mut asked = waiting(rotation("a", 0), tag, LONG);
        asked.caller = caller;
        asked.sink = sink.clone();
        asked
    }

    #[tokio::test]
    async fn callers_of_one_tenant_take_turns() {
        let queue = CommandQueue::default();
        let answers = Arc::default();
        for tag in 0..4 {
            queue.push(asked_by(1, tag, &answers), false);
        }
        queue.push(asked_by(2, 9, &answers), false);
        assert_eq!(tags(&queue.take(10, usize::MAX)), [0, 9, 1, 2, 3]);
    }

    #[tokio::test]
    async fn a_caller_that_fills_the_queue_leaves_room_for_others() {
        let queue = CommandQueue::default();
        let answers = Arc::<Answers>::default();
        for tag in 0..=QUEUE_COMMANDS_MAX as u64 {
            queue.push(asked_by(1, tag, &answers), false);
        }
        assert_eq!(std::mem::take(&mut *answers.0.lock()).len(), 1, "it has the whole queue");
        queue.push(asked_by(2, 0, &answers), false);
        assert!(answers.0.lock().is_empty(), "another one is taken in");
        for tag in 0..QUEUE_COMMANDS_MAX as u64 {
            queue.push(asked_by(2, tag, &answers), false);
        }
        assert!(!answers.0.lock().is_empty(), "up to its share");
    }

    #[tokio::test]
    async fn a_batch_ends_at_its_bytes_but_is_never_empty() {
        let queue = CommandQueue::default();
        for tag in 0..3 {
            queue.push(waiting(rotation("a", tag), u64::from(tag), LONG), true);
        }
        let first = queue.take(10, 1);
        assert_eq!(first.len(), 1);
        assert_eq!(queue.take(10, 2 * first[0].bytes).len(), 2);
    }

    #[tokio::test]
    async fn equal_rotations_wait_for_the_first_of_them() {
        let queue = CommandQueue::default();
        for tag in 0..3 {
            queue.push(waiting(rotation("a", 7), tag, LONG), true);
        }
        queue.push(waiting(rotation("a", 8), 3, LONG), true);
        let batch = queue.take(10, usize::MAX);
        assert_eq!(tags(&batch), [0, 3]);
        let key = batch[0].group.clone().unwrap();
        assert_eq!(tags(&queue.group(&key)), [1, 2]);
        assert!(queue.group(&key).is_empty(), "they are let go once");
    }

    #[tokio::test]
    async fn what_was_not_proposed_comes_first_and_in_its_order() {
        let queue = CommandQueue::default();
        for tag in 0..4 {
            queue.push(waiting(rotation("a", tag), u64::from(tag), LONG), true);
        }
        let batch = queue.take(2, usize::MAX);
        queue.give_back(batch);
        assert_eq!(tags(&queue.take(10, usize::MAX)), [0, 1, 2, 3]);
    }

    #[tokio::test]
    async fn an_expired_rotation_leaves_an_heir_for_its_equals() {
        let queue = CommandQueue::default();
        queue.push(waiting(rotation("a", 7), 0, Duration::ZERO), true);
        queue.push(waiting(rotation("a", 7), 1, LONG), true);
        queue.push(waiting(rotation("a", 7), 2, LONG), true);
        assert_eq!(tags(&queue.expired(Instant::now())), [0]);
        let batch = queue.take(10, usize::MAX);
        assert_eq!(tags(&batch), [1]);
        assert_eq!(tags(&queue.group(batch[0].group.as_ref().unwrap())), [2]);
    }

    #[tokio::test]
    async fn a_full_queue_sheds_all_but_revocations() {
        let queue = CommandQueue::default();
        let answers = Arc::new(Answers::default());
        let sink: Arc<dyn ReplySink> = answers.clone();
        for tag in 0..=QUEUE_COMMANDS_MAX as u64 {
            let mut next = waiting(rotation("a", 7), tag, LONG);
            next.sink = Arc::clone(&sink);
            queue.push(next, true);
        }
        let shed = std::mem::take(&mut *answers.0.lock());
        assert_eq!(shed.len(), 1);
        assert!(matches!(shed[0].1, Err(ProposeError::Overloaded { .. })));
        let revoke = RevokeFamily { family: FamilyId([0; 16]), reason: None };
        let mut urgent = waiting(named(tenant("a"), Operation::RevokeFamily(revoke)), 1, LONG);
        urgent.sink = sink;
        queue.push(urgent, true);
        assert!(answers.0.lock().is_empty(), "the revocation waits, it is not shed");
    }

    #[tokio::test]
    async fn the_bytes_of_equal_rotations_are_limited_too() {
        let queue = CommandQueue::default();
        let answers = Arc::new(Answers::default());
        let mut large = rotation("a", 7);
        if let Operation::Rotate(rotate) = &mut large.operation {
            rotate.seal = vec![0; limits::SEAL_BYTES_MAX].into();
        }
        let fit = QUEUE_BYTES_MAX as u64 / limits::SEAL_BYTES_MAX as u64;
        for round in 0..2 {
            for tag in 0..=fit {
                let mut next = waiting(large.clone(), tag, LONG);
                next.sink = answers.clone();
                queue.push(next, true);
            }
            assert!(!std::mem::take(&mut *answers.0.lock()).is_empty(), "{round}: none was shed");
            let first = queue.take(2, usize::MAX).remove(0);
            let equals = queue.group(first.group.as_ref().unwrap());
            assert!(equals.len() as u64 > fit / 2, "{round}: room came back");
        }
    }

    #[tokio::test]
    async fn the_time_that_it_was_held_makes_a_request_older_once() {
        let mut held = waiting(rotation("a", 1), 0, LONG);
        let taken = held.since;
        held.age(taken + Duration::from_micros(1_500));
        held.age(taken + Duration::from_micros(3_000));
        held.age(taken + Duration::from_micros(3_100));
        assert_eq!(held.command.request.unwrap().age, DurationMs(3));
    }

    #[tokio::test]
    async fn what_may_have_taken_effect_is_not_taken_back_by_a_later_attempt() {
        let answer = |in_doubt, result: Result<Reply, ProposeError>| {
            let answers = Arc::new(Answers::default());
            let mut again = waiting(rotation("a", 1), 0, LONG);
            again.sink = answers.clone();
            again.in_doubt = in_doubt;
            again.answer(result);
            answers.0.lock().remove(0).1
        };
        let refused = |refusal| {
            let position = jeton_core::ids::Position(1);
            let at = jeton_core::ids::UnixMs(1);
            Ok(Reply { position, at, outcome: Err(refusal) })
        };
        let late = |sent| Err(ProposeError::DeadlineExceeded { sent });
        let limited = refused(Refusal::RateLimited { retry_after: DurationMs(1) });
        let settled = refused(Refusal::NotFound);
        assert_eq!(answer(true, late(false)), late(true));
        assert_eq!(answer(true, settled.clone()), settled);
        for passing in [limited, Err(ProposeError::Shutdown)] {
            assert_eq!(answer(false, passing.clone()), passing);
            assert!(matches!(answer(true, passing), Err(ProposeError::Unknown { .. })));
        }
    }

    #[tokio::test]
    async fn a_closed_queue_says_so() {
        let queue = CommandQueue::default();
        queue.push(waiting(rotation("a", 1), 0, LONG), true);
        queue.push(waiting(rotation("a", 1), 1, LONG), true);
        assert_eq!(queue.close().len(), 2);
        let answers = Arc::new(Answers::default());
        let mut late = waiting(rotation("a", 1), 2, LONG);
        late.sink = answers.clone();
        queue.push(late, true);
        assert_eq!(*answers.0.lock(), [(2, Err(ProposeError::Shutdown))]);
    }
}
