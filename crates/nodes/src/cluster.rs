//! A cluster of real node processes on loopback, with data on disk.
//!
//! ```text
//! dir/                      chosen by the caller, or temporary and removed with the cluster
//! ├── node-1/data/          the node's data
//! ├── node-1/log            the node's output, over all its restarts
//! ├── node-1/clock          offset of the node's clock, if clocks can be changed
//! └── …
//! ```
//!
//! All nodes get identical bootstrap flags and form the cluster by themselves. Their ports stay the
//! same when they restart.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use jeton_client::admin::ClusterStatus;
use jeton_client::{Client, Config, Reach};
use tokio::time::{Instant, sleep};

use crate::distances::{Relays, RoundTrips};
use crate::footprint::{Memory, disk_bytes};
use crate::node::NodePlace;
use crate::pki::Pki;
use crate::ports::free_address;
use crate::process::{Process, ProcessSpec};
use crate::scratch::ScratchDir;

/// Time between checks while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Time limit for a node to join a cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for the status of a running node, which may be busy.
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for the status of a node that may be down.
const PROBE_TIMEOUT: Duration = Duration::from_millis(800);

/// The number of lines from a node's log that error messages include.
const LOG_TAIL_LINES: usize = 20;
/// The file of a node's audit log.
const AUDIT_LOG: &str = "audit.jsonl";

/// Settings of a cluster.
#[derive(Debug, Clone)]
pub struct ClusterSpec {
    /// Path of the `jeton` binary. [`Cluster::upgrade`] restarts a node with a different binary.
    pub binary: PathBuf,
    /// Number of nodes.
    pub nodes: usize,
    /// Directory for data and logs. With `None`, the cluster creates a temporary directory, and
    /// removes it when dropped.
    pub dir: Option<PathBuf>,
    /// Number of nodes that bootstrap the cluster; `None` means all. With 0, the nodes wait for
    /// `cluster init`.
    pub bootstrap_expect: Option<usize>,
    /// Size of a log segment in bytes, or `None` for the default. A node fills each segment with
    /// zeros before using it, so large segments slow down its start.
    pub log_segment_bytes: Option<u64>,
    /// More flags for `jeton server`, the same for all nodes.
    pub flags: Vec<OsString>,
    /// Keys and values of the configuration. A key such as `2:state_engine` applies only to the
    /// node with that number, counted from 1. A later setting replaces an earlier one.
    pub settings: Vec<(String, String)>,
    /// Whether [`Cluster::set_clock`] can change a node's clock.
    pub adjustable_clocks: bool,
    /// Whether all connections must use TLS, with certificates made for this cluster.
    pub tls: bool,
    /// Whether the cluster's clients present a certificate for [`crate::pki::OPERATOR_NAME`].
    /// Without `tls`, the nodes accept other clients without TLS, too.
    pub operator_certificate: bool,
    /// Whether each node writes an audit log: see [`Cluster::audit_log`].
    pub audited: bool,
    /// The host of each node, by index. Nodes beyond the end of this list run on loopback.
    pub hosts: Vec<Host>,
    /// The client address of the first node. With `None`, it gets a free port like all other nodes.
    pub first_client_address: Option<SocketAddr>,
    /// Simulated round-trip times between the nodes. If set, the nodes use `timing = "regions"`.
    pub round_trips: Option<RoundTrips>,
}

/// Where a node runs.
#[derive(Debug, Clone)]
pub struct Host {
    /// The IP address that the node listens on.
    pub ip: IpAddr,
    /// Path of the node's network namespace; `None` uses the namespace of this process.
    pub network: Option<PathBuf>,
    /// The node's data directory; `None` puts it next to the node's log.
    pub data_dir: Option<PathBuf>,
}

impl Default for Host {
    fn default() -> Self {
        Self { ip: Ipv4Addr::LOCALHOST.into(), network: None, data_dir: None }
    }
}

impl ClusterSpec {
    /// Creates a spec for `nodes` nodes that run `binary` in a temporary directory.
    pub fn new(binary: impl Into<PathBuf>, nodes: usize) -> Self {
        Self {
            binary: binary.into(),
            nodes,
            dir: None,
            bootstrap_expect: None,
            log_segment_bytes: None,
            flags: Vec::new(),
            settings: Vec::new(),
            adjustable_clocks: false,
            tls: false,
            operator_certificate: false,
            audited: false,
            hosts: Vec::new(),
            first_client_address: None,
            round_trips: None,
        }
    }

