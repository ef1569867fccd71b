//! Measures the nodes' activity and resource usage over an interval.
//!
//! Most values are counters, which are read at the start and the end. Nodes don't count their
//! checkpoints and base files, so this module polls each node's status to detect new files. A
//! *checkpoint* stores a node's recent writes, and a *base file* is a snapshot of its state.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use jeton_client::Client;
use jeton_client::admin::ClusterStatus;
use jeton_nodes::cluster::{Cluster, fetch_status};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::nodes::STEP_TIMEOUT;
use super::probe::StallProbe;

/// Interval for polling a node's status for new checkpoints. Several checkpoints between two polls
/// count as one. Each poll costs the node CPU time, which is part of what is measured.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Access to the nodes under test, which are either local processes or an existing cluster.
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
        self.pinned_clients()
    }

    fn cpu_time(&self) -> Option<Duration> {
        // This calls the inherent method of `Cluster`, as does `dir` below.
        Some(self.cpu_time())
    }

    fn dir(&self) -> Option<&Path> {
        Some(self.dir())
    }
}

/// Measures the nodes' resource usage between `start` and `stop`.
#[derive(Debug)]
pub struct UsageMeter {
    clients: Vec<Client>,
    initial_statuses: Vec<ClusterStatus>,
    file_counts: Arc<Mutex<Vec<FileCounts>>>,
    /// The polling tasks, which are aborted on drop.
    _pollers: JoinSet<()>,
    scheduling_probe: StallProbe,
    disk_probe: Option<StallProbe>,
    initial_cpu_time: Duration,
    started_at: Instant,
}

/// The resources used during a measurement.
#[derive(Debug, Clone, Default)]
pub struct ResourceUsage {
    /// Duration of the measurement.
    pub time: Duration,
    /// CPU time of all nodes.
    pub cpu: Duration,
    /// The longest scheduling stall on the callers' machine.
    pub max_stall: Duration,
    /// The longest fsync stall on the nodes' disk, if the nodes are local.
    pub max_disk_stall: Option<Duration>,
    /// Number of log fsyncs on all nodes.
    pub log_syncs: u64,
    /// Number of entries that one node appended to its log.
    pub entries: u64,
    /// Commands that one node applied.
    pub commands: u64,
    /// The files that each node wrote.
    pub file_counts: Vec<FileCounts>,
}

/// The numbers of checkpoints and base files that a node wrote during a measurement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileCounts {
    /// Number of checkpoints.
    pub checkpoints: u32,
    /// Number of base files.
    pub bases: u32,
}

impl UsageMeter {
    /// Starts the measurement.
    pub async fn start(nodes: &impl Nodes) -> Result<Self> {
        let clients = nodes.clients()?;
        let initial_statuses = fetch_statuses(&clients).await?;

        let file_counts = Arc::new(Mutex::new(vec![FileCounts::default(); clients.len()]));
        let mut pollers = JoinSet::new();
        for (node, client) in clients.iter().cloned().enumerate() {
            pollers.spawn(count_files(
                client,
                initial_statuses[node].clone(),
                node,
                Arc::clone(&file_counts),
            ));
        }

        let scheduling_probe = StallProbe::for_machine()?;
        let disk_probe = nodes.dir().map(StallProbe::for_disk).transpose()?;

        // Read the CPU time last, so that the status requests above are not part of the
        // measurement.
        let initial_cpu_time = match nodes.cpu_time() {
            Some(cpu_time) => cpu_time,
            None => reported_cpu_time(&initial_statuses)?,
        };
        Ok(Self {
            clients,
            initial_statuses,
            file_counts,
            _pollers: pollers,
            scheduling_probe,
            disk_probe,
            initial_cpu_time,
            started_at: Instant::now(),
        })
    }

    /// Ends the measurement. `nodes` must be the nodes that were passed to [`Self::start`].
    pub async fn stop(self, nodes: &impl Nodes) -> Result<ResourceUsage> {
        let elapsed = self.started_at.elapsed();
        // Read local nodes' CPU time first, so that it excludes the status requests below.
        let local_cpu_time = nodes.cpu_time();
        let max_stall = self.scheduling_probe.stop()?;
        let max_disk_stall = self.disk_probe.map(StallProbe::stop).transpose()?;
        let file_counts = self.file_counts.lock().clone();

        let final_statuses = fetch_statuses(&self.clients).await?;
        let final_cpu_time = match local_cpu_time {
            Some(cpu_time) => cpu_time,
            None => reported_cpu_time(&final_statuses)?,
        };

        let mut usage = ResourceUsage {
            time: elapsed,
            cpu: final_cpu_time.saturating_sub(self.initial_cpu_time),
            max_stall,
            max_disk_stall,
            file_counts,
            ..ResourceUsage::default()
        };
        for (node, before) in self.initial_statuses.iter().enumerate() {
            let after = &final_statuses[node];
            usage.log_syncs += after.log_syncs.saturating_sub(before.log_syncs);
            // All nodes replicate the same log, so count entries and commands on only one.
            if node == 0 {
                usage.entries = after.log_entries.saturating_sub(before.log_entries);
                usage.commands = after.commands_applied.saturating_sub(before.commands_applied);
            }
        }
        Ok(usage)
    }
}

async fn fetch_statuses(clients: &[Client]) -> Result<Vec<ClusterStatus>> {
    let mut statuses = Vec::new();
    for client in clients {
        statuses.push(client.admin().status(STEP_TIMEOUT).await?);
    }
    Ok(statuses)
}

/// Sums the CPU time that each node reports for itself.
fn reported_cpu_time(statuses: &[ClusterStatus]) -> Result<Duration> {
    let mut total = Duration::ZERO;
    for ClusterStatus { node_id, members, .. } in statuses {
        let local_member = members.iter().find(|member| member.node_id == *node_id);
        let cpu_ms = local_member.and_then(|member| member.report.cpu_ms);
        let upgrade_hint =
            || format!("node {node_id} doesn't report its CPU time: upgrade it first");
        total += Duration::from_millis(cpu_ms.with_context(upgrade_hint)?);
    }
    Ok(total)
}

/// Counts the files that one node writes, until the task is aborted.
async fn count_files(
    client: Client,
    initial_status: ClusterStatus,
    node: usize,
    counts: Arc<Mutex<Vec<FileCounts>>>,
) {
    let mut previous = initial_status;
    loop {
        sleep(STATUS_POLL_INTERVAL).await;
        // If the node is too busy to respond, retry at the next poll.
        let Ok(status) = fetch_status(&client).await else { continue };

        let count = &mut counts.lock()[node];
        // The status has the log index of the newest file of each kind, so a change means a new
        // file.
        if status.checkpoint_index != previous.checkpoint_index {
            count.checkpoints += 1;
        }
        if status.base_index != previous.base_index {
            count.bases += 1;
        }
        previous = status;
    }
}
