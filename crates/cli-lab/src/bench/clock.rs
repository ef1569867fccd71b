//! Measures the nodes' activity and resource usage over an interval.
//!
//! Most values are counters, which are read at the start and the end. Nodes have no counters for
//! checkpoints and base files, so the status is polled for the newest ones.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use jeton_client::Client;
use jeton_client::admin::ClusterStatus;
use jeton_harness::cluster::{Cluster, status_of};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::nodes::PATIENCE;
use super::probe::Probe;

/// Interval for polling the status for new checkpoints. Shorter than a checkpoint takes to write.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The nodes that are measured.
pub trait Nodes {
    /// Returns one client per node, pinned to that node.
    fn clients(&self) -> Result<Vec<Client>>;

    /// Returns the CPU time of all nodes, or `None` if it must be read from their status.
    fn cpu_time(&self) -> Option<Duration>;

    /// Returns a directory on the nodes' disk, if they run on this machine.
    fn dir(&self) -> Option<&Path> {
        None
    }
}

impl Nodes for Cluster {
    fn clients(&self) -> Result<Vec<Client>> {
        self.pinned()
    }

    fn cpu_time(&self) -> Option<Duration> {
        Some(self.cpu_time())
    }

    fn dir(&self) -> Option<&Path> {
        Some(self.dir())
    }
}

/// Measures the nodes' resource usage between `start` and `stop`.
#[derive(Debug)]
pub struct Clock {
    clients: Vec<Client>,
    before: Vec<ClusterStatus>,
    upkeep: Arc<Mutex<Vec<FileCounts>>>,
    /// The polling tasks, which are aborted on drop.
    _watch: JoinSet<()>,
    probe: Probe,
    disk_probe: Option<Probe>,
    cpu: Duration,
    at: Instant,
}

/// The resources used during a measurement.
#[derive(Debug, Clone, Default)]
pub struct ResourceUsage {
    /// Duration of the measurement.
    pub time: Duration,
    /// CPU time of all nodes.
    pub cpu: Duration,
    /// The longest scheduling stall on the callers' machine.
    pub standstill: Duration,
    /// The longest fsync stall on the nodes' disk, if the nodes are local.
    pub disk_standstill: Option<Duration>,
    /// Number of log fsyncs on all nodes.
    pub log_syncs: u64,
    /// Number of entries that one node appended to its log.
    pub entries: u64,
    /// Commands that one node applied.
    pub commands: u64,
    /// The files that each node wrote.
    pub upkeep: Vec<FileCounts>,
}

/// The files that a node wrote so that it can purge its log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileCounts {
    /// Number of checkpoints.
    pub checkpoints: u32,
    /// Number of base files.
    pub bases: u32,
}

impl Clock {
    /// Starts the measurement.
    pub async fn start(nodes: &impl Nodes) -> Result<Self> {
        let clients = nodes.clients()?;
        let before = statuses(&clients).await?;
        let upkeep = Arc::new(Mutex::new(vec![FileCounts::default(); clients.len()]));
        let mut watch = JoinSet::new();
        for (node, client) in clients.iter().cloned().enumerate() {
            watch.spawn(count_files(client, before[node].clone(), node, Arc::clone(&upkeep)));
        }
        let probe = Probe::of_machine()?;
        let disk_probe = nodes.dir().map(Probe::of_disk).transpose()?;
        // Read last, so that the requests above don't count.
        let cpu = nodes.cpu_time().map_or_else(|| reported_cpu_time(&before), Ok)?;
        Ok(Self {
            clients,
            before,
            upkeep,
            _watch: watch,
            probe,
            disk_probe,
            cpu,
            at: Instant::now(),
        })
    }

    /// Ends the measurement.
    pub async fn stop(self, nodes: &impl Nodes) -> Result<ResourceUsage> {
        let time = self.at.elapsed();
        let cpu = nodes.cpu_time();
        let standstill = self.probe.stop()?;
        let disk_standstill = self.disk_probe.map(Probe::stop).transpose()?;
        let upkeep = self.upkeep.lock().clone();
        let after = statuses(&self.clients).await?;
        let cpu = cpu.map_or_else(|| reported_cpu_time(&after), Ok)?.saturating_sub(self.cpu);
        let pairs = || self.before.iter().zip(&after);
        let grown = |counter: fn(&ClusterStatus) -> u64| {
            pairs().map(move |(before, after)| counter(after).saturating_sub(counter(before)))
        };
        let of_first = |counter| grown(counter).next().unwrap_or_default();
        Ok(ResourceUsage {
            time,
            cpu,
            standstill,
            disk_standstill,
            log_syncs: grown(|status| status.log_syncs).sum(),
            entries: of_first(|status| status.log_entries),
            commands: of_first(|status| status.commands_applied),
            upkeep,
        })
    }
}

async fn statuses(clients: &[Client]) -> Result<Vec<ClusterStatus>> {
    let mut statuses = Vec::new();
    for client in clients {
        statuses.push(client.admin().status(PATIENCE).await?);
    }
    Ok(statuses)
}

/// Sums the CPU time that each node reports for itself.
fn reported_cpu_time(statuses: &[ClusterStatus]) -> Result<Duration> {
    let mut all = Duration::ZERO;
    for ClusterStatus { node_id, members, .. } in statuses {
        let own = members.iter().find(|member| member.node_id == *node_id);
        let cpu_ms = own.and_then(|member| member.report.cpu_ms);
        let older = || format!("node {node_id} doesn't report its CPU time: upgrade it first");
        all += Duration::from_millis(cpu_ms.with_context(older)?);
    }
    Ok(all)
}

/// Counts the files that one node writes, until the task is aborted.
async fn count_files(
    client: Client,
    first: ClusterStatus,
    node: usize,
    counts: Arc<Mutex<Vec<FileCounts>>>,
) {
    let mut last = (first.checkpoint_index, first.base_index);
    loop {
        sleep(LOOK_EVERY).await;
        // If the node is too busy to respond, retry at the next poll.
        let Ok(status) = status_of(&client).await else { continue };
        let now = (status.checkpoint_index, status.base_index);
        let count = &mut counts.lock()[node];
        count.checkpoints += u32::from(now.0 != last.0);
        count.bases += u32::from(now.1 != last.1);
        last = now;
    }
}