    /// Creates a spec with small log segments, so that test nodes start quickly and write little.
    pub fn small(binary: impl Into<PathBuf>, nodes: usize) -> Self {
        Self { log_segment_bytes: Some(4 << 20), ..Self::new(binary, nodes) }
    }

    /// Adds a node's settings to its flags. Fails if a setting names a node that doesn't exist.
    fn apply_settings(&self, node: usize, args: &mut Vec<OsString>) -> Result<()> {
        for (key, value) in &self.settings {
            let name = match key.split_once(':') {
                None => key.as_str(),
                Some((number, name)) => match number.parse::<usize>() {
                    Ok(number) if number == node + 1 => name,
                    Ok(number) if (1..=self.nodes).contains(&number) => continue,
                    _ => bail!("the setting {key} names no node: use 1 to {}", self.nodes),
                },
            };

            let flag = format!("--{}=", name.replace('_', "-"));
            args.retain(|arg| !arg.to_string_lossy().starts_with(&flag));
            args.push(format!("{flag}{value}").into());
        }
        Ok(())
    }
}

/// A running cluster. Dropping it kills its processes and removes its temporary directory.
///
/// Methods take a `node` by its zero-based index, so node 0 is named `node-1`. The index is
/// distinct from the member id, which changes when a node is replaced.
pub struct Cluster {
    spec: ClusterSpec,
    nodes: Vec<Node>,
    dir: PathBuf,
    temporary_dir: Option<ScratchDir>,
    pki: Option<Pki>,
    configure_client: Option<ClientConfigurator>,
    relays: Option<Relays>,
}

/// A function that adds what the nodes require, such as TLS settings, to a client's configuration.
type ClientConfigurator = Box<dyn Fn(Config) -> Config + Send + Sync>;

#[derive(Debug)]
struct Node {
    name: String,
    data_dir: PathBuf,
    client_address: SocketAddr,
    peer_address: SocketAddr,
    process: Process,
    /// A client that calls only this node. It is `None` until the first successful connection.
    client: Option<Client>,
}

impl Cluster {
    /// Starts the processes. They may not be ready yet: see [`Cluster::wait_ready`].
    pub fn start(spec: ClusterSpec) -> Result<Self> {
        let (dir, temporary_dir) = match &spec.dir {
            Some(dir) => (dir.clone(), None),
            None => {
                let scratch = ScratchDir::new()?;
                (scratch.path().to_owned(), Some(scratch))
            }
        };

        // Allocate all addresses first, because each node is started with the list of all peers.
        let mut addresses = Vec::new();
        for node in 0..spec.nodes {
            let client_address = match spec.first_client_address {
                Some(address) if node == 0 => address,
                _ => allocate_address(&spec, node)?,
            };
            let peer_address = allocate_address(&spec, node)?;
            addresses.push((client_address, peer_address));
        }

        let peers: Vec<String> = addresses.iter().map(|(_, peer)| peer.to_string()).collect();
        let bootstrap_expect = spec.bootstrap_expect.unwrap_or(spec.nodes);
        let pki = if spec.tls || spec.operator_certificate {
            Some(Pki::for_cluster(&dir, spec.tls, spec.operator_certificate)?)
        } else {
            None
        };
        let relays = spec.round_trips.clone().map(Relays::new);
        let mut cluster = Self {
            spec,
            nodes: Vec::new(),
            dir,
            temporary_dir,
            pki,
            configure_client: None,
            relays,
        };

        for (client, peer) in addresses {
            cluster.start_node(client, peer, bootstrap_expect, &peers)?;
        }
        Ok(cluster)
    }

    /// Starts an additional node, and returns its index. The node is not a member until
    /// [`Cluster::join`] adds it.
    pub fn grow(&mut self) -> Result<usize> {
        let peers: Vec<String> =
            self.nodes.iter().map(|node| node.peer_address.to_string()).collect();
        let index = self.nodes.len();
        let client_address = allocate_address(&self.spec, index)?;
        let peer_address = allocate_address(&self.spec, index)?;
        // The node must not try to form a cluster of its own.
        let bootstrap_expect = 0;
        self.start_node(client_address, peer_address, bootstrap_expect, &peers)?;
        Ok(index)
    }

