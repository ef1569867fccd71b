//! Fast failover: detects a killed leader by its broken connections, without waiting for a timeout.
//!
//! Every follower has an idle stream to its leader. When the stream breaks and the leader's port is
//! closed, the follower ends the leader's lease, and may vote for another node. The voters then
//! campaign one after the other, the best first. Pre-votes protect a healthy leader: they need a
//! majority of voters that detected the failure, or whose leases have expired. Nothing else depends
//! on these leases, since a quorum confirms reads.
//!
//! If no connection breaks (a lost host, a network partition), openraft's election timeouts apply.
//! Across regions they exceed callers' timeouts, so there three missed heartbeats count as a closed
//! port. After a false alarm, openraft doesn't renew that leader's lease. So the follower itself
//! refuses pre-votes for as long as it has contact with the leader.
//!
//! Two elections can overlap. The loser's vote may then be the higher one and depose the winner,
//! whose followers would wait for another three heartbeats. So across regions, a leader that is
//! deposed just after its election releases its followers' leases, and campaigns again.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use jeton_core::planted::Fault;
use jeton_core::reply::Reply;
use openraft::async_runtime::instant::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::health::HealthMonitor;
use crate::peer::handler::{CallError, ForwardAnswers};
use crate::replica::Replica;
use crate::types::errors::ProposeError;
use crate::types::leadership::{Leadership, Role};
use crate::types::node_health::Health;
use crate::types::{Member, NodeId, Vote};

/// Delay before the first voter campaigns, so that the other voters detect the leader's failure,
/// too.
const OTHERS_NOTICE_WITHIN: Duration = Duration::from_millis(5);
/// Delay before a broken stream is reopened. It is short, because the first call after a break may
/// still use the broken connection, and only the next call finds the port closed.
const REOPEN_PAUSE: Duration = Duration::from_millis(20);

/// Notifies when a stream breaks. Nothing is sent on that stream.
struct Lifeline(Mutex<Option<oneshot::Sender<()>>>);

impl ForwardAnswers for Lifeline {
    fn reply(&self, _tag: u64, _result: Result<Reply, ProposeError>) {}

    fn broken(&self, _sent_anything: bool) {
        if let Some(broken) = self.0.lock().take() {
            // The receiver is gone if this node follows another leader by now.
            let _ = broken.send(());
        }
    }
}

/// Watches the leader, and helps to replace it when it is gone.
pub(crate) async fn run(replica: &Replica, monitor: &HealthMonitor) {
    let mut leadership = replica.watch_leadership();
    // The vote and time of this node's election, if it was the most recent leader.
    let mut elected: Option<(Vote, Instant)> = None;
    loop {
        let now = leadership.borrow_and_update().clone();
        let vote = Vote::new_committed(now.term, replica.id());
        elected = match now.role {
            Role::Leader => elected.filter(|it| it.0 == vote).or(Some((vote, Instant::now()))),
            Role::Follower { .. } => None,
            Role::Nobody => elected,
        };
        replica.liveness().set_leader_is_back(false);
        let replacing = async {
            if let Role::Follower { leader, member } = &now.role
                && now.is_voter(replica.id())
            {
                loop {
                    tokio::select! {
                        biased;
                        () = leader_is_gone(replica, monitor, *leader, member) => {}
                        () = leader_is_silent(replica) => {}
                    }
                    tracing::info!(
                        leader,
                        "the leader does not answer: the nodes elect another one"
                    );
                    replica.liveness().set_leader_is_back(false);
                    let began = Instant::now();
                    replace_leader(replica, &now, *leader).await;
                    // Leave elections to openraft's timers until the leader makes contact again.
                    while silence(replica).await.is_none_or(|it| it >= began.elapsed()) {
                        sleep(replica.config().timers.heartbeat).await;
                    }
                    let notices_silence = replica.config().timers.silence_max().is_some();
                    replica.liveness().set_leader_is_back(notices_silence);
                }
            }
            if now.role == Role::Nobody
                && let Some((vote, since)) = elected
                && replica.config().timers.silence_max().is_some_and(|it| since.elapsed() < it)
                && !Fault::IdleWinner.is_planted()
            {
                stand_again(replica, &now, vote).await;
                elected = None;
            }
            std::future::pending::<()>().await;
        };
        // Another node leads, or the same one in another term, or the voters have changed.
        let differs = |new: &Leadership| new.has_other_leader(&now) || new.configs != now.configs;
        let replaced = async { leadership.wait_for(differs).await.map(drop) };
        tokio::select! {
            biased;
            changed = replaced => if changed.is_err() { return },
            () = replacing => {}
        }
    }
}

