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
use crate::peer::handler::{CallError, ForwardSink};
use crate::replica::Replica;
use crate::types::errors::ProposeError;
use crate::types::leadership::{Leadership, Role};
use crate::types::node_health::Health;
use crate::types::{Member, NodeId, Vote};

/// Delay before the first voter campaigns, so that the other voters detect the leader's failure,
/// too.
const FIRST_CAMPAIGN_DELAY: Duration = Duration::from_millis(5);
/// Delay before a broken stream is reopened. It is short, because the first call after a break may
/// still use the broken connection, and only the next call finds the port closed.
const STREAM_REOPEN_DELAY: Duration = Duration::from_millis(20);

/// Notifies when a stream breaks. Nothing is sent on that stream.
struct DisconnectNotifier(Mutex<Option<oneshot::Sender<()>>>);

impl ForwardSink for DisconnectNotifier {
    fn reply(&self, _tag: u64, _result: Result<Reply, ProposeError>) {}

    fn on_closed(&self, _sent_anything: bool) {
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
        let current = leadership.borrow_and_update().clone();
        let vote = Vote::new_committed(current.term, replica.id());
        elected = match current.role {
            Role::Leader => {
                elected.filter(|election| election.0 == vote).or(Some((vote, Instant::now())))
            }
            Role::Follower { .. } => None,
            Role::Nobody => elected,
        };
        replica.liveness().set_leader_is_back(false);
        let replacing = async {
            if let Role::Follower { leader, member } = &current.role
                && current.is_voter(replica.id())
            {
                loop {
                    tokio::select! {
                        biased;
                        () = wait_for_closed_port(replica, monitor, *leader, member) => {}
                        () = wait_for_heartbeat_timeout(replica) => {}
                    }
                    tracing::info!(
                        leader,
                        "the leader does not answer: the nodes elect another one"
                    );
                    replica.liveness().set_leader_is_back(false);
                    let started_at = Instant::now();
                    replace_leader(replica, &current, *leader).await;
                    // Leave elections to openraft's timers until the leader makes contact again.
                    while time_since_leader_contact(replica)
                        .await
                        .is_none_or(|elapsed| elapsed >= started_at.elapsed())
                    {
                        sleep(replica.config().timers.heartbeat).await;
                    }
                    let has_failover_timeout = replica.config().timers.failover_timeout().is_some();
                    replica.liveness().set_leader_is_back(has_failover_timeout);
                }
            }
            if current.role == Role::Nobody
                && let Some((vote, since)) = elected
                && replica
                    .config()
                    .timers
                    .failover_timeout()
                    .is_some_and(|timeout| since.elapsed() < timeout)
                && !Fault::IdleWinner.is_planted()
            {
                campaign_again(replica, &current, vote).await;
                elected = None;
            }
            std::future::pending::<()>().await;
        };
        // Another node leads, or the same one in another term, or the voters have changed.
        let differs =
            |new: &Leadership| new.has_leader_changed(&current) || new.configs != current.configs;
        let replaced = async { leadership.wait_for(differs).await.map(drop) };
        tokio::select! {
            biased;
            changed = replaced => if changed.is_err() { return },
            () = replacing => {}
        }
    }
}

/// Returns when the leader's port is closed.
async fn wait_for_closed_port(
    replica: &Replica,
    monitor: &HealthMonitor,
    leader: NodeId,
    member: &Member,
) {
    loop {
        let (broken, broken_rx) = oneshot::channel();
        let notifier = Arc::new(DisconnectNotifier(Mutex::new(Some(broken))));
        let _stream = replica.peers().forward(leader, member, notifier);
        // A dropped sender also means that the stream broke.
        let _ = broken_rx.await;
        let response = replica.peers().report(leader, member, monitor.own_report()).await;
        if matches!(response, Err(CallError::Closed { .. })) {
            return;
        }
        sleep(STREAM_REOPEN_DELAY).await;
    }
}

/// Returns when the failover timeout passes without a heartbeat. Never returns if there is no such
/// timeout.
async fn wait_for_heartbeat_timeout(replica: &Replica) {
    while let Some(limit) = replica.config().timers.failover_timeout()
        && let Some(silence) = time_since_leader_contact(replica).await
    {
        if silence >= limit {
            return;
        }
        sleep(limit - silence).await;
    }
    std::future::pending().await
}

/// Returns the time since the leader's last append or heartbeat.
async fn time_since_leader_contact(replica: &Replica) -> Option<Duration> {
    let last_contact = replica.raft().with_raft_state(|state| state.vote_last_modified());
    Some(last_contact.await.ok()??.elapsed())
}

async fn replace_leader(replica: &Replica, current: &Leadership, lost_leader: NodeId) {
    // This request names the lost leader as its own successor. That transfers nothing, but
    // ends the lease that this node has granted.
    let vote = replica.raft().metrics().borrow_watched().vote;
    let release = TransferLeaderRequest::new(vote, lost_leader, None);
    if replica.raft().handle_transfer_leader(release).await.is_err() {
        return;
    }
    let others = || current.voters().into_iter().filter(|voter| *voter != lost_leader);
    let candidates = replica.candidates().without(lost_leader);
    let order = |voter: NodeId| (candidates.rank(voter), voter);
    let round_trip = replica.config().timers.round_trip_max();
    let count = |voters: usize| u32::try_from(voters).unwrap_or(u32::MAX);
    let rank = count(others().filter(|voter| order(*voter) < order(replica.id())).count());
    let round = round_trip.saturating_mul(count(others().count()));
    let deadline = Instant::now() + replica.config().timers.election_max;
    sleep(FIRST_CAMPAIGN_DELAY + round_trip * rank).await;
    while Instant::now() < deadline && replica.raft().trigger().elect(true).await.is_ok() {
        sleep(round).await;
    }
}

/// Releases the leases of this node's lost leadership, and campaigns again. Waits for one round
/// trip first, so that a viable rival can win.
async fn campaign_again(replica: &Replica, current: &Leadership, lost: Vote) {
    let round_trip = replica.config().timers.round_trip_max();
    let others = current.members.iter().filter(|(node, _)| *node != replica.id());
    let released =
        others.map(|(node, member)| replica.peers().release_lease(*node, member, lost, round_trip));
    join(join_all(released), sleep(round_trip)).await;
    if replica.health() != Health::Stopping {
        tracing::info!("this node was deposed just after its election: it stands again");
        // This fails only if consensus has stopped.
        let _ = replica.raft().trigger().elect(true).await;
    }
}
