//! Helpers that start nodes, send requests, and wait for conditions with a deadline.

use std::time::Duration;

use bytes::Bytes;
use jeton_core::command::{
    Command, CreateFamily, CreateTenant, KeyMaterial, Operation, Origin, PresentedNativeToken,
    RequestName, Rotate, TenantSettings,
};
use jeton_core::ids::{
    ClientId, DurationMs, FamilyId, Generation, Kid, RequestId, SecretDigest, SubjectId, TenantId,
};
use jeton_core::level::Level;
use jeton_core::read::FamilyView;
use jeton_core::reply::{Refusal, Reply, Success};
use jeton_raft::{
    Consistency, Node, NodeConfig, NodeDependencies, ProblemKind, ProposeError, StartError,
};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::Instant;

/// Timeout of all waits. It is generous, because several tests share two busy cores.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(30);

pub fn test_deadline() -> Instant {
    Instant::now() + TEST_TIMEOUT
}

/// The directory and address of a node, which survive its restarts.
pub struct NodeSlot {
    pub dir: TempDir,
    pub addr: String,
}

impl NodeSlot {
    pub async fn new() -> (Self, TcpListener) {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        // Only the first test of a process installs the subscriber. Later attempts fail harmlessly.
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let slot = Self { dir: TempDir::new().unwrap(), addr };
        (slot, listener)
    }

    pub fn config(&self) -> NodeConfig {
        let listen = self.addr.parse().unwrap();
        let mut config = NodeConfig::new(self.dir.path().join("data"), listen);
        config.client_addr = format!("client-of-{}", self.addr);
        config.segment_bytes = 1 << 20;
        config
    }

    /// Returns the node's replaceable dependencies (disk, clock, network), with their defaults.
    pub fn dependencies(&self, listener: Option<TcpListener>) -> NodeDependencies {
        NodeDependencies { peer_listener: listener, ..NodeDependencies::default() }
    }
}

/// Starts a single-node cluster, and waits until it is ready.
pub async fn start_single_node() -> (NodeSlot, Node) {
    start_single_node_with_dependencies(|_| {}).await
}

pub async fn start_single_node_with_dependencies(
    adjust: impl FnOnce(&mut NodeDependencies),
) -> (NodeSlot, Node) {
    let (slot, listener) = NodeSlot::new().await;
    let mut dependencies = slot.dependencies(Some(listener));
    adjust(&mut dependencies);

    let node = Node::start(slot.config(), dependencies).await.unwrap();
    node.wait_ready(test_deadline()).await.unwrap();
    wait_for_latest_level(&node).await;
    (slot, node)
}

/// A test cluster. `slots[i]` holds the directory and address of `nodes[i]`.
pub struct Cluster {
    pub slots: Vec<NodeSlot>,
    pub nodes: Vec<Node>,
}

impl Cluster {
    pub async fn start(count: usize) -> Self {
        Self::start_at_latest_level(count, |_| {}).await
    }

    /// Starts a cluster for a test that relies on one node remaining the leader.
    pub async fn start_steady(count: usize) -> Self {
        Self::start_at_latest_level(count, keep_leader).await
    }

    async fn start_at_latest_level(count: usize, adjust: fn(&mut NodeConfig)) -> Self {
        let cluster = Self::start_with_config(count, |_, config, _| adjust(config)).await;
        for node in &cluster.nodes {
            wait_for_latest_level(node).await;
        }
        cluster
    }

    pub async fn start_with_dependencies(
        count: usize,
        adjust: impl Fn(usize, &mut NodeDependencies),
    ) -> Self {
        Self::start_with_config(count, |index, _, dependencies| adjust(index, dependencies)).await
    }

