//! The state that all parts of a running node share, and the way of a command. It is answered from
//! the local state, settled by a confirmed read, or queued to be proposed.

pub(crate) mod apply_speed;
pub(crate) mod batcher;
pub(crate) mod command_queue;
pub(crate) mod forwarding;
pub(crate) mod pacing;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use jeton_core::command::{Command, Operation};
use jeton_core::ids::{ClusterId, UnixMs};
use jeton_core::machine::Meta;
use jeton_core::read::{self, Judged, Tenants};
use jeton_core::reply::{Refusal, Reply};
use jeton_core::tables::TablesError;
use jeton_storage::disk::Disk;
use jeton_storage::log::RaftLog;
use jeton_storage::state::{State, View};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::config::NodeConfig;
use crate::health::other_clusters::Strangers;
use crate::health::stalls::Stalls;
use crate::maintenance::compaction::Space;
use crate::membership::introductions::Whereabouts;
use crate::membership::resume_changes::Unfinished;
use crate::peer::member_names::MemberNames;
use crate::peer::resolver::Resolver;
use crate::peer::{Connector, Peers};
use crate::read::confirm_leader::Quickness;
use crate::read::relay::RelayState;
use crate::read::{Confirmed, Reads};
use crate::replica::digests::DigestBook;
use crate::replica::liveness::Liveness;
use crate::replica::quorum::Questions;
use crate::store::log_store::LogStore;
use crate::store::progress::Progress;
use crate::store::state_machine::{MarkerForm, StateMachine};
use crate::time::clock::{Clock, Stamps};
use crate::types::durations::Durations;
use crate::types::errors::ProposeError;
use crate::types::leadership::{Health, Leadership};
use crate::types::trouble::Trouble;
use crate::types::{NodeId, Raft};
use crate::write::batcher::OpenBatches;
use crate::write::command_queue::{CommandQueue, ReplySink, Waiting};

/// How often deadlines are checked while rotations wait for a confirmed read.
const SETTLE_TICK: Duration = Duration::from_millis(50);

/// The inside of a running node.
pub(crate) struct Engine {
    pub(crate) config: NodeConfig,
    pub(crate) cluster: ClusterId,
    pub(crate) id: NodeId,
    pub(crate) raft: Raft,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) log: RaftLog,
    pub(crate) log_store: LogStore,
    pub(crate) state: State,
    pub(crate) machine: StateMachine,
    pub(crate) progress: Arc<Progress>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) names: Arc<MemberNames>,
    pub(crate) resolver: Arc<dyn Resolver>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) stamps: Stamps,
    pub(crate) queue: CommandQueue,
    pub(crate) open_batches: OpenBatches,
    pub(crate) reads: Reads,
    pub(crate) relayed: RelayState,
    /// How much of the time the host keeps this node from running.
    pub(crate) stalls: Stalls,
    /// Other clusters found at the addresses of this one.
    pub(crate) strangers: Strangers,
    /// Troubles that only the server sees.
    pub(crate) server_troubles: Mutex<Vec<Trouble>>,
    pub(crate) questions: Questions,
    pub(crate) quickness: Quickness,
    pub(crate) digests: Mutex<DigestBook>,
    pub(crate) settling: Mutex<Vec<Waiting>>,
    pub(crate) to_settle: Notify,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) health: watch::Sender<Health>,
    /// The last proposal or forwarded batch was turned away: the leader is not ready, or has
    /// changed.
    pub(crate) turned_away: AtomicBool,
    /// Which members' disks are full.
    pub(crate) space: Space,
    /// Addresses of this node and the others.
    pub(crate) whereabouts: Whereabouts,
    /// Changes of members that are left to finish.
    pub(crate) unfinished: Unfinished,
    /// Which members are reachable.
    pub(crate) liveness: Liveness,
    pub(crate) counters: Counters,
    /// The last marker read, and its decoded counters.
    pub(crate) seen_meta: Mutex<(Bytes, Arc<Meta>)>,
    /// Cache of the tenants that rotations look up.
    pub(crate) tenants: Mutex<Tenants>,
}

