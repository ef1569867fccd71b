//! Measures how long a killed node takes to recover, and how long a new node takes to join.

use std::time::Duration;

use anyhow::{Result, bail};
use jeton_client::Client;
use jeton_nodes::cluster::Cluster;
use tokio::time::{Instant, sleep};

use crate::bench::nodes::STEP_TIMEOUT;
use jeton_cli_base::output::print_stderr;

/// Timeout for a restarted or new node to become ready. If it elapses, the benchmark reports no
/// duration for the restart or join, and continues.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);
/// Delay between attempts to add a node that may not be listening yet.
const JOIN_RETRY_DELAY: Duration = Duration::from_millis(25);

/// The measurements of a new node's join.
#[derive(Debug, Clone, Copy)]
pub struct JoinReport {
    /// Time from the node's start until it had caught up.
    pub duration: Duration,
    /// The node's peak memory; `None` if the system doesn't report it.
    pub peak_bytes: Option<u64>,
}

/// Kills a follower (or the only node) with SIGKILL, and restarts it. Returns the time until it
/// serves again, or `None` after `RECOVERY_TIMEOUT`.
pub async fn restart(cluster: &mut Cluster) -> Result<Option<Duration>> {
    let node = (cluster.leader(STEP_TIMEOUT).await? + 1) % cluster.len();
    let started_at = Instant::now();
    cluster.kill(node).await?;
    cluster.restart(node)?;
    let has_recovered = wait_until_ready(cluster, node, started_at + RECOVERY_TIMEOUT).await?;
    Ok(has_recovered.then(|| started_at.elapsed()))
}

/// Adds an empty node, and measures how long it takes until the node has caught up and serves. In a
/// cluster of three or more nodes, the new node replaces a follower.
pub async fn join(cluster: &mut Cluster) -> Result<Option<JoinReport>> {
    let leader = cluster.leader(STEP_TIMEOUT).await?;
    // This client follows redirects, because the leader may change under load.
    let client = Client::connect(cluster.config(cluster.endpoints())).await?;
    let node = if cluster.len() < 3 {
        cluster.grow()?
    } else {
        let follower = (leader + 1) % cluster.len();
        let raft_node_id = cluster.status(follower).await?.node_id;
        cluster.kill(follower).await?;
        cluster.remove_and_wipe(follower, raft_node_id).await?;
        cluster.restart(follower)?;
        follower
    };

    let started_at = Instant::now();
    let address = cluster.peer_address(node);
    let admin = client.admin();

    let as_voter = false;
    // Retry, because the node may not be listening yet.
    loop {
        match admin.add_member(&address, as_voter, STEP_TIMEOUT).await {
            Ok(_) => break,
            Err(error) if started_at.elapsed() > STEP_TIMEOUT => return Err(error.into()),
            Err(_) => sleep(JOIN_RETRY_DELAY).await,
        }
    }

    let has_joined = wait_until_ready(cluster, node, started_at + RECOVERY_TIMEOUT).await?;
    let peak_bytes = cluster.memory()[node].map(|memory| memory.peak_bytes);
    Ok(has_joined.then(|| JoinReport { duration: started_at.elapsed(), peak_bytes }))
}

/// Waits for the node to be ready. Returns `false` at the deadline, and fails if the node exited.
async fn wait_until_ready(cluster: &mut Cluster, node: usize, deadline: Instant) -> Result<bool> {
    match cluster.wait_node_ready(node, deadline).await {
        Ok(()) => Ok(true),
        Err(error) if cluster.process(node).is_running() => {
            print_stderr(&format!("not ready after {} s: {error:#}", RECOVERY_TIMEOUT.as_secs()));
            Ok(false)
        }
        Err(error) => bail!(error),
    }
}
