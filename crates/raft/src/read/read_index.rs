//! Confirms reads in rounds. A round asks the leader for a read index, and the voters whether it
//! still leads ([`super::confirm_leader`]).
//!
//! One round serves all reads that arrived before it was sent. A round that fails is repeated as
//! long as a reader waits for it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{ConfirmedRound, Reads};
use crate::replica::quorum::LeaderState;
use crate::types::errors::ReadError;
use crate::types::leadership::{ConfirmedIndex, Leadership, LeadershipId, Role};
use crate::types::node_health::Health;
use crate::types::{Member, NodeId};

/// Number of concurrent rounds within one data centre: the second is sent while the first is in
/// flight.
const ROUNDS_MIN: usize = 2;
/// Timeout of a round before it is retried. `election_max` applies if it is longer.
const ROUND_TIMEOUT: Duration = Duration::from_millis(500);
/// Backoff after a failed round: leaders change in milliseconds, not microseconds.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// Backoff once rounds have failed for a second, which is longer than an election takes.
const LONG_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// After failing to reach a quorum, a follower lets the leader count the votes for this long.
const UNCOUNTED_FOR: Duration = Duration::from_secs(5);

/// The node that counts the votes for a follower's round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Counter {
    /// The follower, which saves a round trip.
    Reader,
    /// The leader, which also proves that it reaches a quorum and can commit.
    Leader,
}

impl Reads {
    /// Waits for a round that was confirmed after this call.
    pub(super) async fn new_round(
        &self,
        counter: Counter,
        deadline: Instant,
    ) -> Result<ConfirmedRound, ReadError> {
        match self.confirmed_alone() {
            Some(confirmed) => Ok(confirmed),
            None => self.round(counter, deadline).await,
        }
    }

    /// Returns a read index for a follower. Skips the quorum check if the follower has `counted`
    /// the votes for the current leadership.
    pub(crate) async fn index_for_follower(
        &self,
        counted: Option<LeadershipId>,
        deadline: Instant,
    ) -> Result<ConfirmedIndex, ReadError> {
        if let Some(counted) = counted.filter(|_| self.replica.health() != Health::Stopping)
            && let Some(leading) = self.leading().await.filter(|it| it.id() == counted)
            && let Some(index) = self.index_of(&leading)
        {
            return Ok(index);
        }
        Ok(self.round(Counter::Leader, deadline).await?.index)
    }

    /// Returns this leader's read index, or `None` while it doesn't know the cluster time. Without
    /// that time, tokens that expired while there was no leader would look active.
    fn index_of(&self, leading: &LeaderState) -> Option<ConfirmedIndex> {
        let stamp = self.replica.stamp(Instant::now())?;
        Some(ConfirmedIndex { index: leading.index, term: leading.term(), stamp })
    }

    /// Confirms a read without a round if this node is the only voter and has applied its whole
    /// log.
    fn confirmed_alone(&self) -> Option<ConfirmedRound> {
        if self.replica.has_other_voters() {
            return None;
        }
        let sent = Instant::now();
        let own = self.replica.id();
        let leading =
            self.replica.leading_at_rest().filter(|it| it.is_quorum(|node| *node == own))?;
        let index = self.index_of(&leading)?;
        self.confirm(sent);
        Some(ConfirmedRound { index, sent, is_proof: true })
    }

    /// Waits for a read index confirmed after this call.
    async fn round(
        &self,
        counter: Counter,
        deadline: Instant,
    ) -> Result<ConfirmedRound, ReadError> {
        // A leader's readers all share their rounds.
        let is_shared = counter == Counter::Reader || self.replica.leads();
        let counter = if is_shared { Counter::Reader } else { counter };
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock()[counter as usize].push(sender);
        self.more.notify_one();
        match tokio::time::timeout_at(deadline, receiver).await {
            Ok(Ok(confirmed)) => Ok(confirmed),
            Ok(Err(_)) => Err(ReadError::Shutdown),
            Err(_) => Err(ReadError::DeadlineExceeded { why: "no quorum confirmed a leader" }),
        }
    }

