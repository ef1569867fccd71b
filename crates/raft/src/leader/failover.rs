//! Fast failover: detects a killed leader by its broken connections, without waiting for a timeout.
//!
//! After each heartbeat, a follower grants its leader a *lease*: a period in which it refuses to
//! vote for another node. Every follower also keeps an idle stream open to its leader. If that
//! stream breaks and the leader's port is closed, the follower releases the lease early. The voters
//! then campaign one after the other, the best candidate first.
//!
//! Pre-votes protect a healthy leader: a candidate needs a majority of voters that have detected
//! the failure too, or whose leases have expired. Releasing a lease can't cause stale reads,
//! because reads are confirmed by a quorum.
//!
//! If no connection breaks, as with a lost host or a network partition, openraft's election
//! timeouts apply. Across regions they are longer than callers' timeouts, so there a follower
//! treats three missed heartbeats like a closed port. If that was a false alarm, openraft doesn't
//! renew the released lease. So the follower itself refuses pre-votes for as long as it has contact
//! with the leader.
//!
//! Two elections can overlap. The losing candidate may then have the higher Raft vote and depose
//! the winner, and the winner's followers would wait another three heartbeats before they campaign.
//! So across regions, a leader that is deposed just after its election releases its followers'
//! leases, and campaigns again.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use jeton_core::planted::PlantedFault;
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
use crate::types::node_health::NodeHealth;
use crate::types::{Member, NodeId, Vote};

/// After the leader has failed, the voter that is best suited to lead waits this long before it
/// starts an election. The other voters need that time to detect the failure, or they would refuse
/// their votes.
const FIRST_CAMPAIGN_DELAY: Duration = Duration::from_millis(5);
/// Delay before a follower reopens the idle stream with which it monitors the leader. The delay is
/// short, because detecting a stopped leader may take two calls: the first may still use the broken
/// connection, and only the second finds the leader's port closed.
const STREAM_REOPEN_DELAY: Duration = Duration::from_millis(20);
/// The argument of openraft's `elect` that starts the election with a pre-vote.
const WITH_PRE_VOTE: bool = true;

/// Signals when the idle stream to the leader closes. The stream carries no commands, so it never
/// has replies.
struct DisconnectNotifier(Mutex<Option<oneshot::Sender<()>>>);

impl ForwardSink for DisconnectNotifier {
    fn reply(&self, _tag: u64, _result: Result<Reply, ProposeError>) {}

    fn on_closed(&self, _sent_anything: bool) {
        if let Some(broken_tx) = self.0.lock().take() {
            // Sending fails only if this node has stopped watching that leader.
            let _ = broken_tx.send(());
        }
    }
}

/// Monitors the leader for as long as the node runs, and starts an election when the leader fails.
pub(crate) async fn run(replica: &Replica, monitor: &HealthMonitor) {
    let mut leadership = replica.watch_leadership();
    // The Raft vote that made this node the leader, and the time of that election. The value is
    // kept after this node loses the leadership, until another leader is known.
    let mut own_election: Option<(Vote, Instant)> = None;
    loop {
        let current_leadership = leadership.borrow_and_update().clone();
        let vote = Vote::new_committed(current_leadership.term, replica.id());
        own_election = match current_leadership.role {
            Role::Leader => match own_election {
                Some((known_vote, _)) if known_vote == vote => own_election,
                _ => Some((vote, Instant::now())),
            },
            Role::Follower { .. } => None,
            Role::Nobody => own_election,
        };
        replica.peer_table().set_leader_is_back(false);

        let failover = async {
            if let Role::Follower { leader, member } = &current_leadership.role
                && current_leadership.is_voter(replica.id())
            {
                monitor_leader(replica, monitor, &current_leadership, *leader, member).await;
            }

            // Check whether this node lost the leadership just after it was elected, probably
            // because another node's election overlapped with its own.
            if current_leadership.role == Role::Nobody
                && let Some((vote, elected_at)) = own_election
                && let Some(timeout) = replica.config().timers.failover_timeout()
                && elected_at.elapsed() < timeout
                && !PlantedFault::IdleWinner.is_planted()
            {
                campaign_again(replica, &current_leadership, vote).await;
                own_election = None;
            }
            // Nothing is left to do until the leadership changes, which cancels this future.
            std::future::pending::<()>().await;
        };

        // Start over when the leader, the term or the set of voters changes.
        let has_changed = |new: &Leadership| {
            new.has_leader_changed(&current_leadership)
                || new.voter_sets != current_leadership.voter_sets
        };
        let leadership_change = async { leadership.wait_for(has_changed).await.map(drop) };
        tokio::select! {
            biased;
            changed = leadership_change => if changed.is_err() { return },
            () = failover => {}
        }
    }
}