    /// Starts a cluster. `adjust` may change each node's configuration and dependencies
    /// ([`NodeDependencies`]).
    pub async fn start_with_config(
        count: usize,
        adjust: impl Fn(usize, &mut NodeConfig, &mut NodeDependencies),
    ) -> Self {
        let mut slots = Vec::new();
        let mut listeners = Vec::new();
        for _ in 0..count {
            let (slot, listener) = NodeSlot::new().await;
            slots.push(slot);
            listeners.push(listener);
        }

        let join_addresses: Vec<String> = slots.iter().map(|slot| slot.addr.clone()).collect();
        let startups = slots.iter().zip(listeners).enumerate().map(|(index, (slot, listener))| {
            let mut config = slot.config();
            config.bootstrap_expect = count;
            config.join.clone_from(&join_addresses);
            let mut dependencies = slot.dependencies(Some(listener));
            adjust(index, &mut config, &mut dependencies);
            Node::start(config, dependencies)
        });
        let nodes = futures::future::try_join_all(startups).await.unwrap();

        for node in &nodes {
            node.wait_ready(test_deadline()).await.unwrap();
        }
        Self { slots, nodes }
    }

    /// Returns the peer addresses of all nodes.
    pub fn peer_addresses(&self) -> Vec<String> {
        self.slots.iter().map(|slot| slot.addr.clone()).collect()
    }

    /// Restarts a node with its previous directory and address.
    pub async fn restart(&mut self, index: usize) {
        self.restart_with_dependencies(index, |_, _| {}).await;
    }

    /// Restarts a node with the [`NodeDependencies`] that `adjust` sets. Stops the node first if it
    /// is running.
    pub async fn restart_with_dependencies(
        &mut self,
        index: usize,
        adjust: impl Fn(usize, &mut NodeDependencies),
    ) {
        self.try_restart(index, |dependencies| adjust(index, dependencies)).await.unwrap();
    }

    /// Restarts a node with adjusted dependencies, and returns the error if it fails to start.
    pub async fn try_restart(
        &mut self,
        index: usize,
        adjust: impl Fn(&mut NodeDependencies),
    ) -> Result<(), StartError> {
        self.try_restart_with_config(index, |_, dependencies| adjust(dependencies)).await
    }

    /// Restarts a node with adjusted configuration and dependencies, and returns any startup error.
    pub async fn try_restart_with_config(
        &mut self,
        index: usize,
        adjust: impl Fn(&mut NodeConfig, &mut NodeDependencies),
    ) -> Result<(), StartError> {
        self.nodes[index].shutdown().await;
        let mut config = self.slots[index].config();
        config.bootstrap_expect = self.slots.len();
        config.join = self.peer_addresses();

        let deadline = test_deadline();
        self.nodes[index] = loop {
            let mut dependencies = self.slots[index].dependencies(None);
            adjust(&mut config, &mut dependencies);
            match Node::start(config.clone(), dependencies).await {
                Ok(node) => break node,
                // A task of the stopped node may still hold the directory lock.
                Err(StartError::InUse(_)) => poll_delay(deadline).await,
                Err(error) => return Err(error),
            }
        };
        Ok(())
    }

    /// Waits for a leader, and returns its index.
    pub async fn leader(&self) -> usize {
        let deadline = test_deadline();
        loop {
            for (index, node) in self.nodes.iter().enumerate() {
                let status = node.status();
                if status.leader == Some(status.node) {
                    return index;
                }
            }
            poll_delay(deadline).await;
        }
    }

    pub async fn stop(self) {
        for node in &self.nodes {
            node.shutdown().await;
        }
    }
}

/// Makes a leader's lease outlast a short stall of the machine.
pub fn keep_leader(config: &mut NodeConfig) {
    config.timers.election_min = Duration::from_millis(1_800);
    config.timers.election_max = Duration::from_secs(2);
}

/// Waits until the latest level is in force. Raising the level adds a log entry, which would
/// disturb tests that count entries.
pub async fn wait_for_latest_level(node: &Node) {
    let deadline = test_deadline();
    while node.status().level < Level::KNOWN {
        poll_delay(deadline).await;
    }
}

/// Builds a base file with all earlier writes, and waits until the log no longer has their entries.
pub async fn purge_log(node: &Node) {
    node.wait_ready(test_deadline()).await.unwrap();
    node.compact_log().await.unwrap();
    let (base_index, _) = node.status().base.unwrap();
    let deadline = test_deadline();
    while node.status().first_log <= base_index {
        poll_delay(deadline).await;
    }
}

/// Waits until `node` reports a problem of this kind about itself, and returns its description.
pub async fn wait_for_alarm(node: &Node, kind: ProblemKind) -> String {
    let deadline = test_deadline();
    loop {
        for (reporter, alarm) in node.status().alarms {
            if reporter == node.id() && alarm.kind == kind {
                return alarm.description;
            }
        }
        poll_delay(deadline).await;
    }
}

