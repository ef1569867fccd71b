//! Helpers that start nodes, send requests, and wait for conditions with a deadline.

use std::time::Duration;

use bytes::Bytes;
use jeton_core::command::{
    Command, CreateFamily, CreateTenant, KeyMaterial, Operation, Origin, PresentedToken,
    RequestName, Rotate, TenantSettings,
};
use jeton_core::ids::{
    ClientId, DurationMs, FamilyId, Generation, Kid, RequestId, SecretDigest, SubjectId, TenantId,
};
use jeton_core::level::Level;
use jeton_core::read::FamilyView;
use jeton_core::reply::{Done, Refusal, Reply};
use jeton_raft::{Consistency, Node, NodeConfig, ProposeError, Seams, StartError};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::Instant;

/// Timeout of all waits. It is generous, because several tests share two busy cores.
pub const WAIT: Duration = Duration::from_secs(30);

pub fn deadline() -> Instant {
    Instant::now() + WAIT
}

/// The directory and address of a node, which survive its restarts.
pub struct Place {
    pub dir: TempDir,
    pub addr: String,
}

impl Place {
    pub async fn new() -> (Self, TcpListener) {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        // Set by the first test of a process.
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let place = Self { dir: TempDir::new().unwrap(), addr };
        (place, listener)
    }

    pub fn config(&self) -> NodeConfig {
        let listen = self.addr.parse().unwrap();
        let mut config = NodeConfig::new(self.dir.path().join("data"), listen);
        config.client_addr = format!("client-of-{}", self.addr);
        config.segment_bytes = 1 << 20;
        config
    }

    pub fn seams(&self, listener: Option<TcpListener>) -> Seams {
        Seams { peer_listener: listener, ..Seams::default() }
    }
}

/// Starts a single-node cluster, and waits until it is ready.
pub async fn single() -> (Place, Node) {
    single_seamed(|_| {}).await
}

pub async fn single_seamed(adjust: impl FnOnce(&mut Seams)) -> (Place, Node) {
    let (place, listener) = Place::new().await;
    let mut seams = place.seams(Some(listener));
    adjust(&mut seams);
    let node = Node::start(place.config(), seams).await.unwrap();
    node.wait_ready(deadline()).await.unwrap();
    level_is_known(&node).await;
    (place, node)
}

/// A test cluster. `slots` and `nodes` use the same indexes.
pub struct Cluster {
    pub places: Vec<Place>,
    pub nodes: Vec<Node>,
}

impl Cluster {
    pub async fn start(count: usize) -> Self {
        let cluster = Self::start_seamed(count, |_, _| {}).await;
        for node in &cluster.nodes {
            level_is_known(node).await;
        }
        cluster
    }

    pub async fn start_seamed(count: usize, adjust: impl Fn(usize, &mut Seams)) -> Self {
        Self::start_adjusted(count, |at, _, seams| adjust(at, seams)).await
    }

    /// Starts a cluster, letting `adjust` change each node's configuration and seams.
    pub async fn start_adjusted(
        count: usize,
        adjust: impl Fn(usize, &mut NodeConfig, &mut Seams),
    ) -> Self {
        let mut places = Vec::new();
        let mut listeners = Vec::new();
        for _ in 0..count {
            let (place, listener) = Place::new().await;
            places.push(place);
            listeners.push(listener);
        }
        let join: Vec<String> = places.iter().map(|place| place.addr.clone()).collect();
        let starting = places.iter().zip(listeners).enumerate().map(|(at, (place, listener))| {
            let mut config = place.config();
            config.bootstrap_expect = count;
            config.join.clone_from(&join);
            let mut seams = place.seams(Some(listener));
            adjust(at, &mut config, &mut seams);
            Node::start(config, seams)
        });
        let nodes = futures::future::try_join_all(starting).await.unwrap();
        for node in &nodes {
            node.wait_ready(deadline()).await.unwrap();
        }
        Self { places, nodes }
    }

    /// Returns the peer addresses of all nodes.
    pub fn join(&self) -> Vec<String> {
        self.places.iter().map(|place| place.addr.clone()).collect()
    }

    /// Restarts a node with its previous directory and address.
    pub async fn restart(&mut self, at: usize) {
        self.restart_seamed(at, |_, _| {}).await;
    }

    /// Restarts a node with adjusted seams. Stops it first if it is running.
    pub async fn restart_seamed(&mut self, at: usize, adjust: impl Fn(usize, &mut Seams)) {
        self.try_restart(at, |seams| adjust(at, seams)).await.unwrap();
    }

