//! Starts and stops the node processes of a benchmark, and connects clients to them.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use jeton_client::admin::SettingsChange;
use jeton_client::{Client, Config, Tenant};
use jeton_nodes::cluster::{Cluster, ClusterSpec};
use jeton_nodes::distances::RoundTrips;

use jeton_cli_base::input::parse::setting;
use jeton_cli_base::output::print_stderr;

/// Timeout for a single request or wait in a benchmark.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for stopping the nodes, which first write their possibly large state to disk.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(120);
/// The tenant for everything that a benchmark creates.
pub const TENANT: &str = "bench";
/// The OAuth client of the benchmarks' tokens.
pub const CLIENT: &str = "bench";

/// The options for the nodes.
#[derive(Debug, Clone, Args)]
pub struct NodesArgs {
    /// Number of nodes. Each is a process of its own.
    #[arg(long, value_name = "COUNT", default_value_t = 3)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=9))]
    pub nodes: u8,
    /// Keep the nodes' data in this directory, which must be empty, instead of a temporary one.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// The `jeton` program for the nodes, to compare versions. Default: this program.
    #[arg(long, value_name = "FILE")]
    pub server: Option<PathBuf>,
    /// Use TLS, between the nodes and between callers and nodes.
    #[arg(long)]
    pub tls: bool,
    /// A setting for all nodes, by its name in the configuration; may be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = setting)]
    pub settings: Vec<(String, String)>,
}

impl NodesArgs {
    /// Starts the nodes, and waits for a leader.
    pub async fn start(&self) -> Result<Cluster> {
        self.start_with_latency(None).await
    }

    /// Starts the nodes with simulated round-trip times between them, and waits for a leader.
    pub async fn start_with_latency(&self, round_trips: Option<RoundTrips>) -> Result<Cluster> {
        let binary = match &self.server {
            Some(server) => server.clone(),
            None => this_program()?,
        };

        let mut spec = ClusterSpec::new(binary, usize::from(self.nodes));
        spec.dir = self.dir.clone();
        spec.tls = self.tls;
        spec.round_trips = round_trips;
        spec.flags = vec!["--log-filter".into(), "warn".into()];
        for (key, value) in &self.settings {
            spec.flags.push(format!("--{}={value}", key.replace('_', "-")).into());
        }

        let mut cluster = Cluster::start(spec)?;
        print_stderr(&format!("{} nodes start, data in {}", self.nodes, cluster.dir().display()));
        cluster.wait_ready(STEP_TIMEOUT).await?;
        cluster.leader(STEP_TIMEOUT).await?;
        Ok(cluster)
    }

    /// Describes for the report how durable an acknowledged write is. It is not durable at all if
    /// the data directory is on tmpfs, where fsync has no effect.
    pub fn durability(&self, cluster: &Cluster) -> String {
        let nodes = self.nodes;
        let majority = self.nodes / 2 + 1;
        match jeton_nodes::process::is_in_memory(cluster.dir()) {
            Ok(false) => format!("fdatasync on {majority} of {nodes} nodes before each answer"),
            Ok(true) => "none: the data directory is in memory (tmpfs), give --dir".to_owned(),
            Err(error) => format!("unknown: {error:#}"),
        }
    }
}

/// Starts a single node, and creates the tenant.
pub async fn start_single(dir: Option<PathBuf>) -> Result<(Cluster, Client)> {
    let mut spec = ClusterSpec::new(this_program()?, 1);
    spec.dir = dir;
    spec.flags = vec!["--log-filter".into(), "warn".into()];
    let mut cluster = Cluster::start(spec)?;
    cluster.wait_ready(STEP_TIMEOUT).await?;

    let client = Client::connect(Config::new(cluster.endpoints())).await?;
    client.admin().create_tenant(TENANT, Default::default(), STEP_TIMEOUT).await?;
    Ok((cluster, client))
}

fn this_program() -> Result<PathBuf> {
    std::env::current_exe().context("can't find this program")
}

/// Shuts down all nodes gracefully.
pub async fn stop(cluster: &mut Cluster) -> Result<()> {
    cluster.stop_all(SHUTDOWN_TIMEOUT).await
}

/// Creates the benchmark's tenant without a rate limit for rotations. Returns `connections` handles
/// to it, each with its own client. `configure` adjusts each client's configuration.
pub async fn connect_tenants(
    cluster: &Cluster,
    connections: u32,
    configure: impl Fn(Config) -> Config,
) -> Result<Vec<Tenant>> {
    let mut tenants = Vec::new();
    for _ in 0..connections {
        let client = Client::connect(configure(cluster.config(cluster.endpoints()))).await?;
        // Only the first client creates the tenant.
        if tenants.is_empty() {
            let no_rotation_limit = SettingsChange::new().rotations_per_s(0);
            client.admin().create_tenant(TENANT, no_rotation_limit, STEP_TIMEOUT).await?;
        }
        tenants.push(client.tenant(TENANT)?);
    }
    Ok(tenants)
}