/// Sleeps for one polling interval. Panics if the deadline has passed.
pub async fn poll_delay(deadline: Instant) {
    assert!(Instant::now() < deadline, "the condition did not come true in time");
    tokio::time::sleep(Duration::from_millis(5)).await;
}

pub fn tenant() -> TenantId {
    TenantId::new("acme").unwrap()
}

pub fn client() -> ClientId {
    ClientId::new("web").unwrap()
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).unwrap();
    bytes
}

pub fn new_request_name() -> RequestName {
    RequestName { id: RequestId(random()), age: DurationMs(0) }
}

pub fn command(operation: Operation) -> Command {
    Command { tenant: Some(tenant()), request: Some(new_request_name()), operation, caller: None }
}

/// Returns a command that creates the test tenant. A rate of 0 disables its rate limit.
pub fn create_tenant(rotations_per_s: u32) -> Command {
    let settings = TenantSettings { rotations_per_s, ..TenantSettings::default() };
    command(Operation::CreateTenant(CreateTenant {
        settings,
        key: KeyMaterial(random()),
        reuse_name: false,
    }))
}

/// The client's side of a family: its id and its current refresh token (`head`).
#[derive(Clone, Copy)]
pub struct Family {
    pub id: FamilyId,
    pub head: PresentedNativeToken,
}

impl Family {
    pub fn new() -> Self {
        let id = FamilyId(random());
        let digest = SecretDigest(random());
        let head =
            PresentedNativeToken { kid: Kid(0), family: id, generation: Generation(0), digest };
        Self { id, head }
    }

    pub fn create(&self) -> Command {
        command(Operation::CreateFamily(Box::new(CreateFamily::new(
            self.id,
            self.head.digest,
            SubjectId::new("alice").unwrap(),
            client(),
        ))))
    }

    /// Returns a command that rotates the current token, and the successor token.
    pub fn rotate(&self) -> (Command, PresentedNativeToken) {
        let successor = SecretDigest(random());
        let rotate = Operation::Rotate(Box::new(Rotate {
            token: self.head.into(),
            successor,
            seal: Bytes::from_static(b"sealed"),
            losers: Default::default(),
            client: client(),
            binding: Default::default(),
            origin: Origin::default(),
        }));

        let generation = self.head.generation.next();
        let successor_token = PresentedNativeToken { generation, digest: successor, ..self.head };
        (command(rotate), successor_token)
    }
}

pub async fn propose_ok(node: &Node, command: Command) -> Reply {
    let reply = node.propose(command, test_deadline()).await.unwrap();
    assert!(reply.outcome.is_ok(), "refused: {:?}", reply.outcome);
    reply
}

/// Retries a command under the same request id until it gets a reply, as a client does.
pub async fn propose_with_retry(node: &Node, command: Command) -> Reply {
    let deadline = test_deadline();
    loop {
        let attempt_deadline = Instant::now() + Duration::from_secs(2);
        match node.propose(command.clone(), attempt_deadline).await {
            Ok(reply) => return reply,
            Err(
                ProposeError::NotProposed { .. }
                | ProposeError::Unknown { .. }
                | ProposeError::DeadlineExceeded { .. },
            ) => poll_delay(deadline).await,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Creates a tenant without a rate limit, and a family in it.
pub async fn create_tenant_and_family(node: &Node) -> Family {
    propose_ok(node, create_tenant(0)).await;
    new_family(node).await
}

pub async fn new_family(node: &Node) -> Family {
    let mut family = Family::new();
    let reply = propose_ok(node, family.create()).await;
    let Ok(Success::FamilyCreated(created)) = reply.outcome else { panic!("{reply:?}") };
    family.head.kid = created.first.kid.expect("a native token");
    family
}

/// Reads a family from `node` at the given consistency.
pub async fn read(
    node: &Node,
    family: &Family,
    consistency: Consistency,
) -> Result<FamilyView, Refusal> {
    let read_point = node.read_point(consistency, test_deadline()).await.unwrap();
    node.query(|view, _| jeton_core::read::family(view, read_point.now, &tenant(), family.id))
        .unwrap()
}
