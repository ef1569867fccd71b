//! Checks the recovery from overlapping elections, in which the losing candidate's vote request
//! deposes the winner. A multi-region cluster must then elect a leader again without waiting for an
//! election timeout.
//!
//! Such an overlap occurs by chance only once in thousands of seeds, so the test sends the losing
//! candidate's vote request itself. Such a request also shows whether a vote is durable.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use jeton_client::admin::ClusterStatus;
use jeton_harness::uphold;
use jeton_raft::peer::Peers;
use jeton_raft::peer::handler::NodeIdentity;
use jeton_raft::{Member, Timers};
use jeton_storage::disk::MemDisk;
use openraft::impls::leader_id_adv::LeaderId;
use openraft::network::RPCOption;
use openraft::raft::VoteRequest;
use openraft::{LogId, RaftNetworkFactory as _, RaftNetworkV2 as _, Vote};
use tokio::time::sleep;

use crate::callers::{CALL_TIMEOUT, Callers};
use crate::control::FaultRequest;
use crate::network::SimulatedNetwork;
use crate::node::peer_address;
use crate::world::now;

/// The time that all followers need to receive a heartbeat from their new leader. From then on, the
/// leader lease makes them refuse votes for other candidates.
const LEASE_GRANT_DELAY: Duration = Duration::from_millis(300);
/// The time in which a node reads its log. Until then, its status has no term.
const START_DURATION: Duration = Duration::from_secs(1);

/// Makes a newly elected leader lose its leadership through another candidate's vote request, and
/// checks that the cluster soon has a leader again. The other candidate is the partitioned node
/// `isolated`, which can't win the election.
pub async fn verify(callers: &Callers, isolated: usize) -> Result<()> {
    let rival = status(callers, isolated).await?.node_id;
    // The current leader is called `follower` here, because it is about to transfer its leadership
    // to `winner`.
    let (follower, before) = wait_for_leader_after(callers, isolated, 0).await?;
    let winner = callers.voters().into_iter().find(|node| ![isolated, follower].contains(node));
    let winner = status(callers, winner.context("no third node")?).await?.node_id;

    let admin = callers.client(follower).admin();
    let (transfer_result, reelection_time) =
        tokio::join!(admin.transfer_leader(Some(winner), CALL_TIMEOUT), async {
            let (_, elected) = wait_for_leader_after(callers, isolated, before.term).await?;
            sleep(LEASE_GRANT_DELAY).await;
            vote_for(rival, &elected, follower, &before).await?;
            let started_at = now();
            wait_for_leader_after(callers, isolated, elected.term).await?;
            anyhow::Ok(now() - started_at)
        });

    transfer_result?;
    let elapsed = reelection_time?;
    uphold!(
        Reelection,
        elapsed < Timers::REGIONS.election_min,
        "a deposed winner is replaced after {elapsed:?}"
    );
    Ok(())
}

/// Checks that a follower which has granted a vote still knows that vote's term after a power cut.
pub async fn check_vote_survives(callers: &Callers) -> Result<()> {
    let (leader, followers) = callers.leader_and_followers().await?;
    let [node, rival, ..] = followers[..] else { bail!("two nodes must follow") };
    let rival = status(callers, rival).await?.node_id;
    let leader = status(callers, leader).await?;

    callers.control.request(FaultRequest::Isolate(node)).await;
    vote_for(rival, &leader, node, &status(callers, node).await?).await?;
    callers.control.request(FaultRequest::Stop(node)).await;
    callers.control.request(FaultRequest::Start(node)).await;
    sleep(START_DURATION).await;

    let term = status(callers, node).await?.term;
    uphold!(Votes, term > leader.term, "node {node} is back in term {term}, before its vote");
    Ok(())
}

async fn status(callers: &Callers, node: usize) -> Result<ClusterStatus> {
    Ok(callers.client(node).admin().status(CALL_TIMEOUT).await?)
}

/// Waits until a node other than `isolated_node` leads in a term after `term`. Returns that node
/// and its status.
async fn wait_for_leader_after(
    callers: &Callers,
    isolated_node: usize,
    term: u64,
) -> Result<(usize, ClusterStatus)> {
    let deadline = now() + CALL_TIMEOUT;
    loop {
        for node in callers.voters().into_iter().filter(|node| *node != isolated_node) {
            let status = status(callers, node).await?;
            if status.term > term && status.leader_id == Some(status.node_id) {
                return Ok((node, status));
            }
        }
        ensure!(now() < deadline, "no leader was elected after term {term}");
        sleep(Duration::from_millis(40)).await;
    }
}

/// Sends `node` a vote request in the name of the candidate `rival`, and checks that `node` grants
/// the vote. This imitates overlapping elections, in which the rival's request arrives before
/// `node` has accepted the winner as its leader.
async fn vote_for(
    rival: u64,
    winner: &ClusterStatus,
    node: usize,
    status: &ClusterStatus,
) -> Result<()> {
    let identity = NodeIdentity { cluster: status.cluster.context("no cluster")?, node: rival };
    let mut peers = Peers::new(Arc::new(SimulatedNetwork), identity, Arc::new(MemDisk::new()));
    let member = Member { peer_addr: peer_address(node).to_string(), client_addr: String::new() };

    // Make sure that the node grants the vote. The request claims the longest possible log. It also
    // claims to be part of a leadership transfer, for which a node votes even while the current
    // leader's lease is valid.
    let vote = Vote::<LeaderId<u64, u64>>::new(winner.term + 1, rival);
    let last_log_id = Some(LogId::new(vote.leader_id, u64::MAX));
    let leadership_transfer_from = Some(Vote::new_committed(winner.term, winner.node_id));
    let request = VoteRequest { vote, last_log_id, leadership_transfer_from };

    let mut network = peers.new_heartbeat_client(status.node_id, &member).await;
    match network.vote(request, RPCOption::new(CALL_TIMEOUT)).await {
        Ok(response) => ensure!(response.vote_granted, "node {node} doesn't vote for the rival"),
        // This client lacks the rival's boot ids, so it discards the response. The caller still
        // notices a refused vote, because no new term begins.
        Err(error) => ensure!(error.to_string().contains("old copy"), error),
    }
    Ok(())
}
