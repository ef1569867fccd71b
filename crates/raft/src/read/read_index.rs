//! Obtains read indexes in *rounds*. A round requests the read index from the leader, and confirms
//! with the voters that the leader has not been deposed ([`super::confirm_leader`]).
//!
//! One round serves all reads that arrived before it was sent. A round that fails is repeated as
//! long as a reader waits for it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::confirm_leader::VoteCheck;
use super::{ConfirmedRound, ReadCoordinator};
use crate::replica::quorum::LeaderState;
use crate::types::errors::ReadError;
use crate::types::leadership::{ConfirmedIndex, Leadership, LeadershipId, Role};
use crate::types::node_health::NodeHealth;
use crate::types::{Member, NodeId};

/// Number of concurrent requests for a read index that a node may always have in flight. The limit
/// is higher if the members are in different data centres.
const CONCURRENT_ROUNDS_MIN: usize = 2;
/// Timeout of a read-index round, after which it is retried. If `election_max` is longer, that is
/// used instead.
const ROUND_TIMEOUT: Duration = Duration::from_millis(500);
/// Backoff after a failed read-index round. Retrying sooner is useless, because a change of leader
/// takes milliseconds.
const ROUND_BACKOFF: Duration = Duration::from_millis(10);
/// Backoff between attempts to obtain a read index, once the attempts have been failing for a
/// second. An ordinary election would have finished by then.
const LONG_ROUND_BACKOFF: Duration = Duration::from_millis(100);
/// A follower normally asks a quorum itself to confirm the leader before a read. After that has
/// failed, the follower leaves the confirmation to the leader for this long.
const VOTE_COUNT_BACKOFF: Duration = Duration::from_secs(5);

/// Selects which node confirms the leader with a quorum when a follower needs a read index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VoteCounter {
    /// The node that serves the read queries the voters itself, which saves a round trip.
    Reader,
    /// The leader queries the voters. Success also shows that the leader reaches a quorum, and so
    /// can commit writes.
    Leader,
}

impl ReadCoordinator {
    /// Waits for a read index that a quorum confirms after this call began. Doesn't wait for the
    /// index to be applied.
    pub(super) async fn new_round(
        &self,
        vote_counter: VoteCounter,
        deadline: Instant,
    ) -> Result<ConfirmedRound, ReadError> {
        match self.confirm_as_sole_voter() {
            Some(confirmed) => Ok(confirmed),
            None => self.wait_for_round(vote_counter, deadline).await,
        }
    }

    /// Returns a read index that a follower has requested. The follower sets `follower_confirms` if
    /// it asks a quorum itself to confirm the leader. If `follower_confirms` matches this leader's
    /// current vote and membership, the leader doesn't ask a quorum as well.
    pub(crate) async fn index_for_follower(
        &self,
        follower_confirms: Option<LeadershipId>,
        deadline: Instant,
    ) -> Result<ConfirmedIndex, ReadError> {
        if let Some(follower_confirms) = follower_confirms
            && self.replica.health() != NodeHealth::Stopping
            && let Some(leader_state) = self.leader_state().await
            && leader_state.id() == follower_confirms
            && let Some(index) = self.leader_read_index(&leader_state)
        {
            return Ok(index);
        }

        Ok(self.wait_for_round(VoteCounter::Leader, deadline).await?.index)
    }

    /// Returns this leader's read index, or `None` while it doesn't know the cluster time. Without
    /// that time, tokens that expired while there was no leader would look active.
    fn leader_read_index(&self, leader_state: &LeaderState) -> Option<ConfirmedIndex> {
        let timestamp = self.replica.leader_timestamp(Instant::now())?;
        Some(ConfirmedIndex {
            index: leader_state.index,
            term: leader_state.term(),
            stamp: timestamp,
        })
    }

