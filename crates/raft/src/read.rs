//! Finds points at which this node may answer reads.
//!
//! A linearizable read needs a read index that a quorum confirmed *after* the read began. One round
//! serves all reads that arrived before it was sent. A leader asks the voters whether it still
//! leads ([`crate::read::confirm_leader`]); a follower asks its leader. Then the node waits until it has
//! applied that index, and answers from its own rows.
//!
//! Leases are not used: after a restart a vote carries none, so a lease read could be stale.
//!
//! The age of a read is the monotonic time since the latest confirmed round was *sent* whose index
//! this node has applied. It involves no wall clock. While clients read with a bound, the node
//! sends five rounds a second, so that such reads don't have to wait.

pub(crate) mod confirm_leader;
pub(crate) mod relay;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use jeton_core::ids::{DurationMs, Position, UnixMs};
use jeton_core::planted::Fault;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

use crate::config::millis;
use crate::peer::handler::{ConfirmedIndex, PeerLinks};
use crate::types::errors::{ProposeError, ReadError};
use crate::types::leadership::{Health, Role};
use crate::write::Engine;

/// Rounds under way at once: the second is sent while the first is being answered.
const ROUNDS_MAX: usize = 2;
/// A round without an answer is abandoned after this long, or after `election_max` if that is
/// longer. Then another one is tried.
const ROUND_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause after a failed round: leaders change in milliseconds, not microseconds.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The pause once rounds have failed for a second: this is no election.
const LONG_RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Interval of automatic rounds while clients read with a bound on the age.
const REFRESH_EVERY: Duration = Duration::from_millis(200);
/// These rounds continue for this long after the last such read.
const READERS_LINGER: Duration = Duration::from_secs(1);

/// How often a node proves to itself that it can serve, unless client reads have just proved it.
const PROVE_EVERY: Duration = Duration::from_millis(500);

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// Sees everything that was acknowledged before the read began.
    Linearizable,
    /// Sees at least everything up to this position: read your own writes.
    AtLeast(Position),
    /// Sees everything that was acknowledged at least this long before the read began.
    Bounded(Duration),
}

/// A point at which this node may answer a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadPoint {
    /// The answer reflects at least this position.
    pub position: Position,
    /// The time by which lifetimes are judged.
    pub now: UnixMs,
    /// How old the node's data can be at most; `None` if unknown.
    pub age: Option<Duration>,
}

/// A confirmed round.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Confirmed {
    pub(crate) index: ConfirmedIndex,
    pub(crate) sent: Instant,
}

/// Reads that wait for a round, and the latest rounds.
pub(crate) struct Reads {
    waiting: Mutex<Vec<oneshot::Sender<Confirmed>>>,
    more: Notify,
    /// When the newest confirmed round was sent.
    confirmed: Mutex<Option<Instant>>,
    /// The newest confirmed round whose index this node has applied.
    reached: Mutex<Option<Confirmed>>,
    /// When a client last read with a bound.
    bounded_at: Mutex<Option<Instant>>,
    bounded: Notify,
}

impl Default for Reads {
    fn default() -> Self {
        Self {
            waiting: Mutex::default(),
            more: Notify::new(),
            confirmed: Mutex::new(None),
            reached: Mutex::new(None),
            bounded_at: Mutex::new(None),
            bounded: Notify::new(),
        }
    }
}

impl Reads {
    /// Waits for a read index confirmed after this call.
    pub(crate) async fn round(&self, deadline: Instant) -> Result<Confirmed, ReadError> {
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock().push(sender);
        self.more.notify_one();
        match tokio::time::timeout_at(deadline, receiver).await {
            Ok(Ok(confirmed)) => Ok(confirmed),
            Ok(Err(_)) => Err(ReadError::Shutdown),
            Err(_) => Err(ReadError::DeadlineExceeded { why: "no quorum confirmed a leader" }),
        }
    }

    /// Notes a read with a bound.
    fn wanted(&self, now: Instant) {
        let before = self.bounded_at.lock().replace(now);
        if before.is_none_or(|before| now.saturating_duration_since(before) >= READERS_LINGER) {
            self.bounded.notify_one();
        }
    }

    fn read_lately(&self, now: Instant) -> bool {
        let at = *self.bounded_at.lock();
        at.is_some_and(|at| now.saturating_duration_since(at) < READERS_LINGER)
    }

    /// Notes that the round sent at `sent` was confirmed.
    fn confirm(&self, sent: Instant) {
        let mut confirmed = self.confirmed.lock();
        *confirmed = (*confirmed).max(Some(sent));
    }

    /// Notes that this node has applied the round's index.
    fn reach(&self, confirmed: Confirmed) {
        let mut reached = self.reached.lock();
        if reached.is_none_or(|old| old.sent < confirmed.sent) {
            *reached = Some(confirmed);
        }
    }

    /// When this node last proved that it can serve, and when a leader was last confirmed to it.
    pub(crate) fn last_proof(&self) -> (Option<Instant>, Option<Instant>) {
        let reached = self.reached.lock().map(|last| last.sent);
        (reached, *self.confirmed.lock())
    }

