//! Measures how long a killed node takes to recover, and how long a new node takes to join.

use std::time::Duration;

use anyhow::{Result, bail};
use jeton_harness::cluster::Cluster;
use tokio::time::{Instant, sleep};

use crate::bench::nodes::PATIENCE;
use jeton_cli_base::output::say;

/// Timeout for a restart or a join. A step that times out has no result.
const WITHIN: Duration = Duration::from_secs(180);
/// Delay between attempts to add a node that may not be listening yet.
const POLL: Duration = Duration::from_millis(25);

/// The measurements of a new node's join.
#[derive(Debug, Clone, Copy)]
pub struct JoinReport {
    /// Time from the node's start until it had caught up.
    pub took: Duration,
    /// The node's peak memory; `None` if the system doesn't report it.
    pub peak_bytes: Option<u64>,
}

/// Kills a node with SIGKILL, preferably not the leader. Measures how long it takes until the node
/// has caught up and serves again.
pub async fn restart(cluster: &mut Cluster) -> Result<Option<Duration>> {
    let node = (cluster.leader(PATIENCE).await? + 1) % cluster.len();
    let began = Instant::now();
    cluster.kill(node).await?;
    cluster.restart(node)?;
    let back = is_ready(cluster, node, began + WITHIN).await?;
    Ok(back.then(|| began.elapsed()))
}

/// Adds a new, empty node: in place of a follower, if the cluster can lose one. Measures how long
/// it takes until the node has caught up and serves.
pub async fn join(cluster: &mut Cluster) -> Result<Option<JoinReport>> {
    let leader = cluster.leader(PATIENCE).await?;
    let node = if cluster.len() < 3 {
        cluster.grow()?
    } else {
        let lost = (leader + 1) % cluster.len();
        let id = cluster.status(lost).await?.node_id;
        cluster.kill(lost).await?;
        cluster.forget(lost, id).await?;
        cluster.restart(lost)?;
        lost
    };
    let began = Instant::now();
    let address = cluster.peer_address(node);
    let admin = cluster.client(leader)?.admin();
    loop {
        match admin.add_member(&address, false, PATIENCE).await {
            Ok(_) => break,
            Err(error) if began.elapsed() > PATIENCE => return Err(error.into()),
            Err(_) => sleep(POLL).await,
        }
    }
    let joined = is_ready(cluster, node, began + WITHIN).await?;
    let peak_bytes = cluster.memory()[node].map(|memory| memory.peak_bytes);
    Ok(joined.then(|| JoinReport { took: began.elapsed(), peak_bytes }))
}

/// Waits for the node to be ready. Returns `false` at the deadline, and fails if the node exited.
async fn is_ready(cluster: &mut Cluster, node: usize, deadline: Instant) -> Result<bool> {
    match cluster.wait_node_ready(node, deadline).await {
        Ok(()) => Ok(true),
        Err(error) if cluster.process(node).is_running() => {
            say(&format!("no answer within {} s: {error:#}", WITHIN.as_secs()));
            Ok(false)
        }
        Err(error) => bail!(error),
    }
}