    /// Returns a confirmed read index without contacting any node. Returns `None` unless this node
    /// is the only voter and has applied its whole log.
    fn confirm_as_sole_voter(&self) -> Option<ConfirmedRound> {
        if self.replica.has_other_voters() {
            return None;
        }

        let sent_at = Instant::now();
        let local_id = self.replica.id();
        let leader_state = self
            .replica
            .idle_leader_state()
            .filter(|state| state.is_quorum(|node| *node == local_id))?;

        let index = self.leader_read_index(&leader_state)?;
        self.record_confirmation(sent_at);
        Some(ConfirmedRound { index, sent_at, leader_reached_quorum: true })
    }

    /// Queues a read for the next read-index round, and waits for that round's result.
    async fn wait_for_round(
        &self,
        vote_counter: VoteCounter,
        deadline: Instant,
    ) -> Result<ConfirmedRound, ReadError> {
        // `vote_counter` selects whether the reading node or the leader queries the voters. On the
        // leader that makes no difference, so all reads share one queue.
        let is_shared = vote_counter == VoteCounter::Reader || self.replica.is_leader();
        let vote_counter = if is_shared { VoteCounter::Reader } else { vote_counter };

        let (sender, receiver) = oneshot::channel();
        self.waiting_reads.lock()[vote_counter as usize].push(sender);
        self.read_queued.notify_one();

        match tokio::time::timeout_at(deadline, receiver).await {
            Ok(Ok(confirmed)) => Ok(confirmed),
            Ok(Err(_)) => Err(ReadError::Shutdown),
            Err(_) => Err(ReadError::DeadlineExceeded { why: "no quorum confirmed a leader" }),
        }
    }

    /// Starts read-index rounds for the queued reads, for as long as the node runs.
    pub(crate) async fn run_rounds(&self) {
        // Poll the rounds in this task: separate tasks might each have to wake another thread.
        let mut rounds = FuturesUnordered::new();
        let mut last_sent_at = Instant::now();
        loop {
            let capacity = self
                .replica
                .peer_table()
                .pipeline_window(CONCURRENT_ROUNDS_MIN)
                .wait_for_capacity(rounds.len(), last_sent_at);
            tokio::select! {
                () = async { capacity.await; self.read_queued.notified().await } => {
                    let readers = std::mem::take(&mut *self.waiting_reads.lock());
                    let readers_by_counter =
                        [VoteCounter::Reader, VoteCounter::Leader].into_iter().zip(readers);
                    for (vote_counter, readers) in
                        readers_by_counter.filter(|(_, readers)| !readers.is_empty())
                    {
                        rounds.push(self.run_round(vote_counter, readers));
                        last_sent_at = Instant::now();
                    }
                }
                Some(()) = rounds.next() => {}
            }
        }
    }

    /// Obtains a confirmed read index, and sends it to `readers`. Retries after a failure as long
    /// as any reader is still waiting.
    async fn run_round(
        &self,
        mut vote_counter: VoteCounter,
        mut readers: Vec<oneshot::Sender<ConfirmedRound>>,
    ) {
        let start = Instant::now();
        let mut leadership = self.replica.watch_leadership();
        loop {
            let sent_at = Instant::now();
            let current = leadership.borrow_and_update().clone();
            let deadline = sent_at + ROUND_TIMEOUT.max(self.replica.config().timers.election_max);
            let attempt = tokio::time::timeout_at(
                deadline,
                self.try_read_index(&current, vote_counter, deadline),
            );
            let result = tokio::select! {
                biased;
                result = attempt => result,
                // Start over when the leader changes, because the former leader may never respond.
                Ok(_) = leadership.wait_for(|new| new.has_leader_changed(&current)) => continue,
            };

            if let Ok(Some(index)) = result {
                let leader_reached_quorum =
                    current.is_leader() || vote_counter == VoteCounter::Leader;
                self.rounds.fetch_add(1, Ordering::Relaxed);
                self.replica.stage_latencies().read.add(start.elapsed());
                if leader_reached_quorum {
                    self.record_confirmation(sent_at);
                }

                for reader in readers {
                    // The reader's deadline may have passed meanwhile.
                    let _ = reader.send(ConfirmedRound { index, sent_at, leader_reached_quorum });
                }
                return;
            }

            // Let the leader query the voters in the next attempt: it may reach voters that this
            // node can't.
            vote_counter = VoteCounter::Leader;
            readers.retain(|reader| !reader.is_closed());
            if readers.is_empty() || self.replica.health() == NodeHealth::Stopping {
                return;
            }

            // Back off, but retry at once if the leadership changes.
            let may_be_election = start.elapsed() < Duration::from_secs(1);
            let backoff = if may_be_election { ROUND_BACKOFF } else { LONG_ROUND_BACKOFF };
            let _ = tokio::time::timeout(backoff, leadership.changed()).await;
        }
    }

