//! Injects faults, verifies that each took effect, and heals them.
//!
//! To add a fault, add a variant to [`Fault`] and a function here that [`Injector::inject`] calls.
//! The function returns when all nodes are ready again. Its proof must be an observed effect, such
//! as an exited process, lost packets or a full disk.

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
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::Machines;
use super::fault::Fault;
use super::tool::ToolFailed;
use crate::cluster::Cluster;
use crate::outage_logins::OutageLogins;
use crate::recorder::Recorder;
use crate::workload::TENANTS;

/// Timeout for the cluster to recover from a fault.
pub(super) const HEALED_WITHIN: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(25);
/// The clock offsets to inject, in milliseconds. A node with more than 2 s of skew stops serving.
const CLOCK_OFFSETS_MS: [i64; 6] = [1_000, -1_500, 60_000, -600_000, 86_400_000, -86_400_000];
/// Time for all threads of a process to stop after SIGSTOP.
const STOPPED_AFTER: Duration = Duration::from_millis(50);
/// The grace of the logins in an outage. On a busy machine, apps need seconds to reconnect.
const OUTAGE_GRACE: Duration = Duration::from_secs(8);
/// The unit in which the time with successful writes is counted.
const SERVING_STEP: Duration = Duration::from_millis(500);
/// The number of bits that one fault flips in sequence.
const BITS: u64 = 10;
/// The number of log lines to report for a node that has exited.
const LOG_LINES: usize = 12;

/// A fault that took effect.
pub(super) struct Done {
    /// The number of injections.
    pub times: u64,
    /// The affected nodes.
    pub nodes: Vec<usize>,
    /// A description of the observed effect.
    pub proof: String,
}

impl Done {
    fn on(nodes: Vec<usize>, proof: impl Into<String>) -> Self {
        Self { times: 1, nodes, proof: proof.into() }
    }
}

/// Injects faults into one cluster.
pub(super) struct Injector<'r> {
    pub binary: &'r Path,
    pub machines: &'r Machines,
    pub recorder: &'r Recorder,
    pub rng: StdRng,
    /// Nodes that still run the older release.
    pub old: BTreeSet<usize>,
}