/// On a voting follower, campaigns whenever `leader` seems to have failed. Never returns: the
/// caller cancels the future when the leadership changes.
async fn monitor_leader(
    replica: &Replica,
    monitor: &HealthMonitor,
    current: &Leadership,
    leader: NodeId,
    member: &Member,
) {
    loop {
        tokio::select! {
            biased;
            () = wait_for_closed_port(replica, monitor, leader, member) => {}
            () = wait_for_heartbeat_timeout(replica) => {}
        }

        tracing::info!(leader, "the leader does not answer: the nodes elect another one");
        replica.peer_table().set_leader_is_back(false);
        let started_at = Instant::now();
        replace_leader(replica, current, leader).await;

        // No new leader was elected. Leave further elections to openraft's timers, and wait until
        // the old leader makes contact again.
        while time_since_leader_contact(replica)
            .await
            .is_none_or(|elapsed| elapsed >= started_at.elapsed())
        {
            sleep(replica.config().timers.heartbeat).await;
        }

        // The leader is in contact again. With the timers for multiple regions, this node must now
        // refuse other candidates' pre-votes itself, because openraft doesn't renew the leader
        // lease that this node has released.
        let has_failover_timeout = replica.config().timers.failover_timeout().is_some();
        replica.peer_table().set_leader_is_back(has_failover_timeout);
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

        // A broken stream alone doesn't prove that the leader has stopped. Send the leader a
        // request, to find out whether its port is closed.
        let response = replica.peers().send_report(leader, member, monitor.own_report()).await;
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

/// Ends the leader lease that this node has granted to `lost_leader`, so that this node can vote
/// again. Then starts elections repeatedly, for up to `election_max`.
async fn replace_leader(replica: &Replica, current: &Leadership, lost_leader: NodeId) {
    // openraft refuses to vote while the failed leader's lease lasts. To end the lease early, pass
    // openraft a request to transfer the leadership from the failed leader to that same leader. The
    // request has no other effect.
    let vote = replica.raft().metrics().borrow_watched().vote;
    let transfer_request = TransferLeaderRequest::new(vote, lost_leader, None);
    if replica.raft().handle_transfer_leader(transfer_request).await.is_err() {
        return;
    }

    // To avoid split votes, the voters start their elections one round trip apart. The voter that
    // is best suited to lead starts first.
    let remaining_voters = || current.voters().into_iter().filter(|voter| *voter != lost_leader);
    let candidates = replica.candidates().without(lost_leader);
    let sort_key = |voter: NodeId| (candidates.rank(voter), voter);
    let round_trip = replica.config().timers.round_trip_max();
    let to_u32 = |voters: usize| u32::try_from(voters).unwrap_or(u32::MAX);
    let rank = to_u32(
        remaining_voters().filter(|voter| sort_key(*voter) < sort_key(replica.id())).count(),
    );
    let retry_interval = round_trip.saturating_mul(to_u32(remaining_voters().count()));

    let deadline = Instant::now() + replica.config().timers.election_max;
    sleep(FIRST_CAMPAIGN_DELAY + round_trip * rank).await;
    while Instant::now() < deadline && replica.raft().trigger().elect(WITH_PRE_VOTE).await.is_ok() {
        sleep(retry_interval).await;
    }
}

/// Starts a new election after this node has lost the leadership that it had just won. First asks
/// the other members to end their leader leases for this node, so that they can vote again. Waits
/// one round trip before the election, so that another candidate with a majority can win instead.
async fn campaign_again(replica: &Replica, current: &Leadership, deposed_vote: Vote) {
    let round_trip = replica.config().timers.round_trip_max();
    let others = current.members.iter().filter(|(node, _)| *node != replica.id());
    let release_requests = others.map(|(node, member)| {
        replica.peers().release_lease(*node, member, deposed_vote, round_trip)
    });
    let pause = round_trip.max(replica.peers().election_backoff().remaining_pause());
    join(join_all(release_requests), sleep(pause)).await;

    if replica.health() != NodeHealth::Stopping {
        tracing::info!("this node was deposed just after its election: it campaigns again");
        // This fails only if consensus has stopped.
        let _ = replica.raft().trigger().elect(WITH_PRE_VOTE).await;
    }
}