    /// Makes one attempt to obtain a confirmed read index. A leader queries the voters, and a
    /// follower queries the leader.
    async fn try_read_index(
        &self,
        current: &Leadership,
        vote_counter: VoteCounter,
        deadline: Instant,
    ) -> Option<ConfirmedIndex> {
        match &current.role {
            Role::Leader => {
                // A read index needs a timestamp. Give up before querying the voters if this leader
                // doesn't know the cluster's time yet.
                self.replica.leader_timestamp(Instant::now())?;
                self.leader_read_index(&self.confirm_leader(deadline).await?)
            }
            Role::Follower { leader, member } => {
                // This node's own vote counts towards the quorum, and may have changed since the
                // previous attempt. So read the vote again. This node queries the voters itself
                // only if `vote_counter` selects it, and no such query has failed recently.
                let followed_leader = self.replica.followed_leader_state(*leader);
                let may_query_voters = self
                    .vote_count_failed_at
                    .lock()
                    .is_none_or(|at| at.elapsed() > VOTE_COUNT_BACKOFF);
                let leadership_to_confirm =
                    if vote_counter == VoteCounter::Reader && may_query_voters {
                        followed_leader
                    } else {
                        None
                    };
                // Box this large future. Otherwise it would enlarge the enclosing future, which is
                // copied even on a leader, where this branch never runs.
                Box::pin(self.request_read_index(*leader, member, leadership_to_confirm, deadline))
                    .await
            }
            Role::Nobody => None,
        }
    }

    /// Requests a read index from the leader. If `follower_confirms` is set, this node meanwhile
    /// asks a quorum to confirm that the leader described by `follower_confirms` still leads. Both
    /// steps must then succeed.
    async fn request_read_index(
        &self,
        leader: NodeId,
        member: &Member,
        follower_confirms: Option<LeaderState>,
        deadline: Instant,
    ) -> Option<ConfirmedIndex> {
        let id = follower_confirms.as_ref().map(LeaderState::id);
        let index = async {
            let result = self.replica.peers().read_index(leader, member, id, deadline).await;
            result.map_err(|error| tracing::debug!(%error, "no read index"))
        };

        let votes = async {
            let Some(leader_state) = &follower_confirms else { return Ok(()) };
            // Use a short timeout. If this follower can't reach a quorum, enough time must remain
            // for a second attempt, in which the leader queries the voters.
            let deadline =
                deadline.min(Instant::now() + self.replica.config().timers.heartbeat * 2);
            let confirmation_result =
                tokio::time::timeout_at(deadline, self.confirm_by_votes(leader_state)).await;
            if confirmation_result != Ok(VoteCheck::Confirmed) {
                *self.vote_count_failed_at.lock() = Some(Instant::now());
                return Err(());
            }
            Ok(())
        };

        tokio::try_join!(index, votes).ok().map(|(index, ())| index)
    }

    /// Records that a quorum has confirmed the read index that this node requested at the time
    /// `sent`.
    fn record_confirmation(&self, sent: Instant) {
        let mut confirmed_at = self.confirmed_at.lock();
        *confirmed_at = (*confirmed_at).max(Some(sent));
    }

    /// Returns the number of successful read-index rounds since this node started.
    pub(crate) fn round_count(&self) -> u64 {
        self.rounds.load(Ordering::Relaxed)
    }
}
