//! Injects faults, verifies that each took effect, and heals them.
//!
//! To add a fault, add a variant to [`Fault`] and a function here that [`Injector::inject`] calls.
//! The function returns when all nodes are ready again. It must report an effect that it has
//! observed, such as an exited process, lost packets or a full disk, to prove that the fault
//! worked.

mod partial;
mod releases;

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join;
use jeton_client::Client;
use jeton_nodes::cluster::Cluster;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::fault::Fault;
use super::tool::ToolError;
use super::{NodeResources, Plan};
use crate::outage_logins::OutageLogins;
use crate::recorder::Recorder;
use crate::workload::TENANTS;

/// Timeout for the cluster to recover from a fault.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The clock offsets to inject, in milliseconds. A node with more than 2 s of skew stops serving.
const CLOCK_OFFSETS_MS: [i64; 6] = [1_000, -1_500, 60_000, -600_000, 86_400_000, -86_400_000];
/// Time for all threads of a process to stop after SIGSTOP.
const SIGSTOP_DELAY: Duration = Duration::from_millis(50);
/// The grace period for retrying a refresh in the outage test. It must be longer than the few
/// seconds that clients need to reconnect on a busy machine.
const OUTAGE_GRACE: Duration = Duration::from_secs(8);
/// How often the injector checks that writes succeed while it waits out the grace period.
const SERVING_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The number of bits that one injection of `Fault::Bit` flips in a node's files, one bit at a
/// time.
const BIT_FLIP_COUNT: u64 = 10;
/// The number of log lines to report for a node that has exited.
const LOG_TAIL_LINES: usize = 12;

/// Returns whether the packets from the first node to the second node are dropped.
type IsLinkCut = Box<dyn Fn(usize, usize) -> bool>;

/// A fault that took effect.
pub(super) struct InjectedFault {
    /// The number of times that the fault was injected.
    pub times: u64,
    /// The affected nodes.
    pub nodes: Vec<usize>,
    /// A description of what was observed, which shows that the fault worked.
    pub observed_effect: String,
}

impl InjectedFault {
    fn new(nodes: Vec<usize>, effect: impl Into<String>) -> Self {
        Self { times: 1, nodes, observed_effect: effect.into() }
    }
}

/// Injects faults into one cluster.
pub(super) struct Injector<'r> {
    pub plan: &'r Plan,
    /// The nodes that the object workloads must not call.
    pub avoided_nodes: &'r watch::Sender<BTreeSet<usize>>,
    pub resources: &'r NodeResources,
    /// Counts the workload's writes, and measures the longest gap between them after each fault.
    pub recorder: &'r Recorder,
    pub rng: StdRng,
    /// Nodes that run the older release.
    pub outdated_nodes: BTreeSet<usize>,
}