    /// Partitions `node` from its peers by holding back their messages. Clients can still reach the
    /// node. `None` heals the partition.
    pub fn cut_off(&self, node: Option<usize>) -> Result<()> {
        self.relays
            .as_ref()
            .context("a partition needs simulated round trips")?
            .cut_off
            .send_replace(node);
        Ok(())
    }

    fn start_node(
        &mut self,
        client_address: SocketAddr,
        peer_address: SocketAddr,
        bootstrap_expect: usize,
        peers: &[String],
    ) -> Result<()> {
        let name = format!("node-{}", self.nodes.len() + 1);
        let node_dir = self.dir.join(&name);
        std::fs::create_dir_all(&node_dir)
            .with_context(|| format!("can't make {}", node_dir.display()))?;
        let host = node_host(&self.spec, self.nodes.len());
        let data_dir = host.data_dir.unwrap_or_else(|| node_dir.join("data"));

        // If latency is simulated, a delaying proxy (the relay) listens at the node's peer address,
        // so the node itself must listen on another port.
        let peer_listen_address = match self.relays {
            Some(_) => allocate_address(&self.spec, self.nodes.len())?,
            None => peer_address,
        };

        let place = NodePlace {
            data_dir: data_dir.clone(),
            client: client_address,
            peer: peer_listen_address,
        };
        let mut args = server_args(&self.spec, bootstrap_expect, &node_dir, &place, peers);
        if self.relays.is_some() {
            args.extend([
                "--timing=regions".into(),
                format!("--peer-advertise={peer_address}").into(),
            ]);
        }
        if let Some(pki) = &self.pki {
            args.extend(pki.issue_for_node(&name, &node_dir)?);
        }
        if self.spec.audited {
            args.extend(["--audit-log".into(), node_dir.join(AUDIT_LOG).into()]);
        }
        self.spec.apply_settings(self.nodes.len(), &mut args)?;

        let binary = self.spec.binary.clone();
        let log = node_dir.join("log");
        let network = host.network.clone();
        let process = Process::start(ProcessSpec { binary, args, log, network })?;
        if let Some(relays) = &mut self.relays {
            relays.add(
                peer_address,
                peer_listen_address,
                host.network.as_deref(),
                process.latest_pid(),
            )?;
        }

        let client = None;
        self.nodes.push(Node { name, data_dir, client_address, peer_address, process, client });
        Ok(())
    }

    /// Path of a node's audit log, if it writes one.
    pub fn audit_log(&self, node: usize) -> PathBuf {
        self.dir.join(&self.nodes[node].name).join(AUDIT_LOG)
    }

    /// Returns the cluster's certificates, or `None` if the cluster doesn't use TLS.
    pub fn pki(&self) -> Option<&Pki> {
        self.pki.as_ref()
    }