    /// Drops the waiting reads: they return that the node is stopping.
    pub(crate) fn close(&self) {
        self.waiting.lock().clear();
    }
}

impl Confirmed {
    /// The round's stamp, carried forward to `now`. At most the duration of the round behind.
    pub(crate) fn stamp_at(&self, now: Instant) -> UnixMs {
        let passed = millis(now.saturating_duration_since(self.sent));
        self.index.stamp.plus(DurationMs(passed))
    }

    pub(crate) fn index(&self) -> ConfirmedIndex {
        self.index
    }
}

impl Engine {
    /// Issues rounds for as long as the node runs.
    pub(crate) async fn run_reads(self: Arc<Self>) {
        // Not as separate tasks: each might have to wake another thread.
        let mut rounds = FuturesUnordered::new();
        loop {
            tokio::select! {
                () = self.reads.more.notified(), if rounds.len() < ROUNDS_MAX => {
                    let waiting = std::mem::take(&mut *self.reads.waiting.lock());
                    if !waiting.is_empty() {
                        rounds.push(self.run_round(waiting));
                    }
                }
                Some(()) = rounds.next() => {}
            }
        }
    }

    async fn run_round(&self, mut waiting: Vec<oneshot::Sender<Confirmed>>) {
        let began = Instant::now();
        loop {
            let sent = Instant::now();
            let until = sent + ROUND_TIMEOUT.max(self.config.timers.election_max);
            let asked = tokio::time::timeout_at(until, self.ask_once(sent, until)).await;
            if let Ok(Some(index)) = asked {
                let confirmed = Confirmed { index, sent };
                self.counters.read_rounds.fetch_add(1, Ordering::Relaxed);
                self.counters.stages.read.add(began.elapsed());
                self.reads.confirm(sent);
                for reader in waiting {
                    // The reader's deadline may have passed meanwhile.
                    let _ = reader.send(confirmed);
                }
                return;
            }
            waiting.retain(|reader| !reader.is_closed());
            if waiting.is_empty() || *self.health.borrow() == Health::Stopping {
                return;
            }
            let soon = began.elapsed() < Duration::from_secs(1);
            tokio::time::sleep(if soon { RETRY_PAUSE } else { LONG_RETRY_PAUSE }).await;
        }
    }

    /// Tries once to get a confirmed index: as leader from the voters, else from the leader.
    async fn ask_once(&self, sent: Instant, until: Instant) -> Option<ConfirmedIndex> {
        match self.leadership().role {
            Role::Leader => {
                // A new leader must know the time first. Otherwise tokens that expired while there
                // was no leader would look active.
                self.stamp(sent)?;
                let leading = self.read_index(until).await?;
                let (index, term) = (leading.index, leading.term());
                Some(ConfirmedIndex { index, term, stamp: self.stamp(Instant::now())? })
            }
            Role::Follower { leader, member } => {
                let asked = self.peers.read_index(leader, &member, until).await;
                asked.inspect_err(|error| tracing::debug!(%error, "no read index")).ok()
            }
            Role::Nobody => None,
        }
    }

    /// The stamp that this node makes now as leader; `None` while it doesn't know the time.
    pub(crate) fn stamp(&self, now: Instant) -> Option<UnixMs> {
        let configs = Arc::clone(&self.leadership.borrow().configs);
        self.stamps.report(self.id, self.clock.wall(), now);
        self.stamps.stamp(&configs, self.machine_clock(), now)
    }

    /// The cluster's time, as its leader reports it. Needs no row of this node.
    pub(crate) async fn time(&self, deadline: Instant) -> Result<UnixMs, ReadError> {
        if let Some(why) = self.not_serving() {
            return Err(ReadError::NotServing { why });
        }
        let confirmed = self.new_round(deadline).await?;
        Ok(confirmed.index.stamp.max(self.machine_clock()))
    }

    /// Waits for a linearizable point.
    pub(crate) async fn confirmed(&self, deadline: Instant) -> Result<ReadPoint, ReadError> {
        let Confirmed { index, sent } = self.confirmed_round(deadline).await?;
        Ok(self.point(index.stamp, Some(sent.elapsed())))
    }

    /// Waits for a round that was confirmed after this call, and until this node has applied its
    /// index.
    pub(crate) async fn confirmed_round(&self, deadline: Instant) -> Result<Confirmed, ReadError> {
        if Fault::UnconfirmedRead.is_planted() {
            let (index, stamp) = (self.applied_now(), self.machine_clock());
            let index = ConfirmedIndex { index, term: 0, stamp };
            return Ok(Confirmed { index, sent: Instant::now() });
        }
        let confirmed = self.new_round(deadline).await?;
        self.applied(confirmed.index, deadline).await?;
        self.reads.reach(confirmed);
        Ok(confirmed)
    }

    /// Waits for a round that was confirmed after this call.
    async fn new_round(&self, deadline: Instant) -> Result<Confirmed, ReadError> {
        match self.confirmed_alone() {
            Some(confirmed) => Ok(confirmed),
            None => self.reads.round(deadline).await,
        }
    }