impl Injector<'_> {
    /// Injects a fault and heals it. Returns when all nodes are ready again.
    pub async fn inject(&mut self, fault: Fault, cluster: &mut Cluster) -> Result<InjectedFault> {
        match fault {
            Fault::Kill => self.kill(cluster).await,
            Fault::Pause => self.pause(cluster).await,
            Fault::Outage => self.inject_outage(cluster).await,
            Fault::Clock => self.set_clock(cluster).await,
            Fault::Member => self.replace_member(cluster).await,
            Fault::Bit => self.flip_bit(cluster).await,
            Fault::Upgrade => self.upgrade(cluster).await,
            Fault::Rollback => self.roll_back(cluster).await,
            Fault::Partition => self.cut_links(cluster).await,
            Fault::FullDisk => self.fill_disks(cluster).await,
            Fault::SlowDisk => self.slow_disk(cluster).await,
            Fault::Power => self.cut_power(cluster).await,
            Fault::HungDisk
            | Fault::DiskError
            | Fault::LargePackets
            | Fault::SlowLink
            | Fault::CutLink
            | Fault::PacketLoss
            | Fault::Double
            | Fault::None => self.inject_partial_failure(fault, cluster).await,
        }
    }

    async fn kill(&mut self, cluster: &mut Cluster) -> Result<InjectedFault> {
        let nodes = self.choose_nodes(cluster).await?;
        kill(cluster, &nodes).await?;
        self.sleep_random(100..1_500).await;
        self.restart(cluster, &nodes).await?;
        Ok(InjectedFault::new(nodes, "ended by SIGKILL"))
    }

    async fn pause(&mut self, cluster: &mut Cluster) -> Result<InjectedFault> {
        let nodes = self.choose_nodes(cluster).await?;
        freeze(cluster, &nodes).await?;

        // Verify the pause: the nodes must use no CPU time.
        let cpu_times_before = cluster.cpu_times(&nodes);
        let paused_ms = self.sleep_random(200..3_000).await;
        ensure!(
            cluster.cpu_times(&nodes) == cpu_times_before,
            ToolError::new("a paused node used CPU time")
        );

        self.recorder.start_gap_measurement();
        for node in &nodes {
            cluster.process(*node).thaw()?;
        }
        self.wait_all_ready(cluster).await?;
        Ok(InjectedFault::new(nodes, format!("no CPU time for {paused_ms} ms")))
    }

    /// Kills all nodes, or all but the leader, while apps refresh their logins.
    async fn inject_outage(&mut self, cluster: &mut Cluster) -> Result<InjectedFault> {
        super::wait_for_level(cluster).await?;
        let leader = cluster.leader(RECOVERY_TIMEOUT).await?;
        let leader_survives = self.rng.random_bool(0.5);
        let mut nodes: Vec<_> = (0..cluster.len()).collect();
        if leader_survives {
            nodes.retain(|node| *node != leader);
        }

        // Create the logins with a client that tries the leader first.
        let mut endpoints = cluster.endpoints();
        endpoints.swap(0, leader);
        let client = Client::connect(cluster.config(endpoints)).await?;
        let mut logins = OutageLogins::new(client.tenant(TENANTS[0].name)?, OUTAGE_GRACE).await?;

        kill(cluster, &nodes).await?;
        logins.refresh_during_outage().await?;
        try_join(self.restart(cluster, &nodes), logins.retry()).await?;

        // Wait out the grace period of all used refresh tokens. That period pauses during an
        // outage, and a slow machine may cause another outage. So only count an interval after a
        // write has succeeded.
        for _ in 0..logins.max_grace().as_millis() / SERVING_CHECK_INTERVAL.as_millis() {
            self.wait_for_write().await?;
            sleep(SERVING_CHECK_INTERVAL).await;
        }

        let login_count = logins.check().await?;
        let effect = format!(
            "{login_count} logins outlasted their grace of {OUTAGE_GRACE:?}, and all thieves \
             were caught"
        );
        Ok(InjectedFault::new(nodes, effect))
    }

    /// Skews the clock of one node until the leader detects it, and then corrects the clock.
    async fn set_clock(&mut self, cluster: &mut Cluster) -> Result<InjectedFault> {
        let node = self.choose_node(cluster);
        let offset = CLOCK_OFFSETS_MS[self.rng.random_range(0..CLOCK_OFFSETS_MS.len())];
        cluster.set_clock(node, offset)?;

        // Wait until the leader reports the node's clock skew. The leader's measurement is
        // imprecise, so accept any skew that exceeds half of the injected offset.
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        let observed_skew = loop {
            match cluster.clock_skew_ms(node).await {
                Some(skew) if skew.signum() == offset.signum() && skew.abs() > offset.abs() / 2 => {
                    break skew;
                }
                _ => ensure!(Instant::now() < deadline, "no leader detected the clock skew"),
            }
            sleep(STATUS_POLL_INTERVAL).await;
        };

        self.sleep_random(200..2_000).await;
        cluster.set_clock(node, 0)?;
        self.recorder.start_gap_measurement();
        self.wait_all_ready(cluster).await?;
        Ok(InjectedFault::new(
            vec![node],
            format!("the leader measured a skew of {observed_skew} ms"),
        ))
    }

    /// Kills a node, and replaces it with a new member that starts without data.
    async fn replace_member(&mut self, cluster: &mut Cluster) -> Result<InjectedFault> {
        let node = self.choose_node(cluster);
        let id = fetch_node_id(cluster, node).await?;
        cluster.kill(node).await?;
        self.sleep_random(100..1_000).await;

        self.recorder.start_gap_measurement();
        let new_id = cluster.replace(node, id).await?;
        ensure!(new_id != id, "member {id} was replaced by a member with the same id");
        Ok(InjectedFault::new(vec![node], format!("member {id} is now member {new_id}")))
    }

    /// Corrupts the files of a stopped node by flipping one bit at a time, and checks that `jeton
    /// inspect` detects each flip. Then starts the node with the last bit still flipped. The node
    /// must either repair itself or refuse to start. If it refuses, it is replaced.
    async fn flip_bit(&mut self, cluster: &mut Cluster) -> Result<InjectedFault> {
        let node = self.choose_node(cluster);
        let id = fetch_node_id(cluster, node).await?;
        let data_dir = cluster.data_dir(node);
        cluster.kill(node).await?;

        // Run `jeton inspect` on the undamaged files first. A flipped bit counts as detected if the
        // report then differs from this baseline.
        let baseline = inspect(&self.plan.binary, &data_dir).await?;
        let mut flip_count = 0;
        let mut all_flips_detected = true;
        let flipped_bit = loop {
            let flipped_bit = FileBit::choose(&data_dir, &mut self.rng)?;
            flipped_bit.flip()?;
            flip_count += 1;
            all_flips_detected &= inspect(&self.plan.binary, &data_dir).await? != baseline;
            if flip_count == BIT_FLIP_COUNT || !all_flips_detected {
                break flipped_bit;
            }
            // Restore the bit.
            flipped_bit.flip()?;
        };

        let location = flipped_bit.to_string();
        self.recorder.start_gap_measurement();
        cluster.restart(node)?;
        let start_result = cluster.wait_node_ready(node, Instant::now() + RECOVERY_TIMEOUT).await;
        let outcome = match start_result {
            Ok(()) => "repaired itself",
            Err(_) if !cluster.process(node).is_running() => {
                let log = cluster.process(node).log_tail(LOG_TAIL_LINES);
                ensure!(!log.contains("panicked at"), "{location}: the node crashed:\n{log}");
                cluster.replace(node, id).await?;
                "refused to start, and was replaced"
            }
            Err(error) => return Err(error.context(location)),
        };

        ensure!(
            all_flips_detected,
            "a flipped bit was not reported: {location}; the node {outcome}"
        );
        let effect = format!("{flip_count} bits, all reported; with {location}, it {outcome}");
        Ok(InjectedFault { times: flip_count, ..InjectedFault::new(vec![node], effect) })
    }

    /// Partitions the network in a randomly chosen way for up to four seconds.
    async fn cut_links(&mut self, cluster: &mut Cluster) -> Result<InjectedFault> {
        let network = self.resources.network.as_ref().context("no network to cut")?;
        let node_count = cluster.len();
        let leader = cluster.leader(RECOVERY_TIMEOUT).await?;
        let target = if self.rng.random_bool(0.5) { leader } else { self.choose_node(cluster) };

        let (shape, is_cut) = self.choose_partition(node_count, leader, target);

        let lost_before = network.lost_packet_count()?;
        network.cut(is_cut)?;
        self.sleep_random(500..4_000).await;
        let lost_packets = network.lost_packet_count()? - lost_before;

        // Heal the partition.
        network.cut(|_, _| false)?;
        self.recorder.start_gap_measurement();

        ensure!(lost_packets > 0, ToolError::new("no packet was lost on cut links"));
        self.wait_all_ready(cluster).await?;
        Ok(InjectedFault::new(vec![target], format!("{shape}: {lost_packets} packets lost")))
    }

    /// Chooses a partition around `target`. Returns its description and the links to cut.
    fn choose_partition(
        &mut self,
        node_count: usize,
        leader: usize,
        target: usize,
    ) -> (&'static str, IsLinkCut) {
        let ring_distance = move |from: usize, to: usize| (from + node_count - to) % node_count;
        match self.rng.random_range(0..5) {
            0 => ("alone", Box::new(move |from, to| from == target || to == target)),
            1 => ("receives nothing", Box::new(move |_, to| to == target)),
            2 => ("can't send", Box::new(move |from, _| from == target)),
            3 => {
                // Cut a minority off from the other nodes. The minority consists of `target`
                // and the nodes with the next indexes.
                let is_in_minority = move |node| ring_distance(node, target) < node_count / 2;
                (
                    "in the smaller half",
                    Box::new(move |a, b| is_in_minority(a) != is_in_minority(b)),
                )
            }
            // With five or more nodes, cut links so that the nodes form a ring, in which each
            // node reaches only its two neighbours.
            _ if node_count > 4 => {
                let are_not_neighbours =
                    move |a, b| ring_distance(a, b) > 1 && ring_distance(b, a) > 1;
                ("in a ring", Box::new(are_not_neighbours))
            }
            _ => {
                // Cut a single link. One end must be the leader, because two followers may
                // exchange no packets, and the fault would then have no effect.
                let peer = if target == leader { (target + 1) % node_count } else { leader };
                let is_pair = move |a, b| (a == target && b == peer) || (a == peer && b == target);
                ("without its neighbour", Box::new(is_pair))
            }
        }
    }

    async fn fill_disks(&mut self, cluster: &mut Cluster) -> Result<InjectedFault> {
        let nodes = self.choose_one_or_all(cluster);
        for node in &nodes {
            self.resources.disks[*node].fill()?;
        }
        let full_ms = self.sleep_random(1_000..4_000).await;

        for node in &nodes {
            self.resources.disks[*node].free_space()?;
        }
        self.recorder.start_gap_measurement();
        self.wait_all_ready(cluster).await?;
        Ok(InjectedFault::new(nodes, format!("completely full for {full_ms} ms")))
    }

    async fn slow_disk(&mut self, cluster: &mut Cluster) -> Result<InjectedFault> {
        let node = self.choose_node(cluster);
        self.resources.disks[node].stall().await?;
        self.recorder.start_gap_measurement();
        self.wait_all_ready(cluster).await?;
        Ok(InjectedFault::new(vec![node], "frozen 8 times for 300 ms"))
    }

    async fn cut_power(&mut self, cluster: &mut Cluster) -> Result<InjectedFault> {
        let nodes = self.choose_one_or_all(cluster);

        // Pause the nodes first, so that they can't fsync while the power is being cut.
        for node in &nodes {
            cluster.process(*node).freeze()?;
        }
        for node in &nodes {
            self.resources.disks[*node].cut_power()?;
        }

        kill(cluster, &nodes).await?;
        for node in &nodes {
            self.resources.disks[*node].restore_power()?;
        }
        self.restart(cluster, &nodes).await?;
        Ok(InjectedFault::new(nodes, "unsynced bytes were lost"))
    }

    fn choose_node(&mut self, cluster: &Cluster) -> usize {
        self.rng.random_range(0..cluster.len())
    }

    fn choose_one_or_all(&mut self, cluster: &Cluster) -> Vec<usize> {
        if self.rng.random_bool(0.5) {
            (0..cluster.len()).collect()
        } else {
            vec![self.choose_node(cluster)]
        }
    }

    /// Randomly chooses the leader, any one node, or all nodes.
    async fn choose_nodes(&mut self, cluster: &Cluster) -> Result<Vec<usize>> {
        match self.rng.random_range(0..3) {
            0 => Ok(vec![cluster.leader(RECOVERY_TIMEOUT).await?]),
            _ => Ok(self.choose_one_or_all(cluster)),
        }
    }

    /// Sleeps for a random number of milliseconds in the range, and returns that number.
    async fn sleep_random(&mut self, milliseconds: std::ops::Range<u64>) -> u64 {
        let delay_ms = self.rng.random_range(milliseconds);
        sleep(Duration::from_millis(delay_ms)).await;
        delay_ms
    }

    /// Restarts killed nodes and waits until all nodes are ready.
    async fn restart(&self, cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
        self.recorder.start_gap_measurement();
        for node in nodes {
            cluster.restart(*node)?;
        }
        self.wait_all_ready(cluster).await
    }

    /// Waits until all nodes are ready.
    async fn wait_all_ready(&self, cluster: &mut Cluster) -> Result<()> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        for node in 0..cluster.len() {
            cluster.wait_node_ready(node, deadline).await?;
        }
        Ok(())
    }

    /// Waits until one more rotation has succeeded.
    async fn wait_for_write(&self) -> Result<()> {
        let rotations_before = self.recorder.totals().rotated;
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        while self.recorder.totals().rotated == rotations_before {
            ensure!(Instant::now() < deadline, "no write succeeded for {RECOVERY_TIMEOUT:?}");
            sleep(STATUS_POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Lets the callers run briefly without faults, and fails if a node has exited. Returns the
    /// longest time without a successful write that has followed any fault so far.
    pub async fn run_without_faults(&mut self, cluster: &mut Cluster) -> Result<Duration> {
        self.wait_for_write().await?;
        self.sleep_random(500..1_500).await;

        for node in 0..cluster.len() {
            let name = cluster.name(node).to_owned();
            let process = cluster.process(node);
            if !process.is_running() {
                bail!("{name} exited unexpectedly:\n{}", process.log_tail(LOG_TAIL_LINES));
            }
        }
        Ok(self.recorder.stop_gap_measurement())
    }
}

/// Sends SIGSTOP to nodes, and waits until all their threads have stopped.
async fn freeze(cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
    for node in nodes {
        cluster.process(*node).freeze()?;
    }

    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while nodes.iter().any(|node| cluster.process(*node).is_freezing()) {
        ensure!(Instant::now() < deadline, ToolError::new("SIGSTOP did not stop a node"));
        sleep(STATUS_POLL_INTERVAL).await;
    }
    sleep(SIGSTOP_DELAY).await;
    Ok(())
}

/// Kills nodes with SIGKILL. Fails if a node had already exited, which is a violation.
async fn kill(cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
    let statuses = cluster.kill_together(nodes).await?;
    let crash_status = statuses.iter().find(|status| status.signal().is_none());
    ensure!(crash_status.is_none(), "a node had exited before it was killed: {crash_status:?}");
    Ok(())
}

async fn fetch_node_id(cluster: &Cluster, node: usize) -> Result<u64> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        match cluster.status(node).await {
            Ok(status) => return Ok(status.node_id),
            // A busy node may not respond in time, so retry until the deadline.
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => sleep(STATUS_POLL_INTERVAL).await,
        }
    }
}