impl Injector<'_> {
    /// Injects a fault and heals it. Returns when all nodes are ready again.
    pub async fn inject(&mut self, fault: Fault, cluster: &mut Cluster) -> Result<Done> {
        match fault {
            Fault::Kill => self.kill(cluster).await,
            Fault::Pause => self.pause(cluster).await,
            Fault::Outage => self.outage(cluster).await,
            Fault::Clock => self.set_clock(cluster).await,
            Fault::Member => self.replace_member(cluster).await,
            Fault::Bit => self.flip_bit(cluster).await,
            Fault::Upgrade => self.upgrade(cluster).await,
            Fault::Partition => self.cut_links(cluster).await,
            Fault::FullDisk => self.fill_disks(cluster).await,
            Fault::SlowDisk => self.slow_disk(cluster).await,
            Fault::Power => self.cut_power(cluster).await,
        }
    }

    async fn kill(&mut self, cluster: &mut Cluster) -> Result<Done> {
        let nodes = self.some(cluster).await?;
        kill(cluster, &nodes).await?;
        self.hold(100..1_500).await;
        self.start(cluster, &nodes).await?;
        Ok(Done::on(nodes, "ended by SIGKILL"))
    }

    async fn pause(&mut self, cluster: &mut Cluster) -> Result<Done> {
        let nodes = self.some(cluster).await?;
        for node in &nodes {
            cluster.process(*node).freeze()?;
        }
        let deadline = Instant::now() + HEALED_WITHIN;
        while nodes.iter().any(|node| cluster.process(*node).is_freezing()) {
            ensure!(Instant::now() < deadline, ToolFailed::new("a process does not stop"));
            sleep(POLL).await;
        }
        sleep(STOPPED_AFTER).await;
        let before = cluster.cpu_times(&nodes);
        let still = self.hold(200..3_000).await;
        ensure!(cluster.cpu_times(&nodes) == before, ToolFailed::new("a stopped process worked"));
        self.recorder.gap_start();
        for node in &nodes {
            cluster.process(*node).thaw()?;
        }
        self.serve(cluster).await?;
        Ok(Done::on(nodes, format!("no CPU time for {still} ms")))
    }

    /// Kills all nodes, or all but the leader, while apps refresh their logins.
    async fn outage(&mut self, cluster: &mut Cluster) -> Result<Done> {
        super::wait_for_level(cluster).await?;
        let leader = cluster.leader(HEALED_WITHIN).await?;
        let survivor = self.rng.random_bool(0.5).then_some(leader);
        let nodes: Vec<_> = (0..cluster.len()).filter(|node| Some(*node) != survivor).collect();
        let mut endpoints = cluster.endpoints();
        endpoints.swap(0, leader);
        let client = Client::connect(cluster.config(endpoints)).await?;
        let mut logins = OutageLogins::new(client.tenant(TENANTS[0].name)?, OUTAGE_GRACE).await?;
        kill(cluster, &nodes).await?;
        logins.fail().await?;
        try_join(self.start(cluster, &nodes), logins.retry()).await?;
        // A slow machine may cause another outage, so only time with writes counts.
        for _ in 0..logins.graces_end().as_millis() / SERVING_STEP.as_millis() {
            self.wait_for_write().await?;
            sleep(SERVING_STEP).await;
        }
        let honest = logins.check().await?;
        let proof = format!(
            "{honest} logins outlasted their grace of {OUTAGE_GRACE:?}, and all thieves were caught"
        );
        Ok(Done::on(nodes, proof))
    }

    async fn set_clock(&mut self, cluster: &mut Cluster) -> Result<Done> {
        let node = self.one(cluster);
        let offset = CLOCK_OFFSETS_MS[self.rng.random_range(0..CLOCK_OFFSETS_MS.len())];
        cluster.set_clock(node, offset)?;
        let deadline = Instant::now() + HEALED_WITHIN;
        let seen = loop {
            match cluster.clock_skew_ms(node).await {
                Some(skew) if skew.signum() == offset.signum() && skew.abs() > offset.abs() / 2 => {
                    break skew;
                }
                _ => ensure!(Instant::now() < deadline, "no leader noticed a wrong clock"),
            }
            sleep(POLL).await;
        };
        self.hold(200..2_000).await;
        cluster.set_clock(node, 0)?;
        self.recorder.gap_start();
        self.serve(cluster).await?;
        Ok(Done::on(vec![node], format!("the leader saw it {seen} ms wrong")))
    }

    async fn replace_member(&mut self, cluster: &mut Cluster) -> Result<Done> {
        let node = self.one(cluster);
        let id = id_of(cluster, node).await?;
        cluster.kill(node).await?;
        self.hold(100..1_000).await;
        self.recorder.gap_start();
        let new = cluster.replace(node, id).await?;
        ensure!(new != id, "member {id} came back under its old number");
        Ok(Done::on(vec![node], format!("member {id} is now member {new}")))
    }

    /// Flips one bit at a time, and checks that `jeton inspect` reports each. Then starts the node
    /// with the last bit flipped. The node must repair itself or refuse to start, in which case it
    /// is replaced.
    async fn flip_bit(&mut self, cluster: &mut Cluster) -> Result<Done> {
        let node = self.one(cluster);
        let id = id_of(cluster, node).await?;
        let data = cluster.data_dir(node);
        cluster.kill(node).await?;
        let whole = inspect(self.binary, &data).await?;
        let mut bits = 0;
        let mut is_reported = true;
        let flipped = loop {
            let flipped = Bit::choose(&data, &mut self.rng)?;
            flipped.flip()?;
            bits += 1;
            is_reported &= inspect(self.binary, &data).await? != whole;
            if bits == BITS || !is_reported {
                break flipped;
            }
            // Restore the bit.
            flipped.flip()?;
        };
        let place = flipped.to_string();
        self.recorder.gap_start();
        cluster.restart(node)?;
        let started = cluster.wait_node_ready(node, Instant::now() + HEALED_WITHIN).await;
        let outcome = match started {
            Ok(()) => "repaired itself",
            Err(_) if !cluster.process(node).is_running() => {
                let log = cluster.process(node).log_tail(LOG_LINES);
                ensure!(!log.contains("panicked at"), "{place}: the node crashed:\n{log}");
                cluster.replace(node, id).await?;
                "refused to start, and was replaced"
            }
            Err(error) => return Err(error.context(place)),
        };
        ensure!(is_reported, "a flipped bit was not reported: {place}; the node {outcome}");
        let proof = format!("{bits} bits, all reported; with {place}, it {outcome}");
        Ok(Done { times: bits, ..Done::on(vec![node], proof) })
    }

    async fn upgrade(&mut self, cluster: &mut Cluster) -> Result<Done> {
        let node = self.old.pop_first().context("all nodes are upgraded")?;
        cluster.stop(node, HEALED_WITHIN).await?;
        self.recorder.gap_start();
        cluster.upgrade(node, self.binary)?;
        cluster.wait_node_ready(node, Instant::now() + HEALED_WITHIN).await?;
        let program = cluster.process(node).program()?;
        ensure!(program == self.binary, "the node still runs {}", program.display());
        Ok(Done::on(vec![node], format!("runs {}", program.display())))
    }

    async fn cut_links(&mut self, cluster: &mut Cluster) -> Result<Done> {
        let network = self.machines.network.as_ref().context("no network to cut")?;
        let count = cluster.len();
        let leader = cluster.leader(HEALED_WITHIN).await?;
        let one = if self.rng.random_bool(0.5) { leader } else { self.one(cluster) };
        let apart = move |from: usize, to: usize| (from + count - to) % count;
        let (shape, is_cut): (_, Box<dyn Fn(usize, usize) -> bool>) =
            match self.rng.random_range(0..5) {
                0 => ("alone", Box::new(move |from, to| from == one || to == one)),
                1 => ("receives nothing", Box::new(move |_, to| to == one)),
                2 => ("can't send", Box::new(move |from, _| from == one)),
                3 => {
                    // The node and those after it, which are a minority.
                    let is_few = move |node| apart(node, one) < count / 2;
                    ("in the smaller half", Box::new(move |a, b| is_few(a) != is_few(b)))
                }
                // With five nodes, each reaches two others, and not the same ones.
                _ if count > 4 => {
                    let is_far = move |a, b| apart(a, b) > 1 && apart(b, a) > 1;
                    ("in a ring", Box::new(is_far))
                }
                _ => {
                    // Include the leader, because two followers may exchange no packets.
                    let next = if one == leader { (one + 1) % count } else { leader };
                    let is_pair = move |a, b| (a == one && b == next) || (a == next && b == one);
                    ("without its neighbour", Box::new(is_pair))
                }
            };
        let before = network.lost()?;
        network.cut(is_cut)?;
        self.hold(500..4_000).await;
        let lost = network.lost()? - before;
        network.cut(|_, _| false)?;
        self.recorder.gap_start();
        ensure!(lost > 0, ToolFailed::new("no packet was lost on cut links"));
        self.serve(cluster).await?;
        Ok(Done::on(vec![one], format!("{shape}: {lost} packets lost")))
    }

    async fn fill_disks(&mut self, cluster: &mut Cluster) -> Result<Done> {
        let nodes = self.one_or_all(cluster);
        for node in &nodes {
            self.machines.disks[*node].fill()?;
        }
        let full = self.hold(1_000..4_000).await;
        for node in &nodes {
            self.machines.disks[*node].make_room()?;
        }
        self.recorder.gap_start();
        self.serve(cluster).await?;
        Ok(Done::on(nodes, format!("filled to the last block, and left so for {full} ms")))
    }

    async fn slow_disk(&mut self, cluster: &mut Cluster) -> Result<Done> {
        let node = self.one(cluster);
        self.machines.disks[node].stand_still().await?;
        self.recorder.gap_start();
        self.serve(cluster).await?;
        Ok(Done::on(vec![node], "frozen 8 times for 300 ms"))
    }

    async fn cut_power(&mut self, cluster: &mut Cluster) -> Result<Done> {
        let nodes = self.one_or_all(cluster);
        for node in &nodes {
            cluster.process(*node).freeze()?;
        }
        for node in &nodes {
            self.machines.disks[*node].cut_power()?;
        }
        kill(cluster, &nodes).await?;
        for node in &nodes {
            self.machines.disks[*node].restore_power()?;
        }
        self.start(cluster, &nodes).await?;
        Ok(Done::on(nodes, "unsynced bytes were lost"))
    }

    fn one(&mut self, cluster: &Cluster) -> usize {
        self.rng.random_range(0..cluster.len())
    }

    fn one_or_all(&mut self, cluster: &Cluster) -> Vec<usize> {
        if self.rng.random_bool(0.5) {
            (0..cluster.len()).collect()
        } else {
            vec![self.one(cluster)]
        }
    }

    /// Randomly chooses the leader, any one node, or all nodes.
    async fn some(&mut self, cluster: &Cluster) -> Result<Vec<usize>> {
        match self.rng.random_range(0..3) {
            0 => Ok(vec![cluster.leader(HEALED_WITHIN).await?]),
            _ => Ok(self.one_or_all(cluster)),
        }
    }

    /// Sleeps for a random number of milliseconds in the range, and returns that number.
    async fn hold(&mut self, milliseconds: std::ops::Range<u64>) -> u64 {
        let time = self.rng.random_range(milliseconds);
        sleep(Duration::from_millis(time)).await;
        time
    }

    /// Restarts killed nodes and waits until all nodes are ready.
    async fn start(&self, cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
        self.recorder.gap_start();
        for node in nodes {
            cluster.restart(*node)?;
        }
        self.serve(cluster).await
    }

    /// Waits until all nodes are ready.
    async fn serve(&self, cluster: &mut Cluster) -> Result<()> {
        let deadline = Instant::now() + HEALED_WITHIN;
        for node in 0..cluster.len() {
            cluster.wait_node_ready(node, deadline).await?;
        }
        Ok(())
    }

    /// Waits until one more rotation has succeeded.
    async fn wait_for_write(&self) -> Result<()> {
        let before = self.recorder.totals().rotated;
        let deadline = Instant::now() + HEALED_WITHIN;
        while self.recorder.totals().rotated == before {
            ensure!(Instant::now() < deadline, "no write succeeded for {HEALED_WITHIN:?}");
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Lets the callers run briefly without faults. Returns the longest gap between writes since
    /// the last fault ended, or an earlier gap if that was longer.
    pub async fn rest(&mut self, cluster: &mut Cluster) -> Result<Duration> {
        self.wait_for_write().await?;
        self.hold(500..1_500).await;
        for node in 0..cluster.len() {
            let name = cluster.name(node).to_owned();
            let process = cluster.process(node);
            if !process.is_running() {
                bail!("{name} ended by itself:\n{}", process.log_tail(LOG_LINES));
            }
        }
        Ok(self.recorder.gap_end())
    }
}

/// Kills nodes with SIGKILL. Fails if a node had already exited, which is a violation.
async fn kill(cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
    let ended = cluster.kill_together(nodes).await?;
    let crashed = ended.iter().find(|status| status.signal().is_none());
    ensure!(crashed.is_none(), "a node had ended by itself: {crashed:?}");
    Ok(())
}

async fn id_of(cluster: &Cluster, node: usize) -> Result<u64> {
    let deadline = Instant::now() + HEALED_WITHIN;
    loop {
        match cluster.status(node).await {
            Ok(status) => return Ok(status.node_id),
            // A busy node may not respond in time.
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => sleep(POLL).await,
        }
    }
}

/// Runs `jeton inspect` and returns the problems that the node would find at its next start.
async fn inspect(binary: &Path, data: &Path) -> Result<Vec<Value>> {
    let mut command = tokio::process::Command::new(binary);
    let output = command.arg("inspect").arg(data).args(["-o", "json"]).output().await?;
    let Ok(answer) = serde_json::from_slice::<Value>(&output.stdout) else {
        let words = String::from_utf8_lossy(&output.stderr);
        ensure!(matches!(output.status.code(), Some(0..=3)), "jeton inspect crashed: {words}");
        // The data directory can't be opened at all.
        return Ok(vec![String::from_utf8_lossy(&output.stderr).into()]);
    };
    Ok(["problems", "notes"].map(|words| answer[words].clone()).into())
}

/// A bit in the files of a stopped node.
struct Bit {
    file: PathBuf,
    place: u64,
    mask: u8,
}

impl std::fmt::Display for Bit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = self.file.file_name().unwrap_or_default().to_string_lossy();
        write!(f, "byte {} of {name}", self.place)
    }
}