/// Counters since the start.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) batches: AtomicU64,
    pub(crate) commands: AtomicU64,
    pub(crate) collapsed: AtomicU64,
    pub(crate) bases: AtomicU64,
    /// Microseconds that building base files took.
    pub(crate) base_micros: AtomicU64,
    /// Rounds that confirmed a read index.
    pub(crate) read_rounds: AtomicU64,
    pub(crate) stages: Stages,
}

/// How long the stages of an operation take. Clones share the same counters.
#[derive(Debug, Default, Clone)]
pub struct Stages {
    /// Time until entries are on disk in this node's log.
    pub log: Arc<Durations>,
    /// Time from this node's proposal of a batch until it is applied here.
    pub commit: Arc<Durations>,
    /// Time of rounds that confirm a read index.
    pub read: Arc<Durations>,
}

impl Engine {
    pub(crate) fn leadership(&self) -> Leadership {
        self.leadership.borrow().clone()
    }

    pub(crate) fn machine_clock(&self) -> UnixMs {
        UnixMs(self.progress.clock.load(Ordering::Acquire))
    }

    /// Why this node must not serve; `None` if it may.
    pub(crate) fn not_serving(&self) -> Option<Arc<str>> {
        match &*self.health.borrow() {
            Health::Serving | Health::ClockSkewed { .. } | Health::Stopping => None,
            Health::Removed(why) | Health::Fenced(why) | Health::Failed(why) => {
                Some(Arc::clone(why))
            }
        }
    }

