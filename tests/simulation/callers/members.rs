//! Changes the members as an operator would: the spare node joins, and another node leaves.

use std::time::Duration;

use anyhow::{Context as _, Result};
use jeton_harness::uphold;
use tokio::time::sleep;

use super::{Callers, connect};
use crate::control::FaultRequest;
use crate::plan::Feature;
use crate::world::{now, pick};

/// The timeout of one attempt. An attempt may take effect although it fails, so its error is
/// ignored, and the next status decides.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for adding a member, and for removing one.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Adds the spare node, transfers the leadership to it, and removes the first of `suspects` or
/// else any other voter. Does nothing if there is no spare node any more.
pub async fn replace(callers: &Callers, suspects: &[usize]) -> Result<()> {
    if !callers.cluster.has_spare_node || callers.control.replaced_node.get().is_some() {
        return Ok(());
    }

    let leaving_node = suspects.first().copied().unwrap_or_else(|| pick(&callers.voters()));
    let id = add_spare_node(callers).await?;
    let _ = callers.cluster_client.admin().transfer_leader(Some(id), ATTEMPT_TIMEOUT).await;
    remove(callers, leaving_node).await?;
    callers.control.features.set(Feature::MemberChanges, false);
    Ok(())
}

/// Asks a leader to add the spare node while that leader reaches only the spare node. The addition
/// is lost with the leader, and must succeed when it is repeated.
pub async fn repeat_lost_addition(callers: &Callers) -> Result<()> {
    let (leader, _) = callers.leader_status().await?;
    let spare_node = callers.cluster.nodes();
    callers.control.request(FaultRequest::IsolatePair(leader, spare_node)).await;
    let address = callers.cluster.advertised_address(spare_node);
    let _ = callers.client(leader).admin().add_member(&address, true, ATTEMPT_TIMEOUT).await;

    callers.control.request(FaultRequest::Stop(leader)).await;
    callers.control.request(FaultRequest::HealAll).await;
    replace(callers, &[leader]).await
}

/// Makes the spare node a voter, and returns its id.
async fn add_spare_node(callers: &Callers) -> Result<u64> {
    let spare_node = callers.cluster.nodes();
    let address = callers.cluster.advertised_address(spare_node);
    let admin = callers.cluster_client.admin();
    let deadline = now() + CHANGE_TIMEOUT;
    let mut last_error = None;
    let id = loop {
        let (_, status) = callers.leader_status().await?;
        callers.control.features.set(Feature::MemberChanges, true);
        match status.members.iter().find(|member| member.peer_address == address) {
            Some(member) if member.voter => break member.node_id,
            Some(_) => {}
            None => last_error = admin.add_member(&address, true, ATTEMPT_TIMEOUT).await.err(),
        }
        uphold!(CatchUp, now() < deadline, "the spare node is not added: {last_error:?}");
        sleep(POLL_INTERVAL).await;
    };

    let client = connect([spare_node]).await?;
    callers.spare_client.get_or_init(|| client);
    callers.control.add_member_changes(1);
    Ok(id)
}

/// Removes `node`, as soon as no workload sends calls to it.
async fn remove(callers: &Callers, node: usize) -> Result<()> {
    let address = callers.cluster.advertised_address(node);
    callers.control.drain(node).await;
    let deadline = now() + CHANGE_TIMEOUT;
    loop {
        let (leader, status) = callers.leader_status().await.context("can't remove a member")?;
        let member = status.members.iter().find(|member| member.peer_address == address);
        let Some(member) = member else { break };
        let result =
            callers.client(leader).admin().remove_member(member.node_id, ATTEMPT_TIMEOUT).await;
        uphold!(Availability, now() < deadline, "node {node} is not removed: {result:?}");
        sleep(POLL_INTERVAL).await;
    }

    callers.control.replaced_node.set(Some(node));
    callers.control.add_member_changes(1);
    Ok(())
}