    /// Issues rounds for as long as the node runs.
    pub(crate) async fn run_rounds(&self) {
        // Poll the rounds in this task: separate tasks might each have to wake another thread.
        let mut rounds = FuturesUnordered::new();
        let mut last = Instant::now();
        loop {
            let room = self.replica.distances().window(ROUNDS_MIN).room(rounds.len(), last);
            tokio::select! {
                () = async { room.await; self.more.notified().await } => {
                    let waiting = std::mem::take(&mut *self.waiting.lock());
                    let groups = [Counter::Reader, Counter::Leader].into_iter().zip(waiting);
                    for (counter, waiting) in groups.filter(|(_, waiting)| !waiting.is_empty()) {
                        rounds.push(self.run_round(counter, waiting));
                        last = Instant::now();
                    }
                }
                Some(()) = rounds.next() => {}
            }
        }
    }

    async fn run_round(
        &self,
        mut counter: Counter,
        mut waiting: Vec<oneshot::Sender<ConfirmedRound>>,
    ) {
        let began = Instant::now();
        let mut leadership = self.replica.watch_leadership();
        loop {
            let sent = Instant::now();
            let now = leadership.borrow_and_update().clone();
            let until = sent + ROUND_TIMEOUT.max(self.replica.config().timers.election_max);
            let asking = tokio::time::timeout_at(until, self.ask_once(&now, counter, until));
            let asked = tokio::select! {
                biased;
                asked = asking => asked,
                // The former leader may never answer.
                Ok(_) = leadership.wait_for(|new| new.has_other_leader(&now)) => continue,
            };
            if let Ok(Some(index)) = asked {
                let is_proof = now.leads() || counter == Counter::Leader;
                self.rounds.fetch_add(1, Ordering::Relaxed);
                self.replica.stages().read.add(began.elapsed());
                if is_proof {
                    self.confirm(sent);
                }
                for reader in waiting {
                    // The reader's deadline may have passed meanwhile.
                    let _ = reader.send(ConfirmedRound { index, sent, is_proof });
                }
                return;
            }
            // The leader may reach voters that this node doesn't.
            counter = Counter::Leader;
            waiting.retain(|reader| !reader.is_closed());
            if waiting.is_empty() || self.replica.health() == Health::Stopping {
                return;
            }
            let soon = began.elapsed() < Duration::from_secs(1);
            let pause = if soon { RETRY_PAUSE } else { LONG_RETRY_PAUSE };
            let _ = tokio::time::timeout(pause, leadership.changed()).await;
        }
    }

    /// Tries once to get a confirmed index: as leader from the voters, else from the leader.
    async fn ask_once(
        &self,
        now: &Leadership,
        counter: Counter,
        until: Instant,
    ) -> Option<ConfirmedIndex> {
        match &now.role {
            Role::Leader => {
                // No votes are needed before the time is known.
                self.replica.stamp(Instant::now())?;
                self.index_of(&self.confirm_leader(until).await?)
            }
            Role::Follower { leader, member } => {
                // Each attempt must read this node's vote again.
                let following = self.replica.following(*leader);
                let can_count = self.uncounted.lock().is_none_or(|at| at.elapsed() > UNCOUNTED_FOR);
                let counted = following.filter(|_| counter == Counter::Reader && can_count);
                // Boxed, because a leader's round would otherwise copy this large future, too.
                Box::pin(self.ask_leader(*leader, member, counted, until)).await
            }
            Role::Nobody => None,
        }
    }

    /// Requests the leader's read index, and concurrently counts the votes for `counted`, if set.
    async fn ask_leader(
        &self,
        leader: NodeId,
        member: &Member,
        counted: Option<LeaderState>,
        until: Instant,
    ) -> Option<ConfirmedIndex> {
        let id = counted.as_ref().map(LeaderState::id);
        let index = async {
            let asked = self.replica.peers().read_index(leader, member, id, until).await;
            asked.map_err(|error| tracing::debug!(%error, "no read index"))
        };
        let votes = async {
            let Some(leading) = &counted else { return Ok(()) };
            // Give up early enough to retry with a round that the leader counts.
            let until = until.min(Instant::now() + self.replica.config().timers.heartbeat * 2);
            let upheld = tokio::time::timeout_at(until, self.is_upheld(leading)).await;
            if upheld != Ok(Some(true)) {
                *self.uncounted.lock() = Some(Instant::now());
                return Err(());
            }
            Ok(())
        };
        tokio::try_join!(index, votes).ok().map(|(index, ())| index)
    }

    /// Records that the round sent at `sent` was confirmed.
    fn confirm(&self, sent: Instant) {
        let mut confirmed = self.confirmed.lock();
        *confirmed = (*confirmed).max(Some(sent));
    }

    /// Number of rounds that confirmed a read index since the start.
    pub(crate) fn rounds(&self) -> u64 {
        self.rounds.load(Ordering::Relaxed)
    }
}