    /// Reads rows and counters of one moment.
    pub(crate) fn with_view<R>(
        &self,
        look: impl FnOnce(&View<'_>, &Meta) -> R,
    ) -> Result<R, TablesError> {
        let view = self.state.view();
        let meta = self.meta_of(&view)?;
        Ok(look(&view, &meta))
    }

    /// The machine's counters at a view. Decoded once for all reads between two entries.
    fn meta_of(&self, view: &View<'_>) -> Result<Arc<Meta>, TablesError> {
        let Some(marker) = view.marker() else { return Ok(Arc::default()) };
        let mut seen = self.seen_meta.lock();
        let (bytes, meta) = &*seen;
        if std::ptr::eq::<[u8]>(&**bytes, &*marker.opaque) {
            return Ok(Arc::clone(meta));
        }
        let form = MarkerForm::decode(&marker.opaque).map_err(|e| TablesError(Box::new(e)))?;
        let meta = Arc::new(form.meta().clone());
        *seen = (marker.opaque.clone(), Arc::clone(&meta));
        Ok(meta)
    }

    /// Routes a client's command that arrived at this node at `received`.
    pub(crate) fn submit(
        &self,
        command: Command,
        received: Instant,
        deadline: Instant,
        tag: u64,
        sink: Arc<dyn ReplySink>,
    ) {
        if let Some(why) = self.not_serving() {
            sink.reply(tag, Err(ProposeError::NotServing { why }));
            return;
        }
        if let Some(refused) = self.refused_for_another(&command.operation) {
            sink.reply(tag, Err(refused));
            return;
        }
        let mut waiting = Waiting::new(Arc::new(command), deadline, tag, sink, None);
        waiting.since = received.min(waiting.since);
        let (needed, in_force) = (waiting.level, self.progress.levels.in_force());
        if needed > in_force {
            waiting.answer(Err(ProposeError::BeyondLevel { needed, in_force }));
            return;
        }
        // This node's state may be old, so the check decides only the route. The rate limiter is
        // the exception: from an older state, a rate only ever looks slower.
        let now = self.stamps.estimate().unwrap_or_default();
        match self.judge(&waiting.command, now) {
            Ok(None | Some(Judged::Enter)) => match self.refused_for_space(&waiting) {
                Some(error) => self.answer(waiting, Err(error)),
                None => self.queue.push(waiting, true),
            },
            Ok(Some(Judged::Settled(reply))) => {
                if matches!(reply.outcome, Err(Refusal::RateLimited { .. })) {
                    self.answer(waiting, Ok(reply));
                } else {
                    self.settle([waiting]);
                }
            }
            Err(error) => self.fail_read(waiting, &error),
        }
    }

    /// Checks a rotation against the local state; `None` for any other command.
    fn judge(&self, command: &Command, now: UnixMs) -> Result<Option<Judged>, TablesError> {
        let (Operation::Rotate(rotate), Some(tenant), Some(request)) =
            (&command.operation, &command.tenant, &command.request)
        else {
            return Ok(None);
        };
        self.with_view(|view, meta| {
            let known = self.tenants.lock().look(view, tenant)?;
            let tenant = (tenant, known.as_ref());
            read::judge_rotation(view, meta, now.max(meta.clock), tenant, request, rotate).map(Some)
        })?
    }

    fn fail_read(&self, waiting: Waiting, error: &TablesError) {
        tracing::error!(%error, "the state can't be read");
        self.health.send_replace(Health::Failed("its state can't be read".into()));
        self.answer(
            waiting,
            Err(ProposeError::NotServing { why: "its state can't be read".into() }),
        );
    }

    /// Answers a command, and releases the equal rotations that waited for it.
    pub(crate) fn answer(&self, waiting: Waiting, result: Result<Reply, ProposeError>) {
        if let Some(key) = &waiting.group {
            let group = self.queue.group(key);
            if !group.is_empty() {
                if result.is_ok() {
                    self.counters.collapsed.fetch_add(group.len() as u64, Ordering::Relaxed);
                    self.settle(group);
                } else {
                    // None of the group was proposed, whatever the outcome of the first.
                    for waiting in group {
                        self.queue.push(waiting, true);
                    }
                }
            }
        }
        waiting.answer(result);
    }

    /// Proposes again the commands that may have been lost with a leader. A command with a request
    /// id takes effect only once. For a command without one, or from another node, the answer is
    /// that its outcome is unknown.
    pub(crate) fn repeat(&self, lost: Vec<Waiting>, why: &'static str) {
        let stopping = *self.health.borrow() == Health::Stopping || self.not_serving().is_some();
        let repeatable = |waiting: &Waiting| {
            !stopping && waiting.origin.is_none() && waiting.command.request.is_some()
        };
        let (mut again, unknown): (Vec<_>, Vec<_>) = lost.into_iter().partition(repeatable);
        for waiting in unknown {
            self.answer(waiting, Err(ProposeError::Unknown { why }));
        }
        for waiting in &mut again {
            waiting.in_doubt = true;
        }
        self.queue.give_back(again);
    }

    /// Queues rotations to be decided by a confirmed read.
    pub(crate) fn settle(&self, rotations: impl IntoIterator<Item = Waiting>) {
        self.settling.lock().extend(rotations);
        self.to_settle.notify_one();
    }

    /// Decides waiting rotations: one confirmed read serves all that came before it was requested.
    /// Until it is confirmed, each rotation is still answered at its own deadline.
    pub(crate) async fn run_settling(self: Arc<Self>) {
        loop {
            self.to_settle.notified().await;
            let mut rotations = std::mem::take(&mut *self.settling.lock());
            let Some(latest) = rotations.iter().map(|waiting| waiting.deadline).max() else {
                continue;
            };
            let mut confirmed = std::pin::pin!(self.confirmed_round(latest));
            let confirmed = loop {
                tokio::select! {
                    biased;
                    confirmed = &mut confirmed => break confirmed,
                    () = tokio::time::sleep(SETTLE_TICK) => {
                        self.answer_late(&mut rotations);
                        let mut behind = std::mem::take(&mut *self.settling.lock());
                        self.answer_late(&mut behind);
                        self.settling.lock().extend(behind);
                    }
                }
            };
            match confirmed {
                Ok(confirmed) => {
                    for waiting in rotations {
                        self.settle_one(waiting, confirmed);
                    }
                }
                Err(error) => {
                    for waiting in rotations {
                        self.answer(waiting, Err((&error).into()));
                    }
                }
            }
        }
    }

    /// Answers the rotations whose deadline has passed. None of them was proposed.
    fn answer_late(&self, rotations: &mut Vec<Waiting>) {
        let now = Instant::now();
        for late in rotations.extract_if(.., |waiting| waiting.deadline <= now) {
            self.answer(late, Err(ProposeError::DeadlineExceeded { sent: false }));
        }
    }

    /// Decides a rotation behind a confirmed round. The time since the round is added to both its
    /// stamp and the rotation's age. Added only to the age, it would make the token seem to have
    /// been presented earlier than it was, and grace would last longer by this node's lag.
    fn settle_one(&self, mut waiting: Waiting, confirmed: Confirmed) {
        let now = Instant::now();
        if waiting.deadline <= now {
            self.answer(waiting, Err(ProposeError::DeadlineExceeded { sent: false }));
            return;
        }
        waiting.age(now);
        match self.judge(&waiting.command, confirmed.stamp_at(now)) {
            Ok(Some(Judged::Settled(reply))) => self.answer(waiting, Ok(reply)),
            // The rotation does change something. It enters the queue alone: its equals were
            // judged in the same way.
            Ok(Some(Judged::Enter) | None) => self.queue.push(waiting, false),
            Err(error) => self.fail_read(waiting, &error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use jeton_core::command::{
        CreateFamily, CreateTenant, KeyMaterial, Origin, PresentedToken, RequestName, Rotate,
        TenantSettings,
    };
    use jeton_core::ids::{
        ClientId, DurationMs, FamilyId, Generation, Kid, RequestId, SecretDigest, SubjectId,
        TenantId,
    };
    use jeton_core::level::Level;
    use jeton_core::reply::Done;
    use jeton_core::tables::ReadTables;
    use tokio::sync::mpsc;

    use super::*;
    use crate::config::Seams;
    use crate::node::{Node, ReplyWaiter};
    use crate::peer::handler::ConfirmedIndex;

    const WAIT: Duration = Duration::from_secs(20);

    /// A clock that the test sets by hand.
    struct Hand(AtomicU64);

    impl Clock for Hand {
        fn wall(&self) -> UnixMs {
            UnixMs(self.0.load(Ordering::Acquire))
        }

        fn uptime(&self) -> Duration {
            Duration::from_millis(self.0.load(Ordering::Acquire))
        }
    }

    struct ReplyChannel(mpsc::UnboundedSender<Result<Reply, ProposeError>>);

    impl ReplySink for ReplyChannel {
        fn reply(&self, _tag: u64, result: Result<Reply, ProposeError>) {
            self.0.send(result).unwrap();
        }
    }

    fn command(request: u8, operation: Operation) -> Command {
        let request = RequestName { id: RequestId([request; 16]), age: DurationMs(0) };
        Command { tenant: Some(TenantId::new("acme").unwrap()), request: Some(request), operation }
    }

    fn create_family() -> Operation {
        Operation::CreateFamily(Box::new(CreateFamily {
            grace: Some(DurationMs::from_secs(1).into()),
            ..CreateFamily::new(
                FamilyId([1; 16]),
                SecretDigest([0; 16]),
                SubjectId::new("alice").unwrap(),
                ClientId::new("web").unwrap(),
            )
        }))
    }

    /// Presents the first token of the family.
    fn rotate() -> Operation {
        let token = PresentedToken {
            kid: Kid(1),
            family: FamilyId([1; 16]),
            generation: Generation(0),
            digest: SecretDigest([0; 16]),
        };
        Operation::Rotate(Box::new(Rotate {
            token: token.into(),
            successor: SecretDigest([1; 16]),
            seal: bytes::Bytes::from_static(b"sealed"),
            losers: Default::default(),
            client: ClientId::new("web").unwrap(),
            binding: Default::default(),
            origin: Origin::default(),
        }))
    }

    async fn done(engine: &Engine, command: Command) -> Reply {
        let until = Instant::now() + WAIT;
        let reply = ReplyWaiter::submit(engine, command, until).await.unwrap();
        assert!(reply.outcome.is_ok(), "{reply:?}");
        reply
    }

    /// A single node. Returns the time at which the first token of its family was rotated.
    async fn rotated() -> (tempfile::TempDir, Node, Arc<Hand>, UnixMs) {
        let dir = tempfile::TempDir::new().unwrap();
        let listen = "127.0.0.1:0".parse().unwrap();
        let mut config = NodeConfig::new(dir.path().join("data"), listen);
        config.sweep_every = Duration::from_millis(10);
        let clock = Arc::new(Hand(AtomicU64::new(1_700_000_000_000)));
        // At a level that doesn't know jumps of the clock, no sweep waits after one.
        let level = Level::OF_LEVELS;
        let seams = Seams { clock: Arc::clone(&clock) as _, level, ..Seams::default() };
        let node = Node::start(config, seams).await.unwrap();
        node.wait_ready(Instant::now() + WAIT).await.unwrap();
        let settings = TenantSettings::default();
        let tenant = CreateTenant { settings, key: KeyMaterial([7; 32]) };
        done(node.engine(), command(1, Operation::CreateTenant(tenant))).await;
        done(node.engine(), command(2, create_family())).await;
        let at = done(node.engine(), command(3, rotate())).await.at;
        (dir, node, clock, at)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn catching_up_with_a_confirmed_read_makes_no_grace_longer() {
        let (_dir, node, clock, rotated_at) = rotated().await;
        // Presented half a second too late; then this node lagged for two seconds.
        let confirmed = rotated_at.plus(DurationMs(1_500));
        let sent = Instant::now().checked_sub(Duration::from_secs(2)).unwrap();
        clock.0.store(confirmed.plus(DurationMs(2_000)).0, Ordering::Release);
        let (sender, mut replies) = mpsc::unbounded_channel();
        let until = Instant::now() + WAIT;
        let shown = Arc::new(command(4, rotate()));
        let mut waiting = Waiting::new(shown, until, 0, Arc::new(ReplyChannel(sender)), None);
        waiting.since = sent;
        let index = ConfirmedIndex { index: 0, term: 0, stamp: confirmed };
        node.engine().settle_one(waiting, Confirmed { index, sent });
        let reply = replies.recv().await.unwrap().unwrap();
        assert!(matches!(reply.outcome, Err(Refusal::Reused(_))), "{reply:?}");
        node.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn time_that_a_caller_was_held_before_is_part_of_the_age() {
        let (_dir, node, clock, rotated_at) = rotated().await;
        // Presented within grace, then held for two seconds before it arrived here.
        clock.0.store(rotated_at.plus(DurationMs(2_500)).0, Ordering::Release);
        let received = Instant::now().checked_sub(Duration::from_secs(2)).unwrap();
        let (sender, mut replies) = mpsc::unbounded_channel();
        let until = Instant::now() + WAIT;
        node.submit(command(4, rotate()), received, until, 0, Arc::new(ReplyChannel(sender)));
        let reply = replies.recv().await.unwrap().unwrap();
        assert!(matches!(reply.outcome, Ok(Done::Replayed(_))), "{reply:?}");
        node.shutdown().await;
    }

    /// Number of remembered replies in the rows.
    fn remembered(node: &Node) -> usize {
        let rows = node.view(|view, _| view.scan(&[0x41], &[0x42], 1_000));
        rows.unwrap().len()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn load_that_never_ends_does_not_keep_space_from_coming_back() {
        let (_dir, node, clock, at) = rotated().await;
        assert!(remembered(&node) > 0);
        node.engine().open_batches.start_endless();
        clock.0.store(at.plus(DurationMs::from_secs(3_600)).0, Ordering::Release);
        let until = Instant::now() + Duration::from_secs(5);
        while remembered(&node) > 0 {
            assert!(Instant::now() < until, "nothing was swept in five hundred periods");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}