impl Bit {
    /// Chooses a random bit. Skips data that the next start may not read: zero bytes, which may be
    /// free space, temporary files, and state files that the newest base file supersedes.
    fn choose(data: &Path, rng: &mut StdRng) -> Result<Self> {
        let list = |part: &str| -> Result<Vec<PathBuf>> {
            let entries = std::fs::read_dir(data.join(part)).context("can't list a directory")?;
            let paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
            Ok(paths.into_iter().filter(|path| path.extension() != Some("tmp".as_ref())).collect())
        };
        // The names are `base-INDEX` or `redo-INDEX`, with a fixed number of digits.
        let name = |path: &PathBuf| Some(path.file_name()?.to_str()?.to_owned());
        let index = |path: &PathBuf| Some(name(path)?.split_once('-')?.1.to_owned());
        let state = list("state")?;
        let is_base = |path: &&PathBuf| name(path).is_some_and(|name| name.starts_with("base-"));
        let newest = state.iter().filter(is_base).max().cloned();
        let base = newest.as_ref().and_then(index);
        let mut files = vec![data.join("STAMP")];
        files.extend(list("log")?);
        files.extend(state.into_iter().filter(|path| {
            Some(path) == newest.as_ref() || index(path).is_none_or(|index| Some(index) > base)
        }));
        // After a kill, a node discards the directory of sled without reading it.
        files.retain(|path| !path.is_dir());
        files.shuffle(rng);
        for file in files {
            let mut bytes = Vec::new();
            OpenOptions::new().read(true).open(&file)?.read_to_end(&mut bytes)?;
            let start = rng.random_range(0..=bytes.len());
            let mut places = (start..bytes.len()).chain(0..start);
            if let Some(place) = places.find(|place| bytes[*place] != 0) {
                return Ok(Self { file, place: place as u64, mask: 1 << rng.random_range(0..8) });
            }
        }
        bail!("{} has no data", data.display())
    }

    /// Flips the bit. A second call restores it.
    fn flip(&self) -> Result<()> {
        let file = OpenOptions::new().read(true).write(true).open(&self.file)?;
        let mut byte = [0];
        file.read_exact_at(&mut byte, self.place)?;
        Ok(file.write_all_at(&[byte[0] ^ self.mask], self.place)?)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use rand::SeedableRng as _;

    use super::*;

    #[test]
    fn bits_are_chosen_where_there_is_data_and_flip_back() {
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
        write("STAMP", &[]);
        write("state/base-2", &[0; 9]);
        write("state/redo-2", &[1; 9]);
        write("state/base-3.tmp", &[1; 9]);
        write("log/1", &log);
        for seed in 0..20 {
            let bit = Bit::choose(dir.path(), &mut StdRng::seed_from_u64(seed)).unwrap();
            assert!(bit.file.ends_with("log/1") && [2, 4].contains(&bit.place), "{bit}");
            bit.flip().unwrap();
            let place = bit.place as usize;
            assert_eq!((read()[place] ^ log[place]).count_ones(), 1);
            bit.flip().unwrap();
            assert_eq!(read(), log);
        }
    }
}
