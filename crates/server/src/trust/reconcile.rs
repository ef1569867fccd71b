//! Keeps the trust row in line with Raft's members and with the time, and promotes enrolled nodes.
//!
//! A change of members and a change of the row are separate log entries. The next leader finds
//! what a crash between the two has left, and repairs it.

use std::time::Duration;

use jeton_core::command::ChangeTrust;
use jeton_core::trust::{self, TrustRow};
use jeton_raft::{Node, NodeId};
use jeton_server_base::admission::Permit;
use jeton_server_base::calls::failures::{from_members_error, not_executed_failure};
use jeton_server_base::calls::local_state::{catch_up, read_state};
use jeton_tls::node_key_name;
use jeton_wire::Failure;
use jeton_wire::failure::reason;
use tokio::time::{Instant, sleep};
use tonic::Code;
use tracing::{debug, info};

use super::{ROW_POLL_INTERVAL, read_row, try_change};

/// Timeout for one round of the leader's work. The next round continues it.
const ROUND_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the leader waits for its learners to confirm that they have caught up.
const LEARNERS_TIMEOUT: Duration = Duration::from_secs(1);

/// Reconciles while this node is the leader. Never returns.
pub(super) async fn run(node: Node, own_key: [u8; 32]) {
    loop {
        node.wait_until_leader().await;
        if let Err(failure) = run_round(&node, own_key).await {
            debug!(why = %failure.message, "the members' keys are not reconciled yet");
        }
        sleep(ROW_POLL_INTERVAL).await;
    }
}

/// Repairs the row, and returns it with all acknowledged changes. Works on any member.
pub(super) async fn reconcile(node: &Node, deadline: Instant) -> Result<TrustRow, Failure> {
    catch_up(node, deadline).await?;
    let repairs = find_repairs(node)?;
    for repair in repairs {
        // The applied members are published apart from the rows, so only a difference that outlasts
        // a read barrier is real.
        catch_up(node, deadline).await?;
        if find_repairs(node)?.contains(&repair) {
            try_change(node, &Permit::internal(), repair, deadline).await?;
            catch_up(node, deadline).await?;
        }
    }

    let row = read_row(node)?;
    if row.members.is_empty() {
        let message = "the cluster has not stored its first node's key yet: try again";
        let failure = not_executed_failure(Code::Unavailable, reason::NOT_STARTED, message);
        return Err(failure.retry_after(ROW_POLL_INTERVAL));
    }
    Ok(row)
}

async fn run_round(node: &Node, own_key: [u8; 32]) -> Result<(), Failure> {
    let deadline = Instant::now() + ROUND_TIMEOUT;
    if read_row(node)?.members.is_empty() && node.other_members().is_empty() {
        let found = ChangeTrust::Found { node: node.id(), key: own_key };
        try_change(node, &Permit::internal(), found, deadline).await?;
    }
    if !find_repairs(node)?.is_empty() {
        reconcile(node, deadline).await?;
    }
    promote_learners(node, deadline).await
}

/// Returns the commands that the row needs, as far as this node's state shows.
fn find_repairs(node: &Node) -> Result<Vec<ChangeTrust>, Failure> {
    let (row, now) = read_state(node, |rows, meta| Ok((trust::read(rows)?, meta.clock)))?;
    let mut repairs = Vec::new();

    // Binding comes first, because the other repairs may end the claim.
    if let Some(claim) = row.open_claim()
        && let Some(member) = find_member_with_key(node, &claim.key)
    {
        repairs.push(ChangeTrust::Bind { node: member, key: claim.key });
    }

    // These are the applied members. The status also shows a removal that may never be committed.
    let others = node.other_members();
    let bound = row.members.iter().map(|member| member.node);
    let removed = bound.filter(|member| *member != node.id() && !others.contains(member));
    repairs.extend(removed.map(|node| ChangeTrust::Remove { node }));

    if row.invitations.iter().any(|invitation| invitation.expires_at <= now) {
        repairs.push(ChangeTrust::ExpireInvitations);
    }
    Ok(repairs)
}

/// Returns the member that has presented `key` in a TLS handshake with a leader.
fn find_member_with_key(node: &Node, key: &[u8; 32]) -> Option<NodeId> {
    let name = node_key_name(key);
    let mut members = node.status().members.into_iter();
    members.find(|member| member.name.as_deref() == Some(&name)).map(|member| member.id)
}

/// Makes the enrolled learners voters, unless they were invited as learners. Two voters stop if
/// either fails, so a sole voter waits until two learners have caught up.
async fn promote_learners(node: &Node, deadline: Instant) -> Result<(), Failure> {
    let row = read_row(node)?;
    let status = node.status();
    let should_vote =
        |id: &NodeId| row.members.iter().any(|member| member.node == *id && !member.stays_learner);
    let learners = status.members.iter().filter(|member| !member.voter);
    let mut learners: Vec<_> = learners.map(|member| member.id).filter(should_vote).collect();

    let voters = status.members.iter().filter(|member| member.voter).count();
    if learners.is_empty() || voters + learners.len() < 3 {
        return Ok(());
    }
    let lagging = node.wait_for_all(status.position, Instant::now() + LEARNERS_TIMEOUT).await;
    learners.retain(|learner| lagging.iter().all(|(id, _)| id != learner));
    if voters + learners.len() < 3 {
        return Ok(());
    }

    for learner in learners {
        node.promote(learner, deadline).await.map_err(from_members_error)?;
        info!(node = learner, "an enrolled node is a voter now");
    }
    Ok(())
}