/// Runs `jeton inspect` on a data directory, and returns the problems and notes in its report.
async fn inspect(binary: &Path, data_dir: &Path) -> Result<Vec<Value>> {
    let mut command = tokio::process::Command::new(binary);
    let output = command.arg("inspect").arg(data_dir).args(["-o", "json"]).output().await?;

    let Ok(report) = serde_json::from_slice::<Value>(&output.stdout) else {
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(matches!(output.status.code(), Some(0..=3)), "jeton inspect crashed: {stderr}");
        // There is no JSON report if the directory can't be opened, so return the error message.
        return Ok(vec![String::from_utf8_lossy(&output.stderr).into()]);
    };
    Ok(["problems", "notes"].map(|field| report[field].clone()).into())
}

/// A bit in the files of a stopped node.
struct FileBit {
    file: PathBuf,
    offset: u64,
    mask: u8,
}

impl std::fmt::Display for FileBit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = self.file.file_name().unwrap_or_default().to_string_lossy();
        write!(f, "byte {} of {name}", self.offset)
    }
}

impl FileBit {
    /// Chooses a random bit in data that the node reads at its next start. Skips zero bytes, which
    /// may be free space.
    fn choose(data_dir: &Path, rng: &mut StdRng) -> Result<Self> {
        let mut files = Self::files_read_at_start(data_dir)?;

        // Take the first non-zero byte after a random offset in a random file, wrapping around.
        files.shuffle(rng);
        for file in files {
            let mut bytes = Vec::new();
            OpenOptions::new().read(true).open(&file)?.read_to_end(&mut bytes)?;
            let start = rng.random_range(0..=bytes.len());
            let mut offsets = (start..bytes.len()).chain(0..start);
            if let Some(offset) = offsets.find(|offset| bytes[*offset] != 0) {
                return Ok(Self { file, offset: offset as u64, mask: 1 << rng.random_range(0..8) });
            }
        }
        bail!("{} has no data", data_dir.display())
    }