    /// Restarts a node with adjusted seams, and returns the error if it fails to start.
    pub async fn try_restart(
        &mut self,
        at: usize,
        adjust: impl Fn(&mut Seams),
    ) -> Result<(), StartError> {
        self.try_restart_adjusted(at, |_, seams| adjust(seams)).await
    }

    /// Restarts a node with adjusted configuration and seams, and returns any startup error.
    pub async fn try_restart_adjusted(
        &mut self,
        at: usize,
        adjust: impl Fn(&mut NodeConfig, &mut Seams),
    ) -> Result<(), StartError> {
        self.nodes[at].shutdown().await;
        let mut config = self.places[at].config();
        config.bootstrap_expect = self.places.len();
        config.join = self.join();
        let until = deadline();
        self.nodes[at] = loop {
            let mut seams = self.places[at].seams(None);
            adjust(&mut config, &mut seams);
            match Node::start(config.clone(), seams).await {
                Ok(node) => break node,
                // A task of the stopped node may still hold the directory lock.
                Err(StartError::InUse(_)) => pause(until).await,
                Err(error) => return Err(error),
            }
        };
        Ok(())
    }

    /// Waits for a leader, and returns its index.
    pub async fn leader(&self) -> usize {
        let until = deadline();
        loop {
            for (at, node) in self.nodes.iter().enumerate() {
                let status = node.status();
                if status.leader == Some(status.node) {
                    return at;
                }
            }
            pause(until).await;
        }
    }

    pub async fn stop(self) {
        for node in &self.nodes {
            node.shutdown().await;
        }
    }
}

/// Waits until the latest level is in force. Raising the level adds a log entry, which would
/// disturb tests that count entries.
async fn level_is_known(node: &Node) {
    let until = deadline();
    while node.status().level < Level::KNOWN {
        pause(until).await;
    }
}

/// Sleeps for one polling interval. Panics if the deadline has passed.
pub async fn pause(until: Instant) {
    assert!(Instant::now() < until, "the condition did not come true in time");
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

pub fn name() -> RequestName {
    RequestName { id: RequestId(random()), age: DurationMs(0) }
}

pub fn command(operation: Operation) -> Command {
    Command { tenant: Some(tenant()), request: Some(name()), operation }
}

pub fn create_tenant(rotations_per_s: u32) -> Command {
    let settings = TenantSettings { rotations_per_s, ..TenantSettings::default() };
    command(Operation::CreateTenant(CreateTenant {
        settings,
        key: KeyMaterial(random()),
        reuse_name: false,
    }))
}

/// A family as its client sees it.
#[derive(Clone, Copy)]
pub struct Family {
    pub id: FamilyId,
    pub head: PresentedToken,
}

impl Family {
    pub fn new() -> Self {
        let id = FamilyId(random());
        let digest = SecretDigest(random());
        let head = PresentedToken { kid: Kid(0), family: id, generation: Generation(0), digest };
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
    pub fn rotate(&self) -> (Command, PresentedToken) {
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
        let next = PresentedToken { generation, digest: successor, ..self.head };
        (command(rotate), next)
    }
}

pub async fn done(node: &Node, command: Command) -> Reply {
    let reply = node.propose(command, deadline()).await.unwrap();
    assert!(reply.outcome.is_ok(), "refused: {:?}", reply.outcome);
    reply
}

/// Retries a command under the same request id until it gets a reply, as a client does.
pub async fn insist(node: &Node, command: Command) -> Reply {
    let until = deadline();
    loop {
        let attempt = Instant::now() + Duration::from_secs(2);
        match node.propose(command.clone(), attempt).await {
            Ok(reply) => return reply,
            Err(
                ProposeError::NotProposed { .. }
                | ProposeError::Unknown { .. }
                | ProposeError::DeadlineExceeded { .. },
            ) => pause(until).await,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Creates a tenant without a rate limit, and a family in it.
pub async fn family(node: &Node) -> Family {
    done(node, create_tenant(0)).await;
    new_family(node).await
}

pub async fn new_family(node: &Node) -> Family {
    let mut family = Family::new();
    let reply = done(node, family.create()).await;
    let Ok(Done::FamilyCreated(created)) = reply.outcome else { panic!("{reply:?}") };
    family.head.kid = created.first.kid.expect("a native token");
    family
}

/// Reads a family from `node` at the given consistency.
pub async fn read(
    node: &Node,
    family: &Family,
    consistency: Consistency,
) -> Result<FamilyView, Refusal> {
    let point = node.read_point(consistency, deadline()).await.unwrap();
    node.ask(|view, _| jeton_core::read::family(view, point.now, &tenant(), family.id)).unwrap()
}