    /// The only voter needs no round, unless its log holds entries that it has not applied.
    fn confirmed_alone(&self) -> Option<Confirmed> {
        let sent = Instant::now();
        let leading = self.leading_at_rest()?;
        if !leading.is_quorum(&BTreeSet::from([self.id])) {
            return None;
        }
        let (index, term) = (leading.index, leading.term());
        let index = ConfirmedIndex { index, term, stamp: self.stamp(sent)? };
        self.reads.confirm(sent);
        Some(Confirmed { index, sent })
    }

    /// Keeps this node's data fresh while clients read with a bound on the age.
    pub(crate) async fn run_refreshing(self: Arc<Self>) {
        loop {
            self.reads.bounded.notified().await;
            while self.reads.read_lately(Instant::now()) {
                let next = Instant::now() + REFRESH_EVERY;
                // Without a quorum the data grows older, and readers receive its age.
                if let Err(ReadError::Shutdown) = self.confirmed_round(next).await {
                    return;
                }
                tokio::time::sleep_until(next).await;
            }
        }
    }

    /// Waits for a point of the requested consistency.
    pub(crate) async fn read_point(
        &self,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<ReadPoint, ReadError> {
        if let Some(why) = self.not_serving() {
            return Err(ReadError::NotServing { why });
        }
        match consistency {
            Consistency::Linearizable => self.confirmed(deadline).await,
            Consistency::AtLeast(position) => self.at_least(position, deadline).await,
            Consistency::Bounded(age_max) => self.bounded(age_max, deadline).await,
        }
    }

    async fn at_least(&self, wanted: Position, deadline: Instant) -> Result<ReadPoint, ReadError> {
        let base = self.progress.base.load(Ordering::Acquire);
        let index = (wanted.0 >> Position::PLACE_BITS).saturating_sub(base);
        // An acknowledged position is never replaced.
        let index = ConfirmedIndex { index, term: 0, stamp: UnixMs(0) };
        self.applied(index, deadline).await?;
        let reached = *self.reads.reached.lock();
        let estimate = self.stamps.estimate().unwrap_or_default();
        Ok(self.point(estimate, reached.map(|last| last.sent.elapsed())))
    }

    async fn bounded(&self, age_max: Duration, deadline: Instant) -> Result<ReadPoint, ReadError> {
        self.reads.wanted(Instant::now());
        let reached = *self.reads.reached.lock();
        if let Some(reached) = reached
            && reached.sent.elapsed() <= age_max
        {
            return Ok(self.point(reached.index.stamp, Some(reached.sent.elapsed())));
        }
        // A round sent after the read began is fresher than any bound requires.
        self.confirmed(deadline).await
    }

    /// Whether this node could serve before, and can't any more.
    pub(crate) fn serves_no_more(&self) -> bool {
        let (proven, _) = self.reads.last_proof();
        proven.is_some_and(|at| at.elapsed() >= self.config.timers.patience())
    }

    /// Proves regularly that this node can serve, by the same linearizable read that its clients
    /// use. A new proof begins while others are under way. So the age of the last proof shows how
    /// far the node lags, not how often it tries.
    pub(crate) async fn run_proofs(self: Arc<Self>) {
        let mut under_way = JoinSet::new();
        let mut ticks = tokio::time::interval(PROVE_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            while under_way.try_join_next().is_some() {}
            self.judge_lag();
            let (proven, _) = self.reads.last_proof();
            if proven.is_some_and(|at| at.elapsed() < PROVE_EVERY) {
                continue;
            }
            let engine = Arc::clone(&self);
            under_way.spawn(async move {
                // A later answer proves nothing.
                let deadline = Instant::now() + engine.config.timers.patience();
                if let Err(error) = engine.confirmed_round(deadline).await {
                    tracing::debug!(%error, "this node can't answer now");
                }
            });
        }
    }

    pub(crate) fn applied_now(&self) -> u64 {
        *self.progress.applied.borrow()
    }

    /// Waits until this node has applied the confirmed index.
    async fn applied(&self, until: ConfirmedIndex, deadline: Instant) -> Result<(), ReadError> {
        if self.progress.has(until, self.applied_now()) {
            return Ok(());
        }
        let mut applied = self.progress.applied.subscribe();
        let reached = applied.wait_for(|now| self.progress.has(until, *now));
        match tokio::time::timeout_at(deadline, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ReadError::Shutdown),
            Err(_) => Err(ReadError::DeadlineExceeded { why: "this node lags behind" }),
        }
    }

    fn point(&self, stamp: UnixMs, age: Option<Duration>) -> ReadPoint {
        let position = self.progress.position.load(Ordering::Acquire);
        ReadPoint { position: Position(position), now: stamp.max(self.machine_clock()), age }
    }
}

impl From<&ReadError> for ProposeError {
    /// For commands that only a read could settle: none of them was proposed.
    fn from(error: &ReadError) -> Self {
        match error {
            ReadError::DeadlineExceeded { .. } => Self::DeadlineExceeded { sent: false },
            ReadError::Shutdown => Self::Shutdown,
            ReadError::NotServing { why } => Self::NotServing { why: Arc::clone(why) },
        }
    }
}