/// Returns when the leader's port is closed.
async fn leader_is_gone(
    replica: &Replica,
    monitor: &HealthMonitor,
    leader: NodeId,
    member: &Member,
) {
    loop {
        let (broken, breaks) = oneshot::channel();
        let answers = Arc::new(Lifeline(Mutex::new(Some(broken))));
        let _stream = replica.peers().forward(leader, member, answers);
        // A dropped sender also means that the stream broke.
        let _ = breaks.await;
        let asked = replica.peers().report(leader, member, monitor.own_report()).await;
        if matches!(asked, Err(CallError::Closed { .. })) {
            return;
        }
        sleep(REOPEN_PAUSE).await;
    }
}

/// Returns when the failover timeout passes without a heartbeat. Never returns if there is no such
/// timeout.
async fn leader_is_silent(replica: &Replica) {
    while let Some(limit) = replica.config().timers.silence_max()
        && let Some(silence) = silence(replica).await
    {
        if silence >= limit {
            return;
        }
        sleep(limit - silence).await;
    }
    std::future::pending().await
}

/// Returns the time since the leader's last append or heartbeat.
async fn silence(replica: &Replica) -> Option<Duration> {
    let heard = replica.raft().with_raft_state(|state| state.vote_last_modified());
    Some(heard.await.ok()??.elapsed())
}

async fn replace_leader(replica: &Replica, now: &Leadership, gone: NodeId) {
    // This request names the lost leader as its own successor. That transfers nothing, but
    // ends the lease that this node has granted.
    let vote = replica.raft().metrics().borrow_watched().vote;
    let release = TransferLeaderRequest::new(vote, gone, None);
    if replica.raft().handle_transfer_leader(release).await.is_err() {
        return;
    }
    let others = || now.voters().into_iter().filter(|voter| *voter != gone);
    let candidates = replica.candidates().without(gone);
    let order = |voter: NodeId| (candidates.rank(voter), voter);
    let turn = replica.config().timers.round_trip_max();
    let count = |voters: usize| u32::try_from(voters).unwrap_or(u32::MAX);
    let rank = count(others().filter(|voter| order(*voter) < order(replica.id())).count());
    let round = turn.saturating_mul(count(others().count()));
    let until = Instant::now() + replica.config().timers.election_max;
    sleep(OTHERS_NOTICE_WITHIN + turn * rank).await;
    while Instant::now() < until && replica.raft().trigger().elect(true).await.is_ok() {
        sleep(round).await;
    }
}

/// Releases the leases of this node's lost leadership, and campaigns again. Waits for one round
/// trip first, so that a viable rival can win.
async fn stand_again(replica: &Replica, now: &Leadership, lost: Vote) {
    let turn = replica.config().timers.round_trip_max();
    let others = now.members.iter().filter(|(node, _)| *node != replica.id());
    let released = others.map(|(node, member)| replica.peers().release(*node, member, lost, turn));
    join(join_all(released), sleep(turn)).await;
    if replica.health() != Health::Stopping {
        tracing::info!("this node was deposed just after its election: it stands again");
        // This fails only if consensus has stopped.
        let _ = replica.raft().trigger().elect(true).await;
    }
}