    /// Lists the files that a node reads when it starts. A *base file* is a full copy of the state,
    /// so the newest one supersedes all older state files.
    fn files_read_at_start(data_dir: &Path) -> Result<Vec<PathBuf>> {
        let list_files = |part: &str| -> Result<Vec<PathBuf>> {
            let entries =
                std::fs::read_dir(data_dir.join(part)).context("can't list a directory")?;
            let paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
            Ok(paths.into_iter().filter(|path| path.extension() != Some("tmp".as_ref())).collect())
        };

        // State files are named `base-INDEX` or `redo-INDEX`. The index has a fixed number of
        // digits, so it can be compared as a string.
        let file_name = |path: &PathBuf| Some(path.file_name()?.to_str()?.to_owned());
        let index = |path: &PathBuf| Some(file_name(path)?.split_once('-')?.1.to_owned());
        let state_files = list_files("state")?;
        let is_base =
            |path: &&PathBuf| file_name(path).is_some_and(|name| name.starts_with("base-"));
        let newest_base = state_files.iter().filter(is_base).max().cloned();
        let base_index = newest_base.as_ref().and_then(index);

        let mut files = vec![data_dir.join("STAMP")];
        files.extend(list_files("log")?);
        files.extend(state_files.into_iter().filter(|path| {
            Some(path) == newest_base.as_ref()
                || index(path).is_none_or(|index| Some(index) > base_index)
        }));
        // Skip sled's directory, which a node discards without reading after it was killed.
        files.retain(|path| !path.is_dir());

        Ok(files)
    }