    /// Number of nodes.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns whether the cluster has no nodes.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Client addresses of all nodes.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.client_address.to_string()).collect()
    }

    /// Peer address of a node.
    pub fn peer_address(&self, node: usize) -> String {
        self.nodes[node].peer_address.to_string()
    }

    /// Directory of data and logs.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Keeps the directory when the cluster is dropped.
    pub fn keep(&mut self) -> Result<()> {
        if let Some(temporary) = self.temporary_dir.take() {
            self.dir = temporary.keep()?;
        }
        Ok(())
    }

    /// A node's name.
    pub fn name(&self, node: usize) -> &str {
        &self.nodes[node].name
    }

    /// Returns a client that calls only `node`. Fails if the node has never been ready.
    pub fn client(&self, node: usize) -> Result<&Client> {
        let node = &self.nodes[node];
        node.client.as_ref().with_context(|| format!("{} was never ready", node.name))
    }

    /// Returns one client per node. Each client calls only its own node, and never fails over.
    pub fn pinned_clients(&self) -> Result<Vec<Client>> {
        (0..self.len()).map(|node| self.client(node).cloned()).collect()
    }

    /// Connects as many clients as there are nodes. Each client may call any node, as an
    /// application's client does.
    pub async fn callers(&self) -> Result<Vec<Client>> {
        let mut clients = Vec::new();
        for _ in 0..self.len() {
            clients.push(Client::connect(self.config(self.endpoints())).await?);
        }
        Ok(clients)
    }

    /// Returns a client configuration for `endpoints`.
    pub fn config(&self, endpoints: Vec<String>) -> Config {
        let config = Config::new(endpoints);
        match (&self.configure_client, &self.pki) {
            (Some(configure_client), _) => configure_client(config),
            (None, Some(pki)) => config.tls(pki.client_tls()),
            (None, None) => config,
        }
    }

    /// Sets a function that adjusts the configuration of all future clients, and drops the cached
    /// clients. Call it after changing node settings that affect how clients connect.
    pub fn set_client_configurator(
        &mut self,
        configure_client: impl Fn(Config) -> Config + Send + Sync + 'static,
    ) {
        self.configure_client = Some(Box::new(configure_client));
        self.nodes.iter_mut().for_each(|node| node.client = None);
    }

    /// The data directory of a node.
    pub fn data_dir(&self, node: usize) -> PathBuf {
        self.nodes[node].data_dir.clone()
    }

    /// The process of a node.
    pub fn process(&mut self, node: usize) -> &mut Process {
        &mut self.nodes[node].process
    }

    /// Fetches the status of a running node.
    pub async fn status(&self, node: usize) -> Result<ClusterStatus> {
        Ok(self.client(node)?.admin().status(STATUS_TIMEOUT).await?)
    }

    /// Fetches the status of a node that may be down. It gives up soon, even if the node is busy.
    pub async fn probe(&self, node: usize) -> Result<ClusterStatus> {
        fetch_status(self.client(node)?).await
    }

    /// Waits until every running node is ready.
    pub async fn wait_ready(&mut self, timeout: Duration) -> Result<()> {
        let deadline = Instant::now() + timeout;
        for node in 0..self.nodes.len() {
            if self.nodes[node].process.pid().is_some() {
                self.wait_node_ready(node, deadline).await?;
            }
        }
        Ok(())
    }

    /// Waits until one node is ready.
    pub async fn wait_node_ready(&mut self, node: usize, deadline: Instant) -> Result<()> {
        let mut last_error;
        loop {
            self.connect(node).await;
            match self.probe(node).await {
                Ok(ClusterStatus { not_ready: None, .. }) => return Ok(()),
                Ok(ClusterStatus { not_ready: Some(reason), .. }) => last_error = reason,
                Err(error) => last_error = format!("{error:#}"),
            }

            let node = &mut self.nodes[node];
            if !node.process.is_running() {
                bail!("{} ended by itself:\n{}", node.name, node.process.log_tail(LOG_TAIL_LINES));
            }
            if Instant::now() > deadline {
                let log = node.process.log_tail(LOG_TAIL_LINES);
                bail!("{} is not ready ({last_error}); the end of its log:\n{log}", node.name);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Tries to connect the client of `node`, unless it is connected already.
    async fn connect(&mut self, node: usize) {
        let config = self.config(vec![self.nodes[node].client_address.to_string()]);
        let node = &mut self.nodes[node];
        if node.client.is_none() {
            // Pin the client to the configured address.
            let config = config.reach(Reach::Configured);
            node.client = Client::connect(config).await.ok();
        }
    }

    /// Waits until a majority of all nodes agrees on a running leader. Returns its index.
    pub async fn leader(&self, timeout: Duration) -> Result<usize> {
        let deadline = Instant::now() + timeout;
        loop {
            if let Some(leader) = self.agreed_leader().await {
                return Ok(leader);
            }
            if Instant::now() > deadline {
                bail!("no leader that a majority agrees on within {timeout:?}");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks each node once. Returns the index of the leader that a majority reports, if that leader
    /// responds too.
    async fn agreed_leader(&self) -> Option<usize> {
        // A node that knows no leader counts as a vote for id 0.
        let mut votes: BTreeMap<u64, usize> = BTreeMap::new();
        let mut index_by_id: BTreeMap<u64, usize> = BTreeMap::new();
        for node in 0..self.nodes.len() {
            if let Ok(status) = self.probe(node).await {
                index_by_id.insert(status.node_id, node);
                *votes.entry(status.leader_id.unwrap_or_default()).or_default() += 1;
            }
        }

        let (leader_id, _) = votes.iter().find(|(_, count)| **count * 2 > self.nodes.len())?;
        index_by_id.get(leader_id).copied()
    }

    /// Sends SIGKILL to one node.
    pub async fn kill(&mut self, node: usize) -> Result<()> {
        self.nodes[node].process.kill().await.map(drop)
    }

    /// Sends SIGKILL to all of `nodes` at the same time. Returns their exit statuses.
    pub async fn kill_together(&mut self, nodes: &[usize]) -> Result<Vec<ExitStatus>> {
        let chosen_nodes =
            self.nodes.iter_mut().enumerate().filter(|(node, _)| nodes.contains(node));
        // Each future sends its signal when it is first polled, so all signals are sent before any
        // exit is awaited.
        let kills = chosen_nodes.map(|(_, node)| node.process.kill());
        futures::future::try_join_all(kills).await
    }

    /// Sends SIGTERM to a node and waits for it to exit. Fails unless it exits successfully within
    /// `timeout`.
    pub async fn stop(&mut self, node: usize, timeout: Duration) -> Result<()> {
        let name = self.nodes[node].name.clone();
        let status = self.nodes[node].process.stop(timeout).await?;
        if !status.success() {
            bail!(
                "{name} stopped with {status}:\n{}",
                self.nodes[node].process.log_tail(LOG_TAIL_LINES)
            );
        }
        Ok(())
    }

    /// Starts a stopped node with the same data and addresses.
    pub fn restart(&mut self, node: usize) -> Result<()> {
        self.nodes[node].process.restart()
    }

    /// Starts a stopped node with another binary, but the same data and addresses.
    pub fn upgrade(&mut self, node: usize, binary: &Path) -> Result<()> {
        self.nodes[node].process.set_binary(binary);
        self.restart(node)
    }

    /// Adds a started node to the cluster as a voter, and waits until it serves. Returns its id.
    pub async fn join_as_voter(&mut self, node: usize) -> Result<u64> {
        self.join(node, true).await
    }

    /// Adds a started node to the cluster as a learner, and waits until it serves. Returns its id.
    pub async fn join_as_learner(&mut self, node: usize) -> Result<u64> {
        self.join(node, false).await
    }

    async fn join(&mut self, node: usize, voter: bool) -> Result<u64> {
        let deadline = Instant::now() + JOIN_TIMEOUT;
        let client = Client::connect(self.config(self.endpoints())).await?;
        let address = self.peer_address(node);

        let id = loop {
            match client.admin().add_member(&address, voter, JOIN_TIMEOUT).await {
                Ok(id) => break id,
                Err(error) if Instant::now() > deadline => return Err(error.into()),
                // Retry after a delay. The new node may not be listening yet, or the response to
                // the join request may have been lost.
                Err(_) => sleep(POLL_INTERVAL).await,
            }

            // The join may have succeeded although its response was lost. In that case, the new
            // node already lists itself as a member, with the requested role.
            self.connect(node).await;
            if let Ok(status) = self.probe(node).await
                && status
                    .members
                    .iter()
                    .any(|member| member.node_id == status.node_id && (member.voter || !voter))
            {
                break status.node_id;
            }
        };

        self.wait_node_ready(node, Instant::now() + JOIN_TIMEOUT).await?;
        Ok(id)
    }

    /// Removes the stopped node with the member id `id`, deletes its data, and adds it again as a
    /// new voter. Returns its new member id.
    pub async fn replace(&mut self, node: usize, id: u64) -> Result<u64> {
        self.remove_and_wipe(node, id).await?;
        self.restart(node)?;
        let voter = true;
        self.join(node, voter).await
    }

    /// Removes a stopped node, whose id was `id`, from the cluster, and empties its directory.
    pub async fn remove_and_wipe(&mut self, node: usize, id: u64) -> Result<()> {
        let client = Client::connect(self.config(self.endpoints())).await?;
        let deadline = Instant::now() + JOIN_TIMEOUT;

        loop {
            let removal_result = client.admin().remove_member(id, JOIN_TIMEOUT).await;
            // The removal may have succeeded even if its response was lost, so check the member
            // list.
            let status = client.admin().status(JOIN_TIMEOUT).await?;
            if status.members.iter().all(|member| member.node_id != id) {
                break;
            }

            if Instant::now() > deadline {
                removal_result?;
            }
            sleep(POLL_INTERVAL).await;
        }

        let data_dir = self.data_dir(node);
        std::fs::remove_dir_all(&data_dir)
            .with_context(|| format!("can't empty {}", data_dir.display()))
    }

    /// Sets the binary of nodes that are added from now on.
    pub fn set_binary_for_new_nodes(&mut self, binary: &Path) {
        binary.clone_into(&mut self.spec.binary);
    }

    /// Sends SIGTERM to all running nodes, one after the other.
    pub async fn stop_all(&mut self, timeout: Duration) -> Result<()> {
        for node in 0..self.nodes.len() {
            if self.nodes[node].process.is_running() {
                self.stop(node, timeout).await?;
            }
        }
        Ok(())
    }

    /// Sets the offset of a node's wall clock in milliseconds; 0 restores the real time. The offset
    /// applies from the next time that the node reads its clock, and survives restarts.
    pub fn set_clock(&self, node: usize, offset_ms: i64) -> Result<()> {
        if !self.spec.adjustable_clocks {
            bail!("this cluster's clocks can't be changed: see ClusterSpec::adjustable_clocks");
        }

        let node_dir = self.dir.join(&self.nodes[node].name);
        // Replace the file atomically, so that the node reads either the old or the new offset.
        let mut file = tempfile::NamedTempFile::new_in(&node_dir).context("can't make a file")?;
        write!(file, "{offset_ms}").context("can't write an offset")?;
        file.persist(clock_file(&node_dir)).context("can't replace the clock offset file")?;
        Ok(())
    }

    /// Difference between a node's clock and the median of all clocks, in milliseconds, as the
    /// leader reports it. `None` while there is no leader.
    pub async fn clock_skew_ms(&self, node: usize) -> Option<i64> {
        let id = self.probe(node).await.ok()?.node_id;
        for candidate in 0..self.nodes.len() {
            let Ok(status) = self.probe(candidate).await else { continue };
            if status.leader_id == Some(status.node_id) {
                let member = status.members.iter().find(|member| member.node_id == id);
                return member.and_then(|member| member.clock_skew_ms);
            }
        }
        None
    }

    /// Memory of each node's process; `None` for stopped nodes.
    pub fn memory(&self) -> Vec<Option<Memory>> {
        self.nodes.iter().map(|node| node.process.pid().and_then(Memory::from_pid)).collect()
    }

    /// Disk space of each node's data, in bytes.
    pub fn disk_bytes(&self) -> Result<Vec<u64>> {
        (0..self.len()).map(|node| disk_bytes(&self.data_dir(node))).collect()
    }

    /// Returns the total CPU time of all nodes, including the time used before restarts.
    pub fn cpu_time(&self) -> Duration {
        self.nodes.iter().map(|node| node.process.cpu_time()).sum()
    }

    /// Returns the CPU time of each of `nodes`, including the time used before restarts.
    pub fn cpu_times(&self, nodes: &[usize]) -> Vec<Duration> {
        nodes.iter().map(|node| self.nodes[*node].process.cpu_time()).collect()
    }
}

/// Fetches the status of the node that `client` is connected to.
pub async fn fetch_status(client: &Client) -> Result<ClusterStatus> {
    Ok(client.admin().status(PROBE_TIMEOUT).await?)
}

fn node_host(spec: &ClusterSpec, node: usize) -> Host {
    spec.hosts.get(node).cloned().unwrap_or_default()
}

/// Returns an unused address on the node's host.
fn allocate_address(spec: &ClusterSpec, node: usize) -> Result<SocketAddr> {
    Ok(SocketAddr::new(node_host(spec, node).ip, free_address()?.port()))
}

/// Returns the path of the file from which the node in `node_dir` reads its clock offset.
fn clock_file(node_dir: &Path) -> PathBuf {
    node_dir.join("clock")
}

fn server_args(
    spec: &ClusterSpec,
    bootstrap_expect: usize,
    node_dir: &Path,
    place: &NodePlace,
    peers: &[String],
) -> Vec<OsString> {
    let mut args = place.args(&[]);
    args.extend(["--bootstrap-expect".into(), bootstrap_expect.to_string().into()]);
    args.extend(["--join".into(), peers.join(",").into()]);
    if spec.adjustable_clocks {
        args.extend(["--chaos-clock-offset-file".into(), clock_file(node_dir).into()]);
    }

    // A segment size in `spec.flags` takes precedence over `spec.log_segment_bytes`.
    const SEGMENT_FLAG: &str = "--log-segment-bytes";
    let has_segment_flag =
        spec.flags.iter().any(|flag| flag.to_string_lossy().starts_with(SEGMENT_FLAG));
    if !has_segment_flag && let Some(bytes) = spec.log_segment_bytes {
        args.extend([SEGMENT_FLAG.into(), bytes.to_string().into()]);
    }

    args.extend(spec.flags.iter().cloned());
    args
}
