//! The test fixture: a cluster with one tenant, and helpers that call it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::future::join_all;
use jeton_client::admin::SettingsChange;
use jeton_client::{Client, Issued, NewFamily, RotateContext, Tenant};
use jeton_core::level::Level;
use jeton_nodes::cluster::{Cluster, ClusterSpec};
use tokio::time::Instant;

/// The OAuth client that the tests' families belong to.
pub const CLIENT: &str = "web";
/// The tenant of all tests.
pub const TENANT: &str = "acme";
/// The interval between two checks of the cluster's level.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The timeout of one call, long enough to span an election.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for nodes to become ready, allowing for a busy machine.
pub const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the path of the binary under test.
pub fn binary() -> Result<PathBuf> {
    let test = std::env::current_exe().context("can't find the test binary")?;
    // The test binary is in `deps/`, below the folder that contains `jeton`.
    let folder = test.ancestors().nth(2).context("can't find the build folder")?;
    let binary = folder.join("jeton");
    if !binary.exists() {
        bail!("{} does not exist: run `cargo build --workspace` first", binary.display());
    }
    Ok(binary)
}

/// A running test cluster, usually of three nodes, with one tenant that has no rate limit for
/// rotations.
pub struct TestWorld {
    pub cluster: Cluster,
    /// Clients that know all nodes.
    pub clients: Vec<Client>,
}

impl TestWorld {
    pub async fn new(flags: &[&str]) -> Result<Self> {
        let mut spec = ClusterSpec::small(binary()?, 3);
        spec.flags = flags.iter().map(Into::into).collect();
        let world = Self::start(spec).await?;

        // The leader raises the level with a log entry. Wait for that entry now, so that it doesn't
        // disturb tests that count entries.
        wait_for_latest_level(&world.cluster).await?;
        Ok(world)
    }

    /// Starts three nodes that keep their leader on a busy machine. It suits tests that count
    /// commands, or that call a node because of its role.
    pub async fn steady(flags: &[&str]) -> Result<Self> {
        let timers: &[&str] = &["--election-min-ms", "1200", "--election-max-ms", "1500"];
        Self::new(&[timers, flags].concat()).await
    }

    /// Starts three nodes whose clocks the test can skew.
    pub async fn with_adjustable_clocks() -> Result<Self> {
        Self::start(ClusterSpec { adjustable_clocks: true, ..ClusterSpec::small(binary()?, 3) })
            .await
    }

    /// Starts the cluster that `spec` describes, and creates the tenant.
    pub async fn start(spec: ClusterSpec) -> Result<Self> {
        let mut cluster = Cluster::start(spec)?;
        cluster.wait_ready(STARTUP_TIMEOUT).await?;

        let clients = cluster.callers().await?;
        let no_limit = SettingsChange::new().rotations_per_s(0);
        clients[0].admin().create_tenant(TENANT, no_limit, CALL_TIMEOUT).await?;
        Ok(Self { cluster, clients })
    }

    /// Returns a tenant handle that can use any node.
    pub fn tenant(&self) -> Result<Tenant> {
        Ok(self.clients[0].tenant(TENANT)?)
    }

    /// Returns a tenant handle that sends its calls only to `node`.
    pub fn tenant_on(&self, node: usize) -> Result<Tenant> {
        Ok(self.cluster.client(node)?.tenant(TENANT)?)
    }

    /// Creates `count` families for `subject`.
    pub async fn create_families(&self, subject: &str, count: usize) -> Result<Vec<Issued>> {
        let tenant = self.tenant()?;
        let mut created_families = Vec::with_capacity(count);
        while created_families.len() < count {
            let batch_size = (count - created_families.len()).min(2_000);
            let calls = (0..batch_size)
                .map(|_| tenant.create_family(NewFamily::new(subject, CLIENT), CALL_TIMEOUT));
            for issued in join_all(calls).await {
                created_families.push(issued?);
            }
        }
        Ok(created_families)
    }

    /// Returns the number of commands that the leader has applied since it started.
    pub async fn applied_commands(&self, leader: usize) -> Result<u64> {
        let mut previous_count = None;
        loop {
            let count = self.cluster.status(leader).await?.commands_applied;
            // Poll until two consecutive counts are equal. Duplicate commands from retried calls
            // may still be waiting to be applied.
            if previous_count.replace(count) == Some(count) {
                return Ok(count);
            }
        }
    }
}

/// Returns the cluster level that each node reports.
pub async fn levels(cluster: &Cluster) -> Result<Vec<u32>> {
    let mut levels = Vec::new();
    for node in 0..cluster.len() {
        levels.push(cluster.status(node).await?.level);
    }
    Ok(levels)
}

/// Waits until the level of this release is in force on every node.
pub async fn wait_for_latest_level(cluster: &Cluster) -> Result<()> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        // Ignore errors until the deadline, because the status call of a busy node may time out.
        let levels = levels(cluster).await;
        if levels.as_ref().is_ok_and(|levels| levels.iter().all(|level| *level == Level::KNOWN.0)) {
            return Ok(());
        }
        if Instant::now() > deadline {
            bail!("the level has not risen: {levels:?}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the rotation context of [`CLIENT`], which owns all test families.
pub fn rotate_context() -> RotateContext {
    RotateContext::new(CLIENT)
}