    /// Flips the bit. A second call restores it.
    fn flip(&self) -> Result<()> {
        let file = OpenOptions::new().read(true).write(true).open(&self.file)?;
        let mut byte = [0];
        file.read_exact_at(&mut byte, self.offset)?;
        Ok(file.write_all_at(&[byte[0] ^ self.mask], self.offset)?)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn bit_flip_hits_only_data_that_the_node_reads_and_a_second_flip_undoes_it() {
        let dir = tempfile::tempdir().unwrap();
        for part in ["log", "state"] {
            std::fs::create_dir(dir.path().join(part)).unwrap();
        }

        let write = |name: &str, bytes: &[u8]| {
            let path = dir.path().join(name);
            let file = OpenOptions::new().create(true).truncate(true).write(true).open(path);
            file.unwrap().write_all(bytes).unwrap();
        };
        let log = [0, 0, 5, 0, 7, 0];
        let read = || {
            let mut bytes = Vec::new();
            let file = OpenOptions::new().read(true).open(dir.path().join("log/1"));
            file.unwrap().read_to_end(&mut bytes).unwrap();
            bytes
        };

        // Only `log/1` contains bytes that `FileBit::choose` may pick. Each other file is empty,
        // filled with zeros, made obsolete by a base file, or temporary.
        write("STAMP", &[]);
        write("state/base-2", &[0; 9]);
        write("state/redo-2", &[1; 9]);
        write("state/base-3.tmp", &[1; 9]);
        write("log/1", &log);

        for seed in 0..20 {
            let bit = FileBit::choose(dir.path(), &mut StdRng::seed_from_u64(seed)).unwrap();
            assert!(bit.file.ends_with("log/1") && [2, 4].contains(&bit.offset), "{bit}");

            bit.flip().unwrap();
            let offset = bit.offset as usize;
            assert_eq!((read()[offset] ^ log[offset]).count_ones(), 1);
            bit.flip().unwrap();
            assert_eq!(read(), log);
        }
    }
}
