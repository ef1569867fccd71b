//! Starts a node. [`crate::node`] lists the steps, and what a crash after each leaves.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use jeton_storage::data_dir::{DataDir, DataDirError, Expect};
use jeton_storage::disk::Disk;
use jeton_storage::encryption;
use jeton_storage::lives::Lives;
use jeton_storage::state::Checkpointer;
use jeton_tls::{Accepted, OpenConnections};
use openraft::errors::{InitializeError, RaftError};
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use tokio::net::TcpListener;
use tokio::sync::{Notify, oneshot, watch};
use tokio::task::JoinHandle;
use tokio_stream::wrappers::ReceiverStream;

use crate::bootstrap::{self, Doorkeeper, Flags, Formed, Lobby, Phase};
use crate::config::{Incoming, NodeConfig, Seams, Timers};
use crate::health::other_clusters::Strangers;
use crate::health::stalls::Stalls;
use crate::host::worker;
use crate::maintenance::compaction::Space;
use crate::membership::introductions::Whereabouts;
use crate::membership::resume_changes::Unfinished;
use crate::node::Life;
use crate::peer::handler::Identity;
use crate::peer::member_names::MemberNames;
use crate::peer::{PeerServer, Peers, Running};
use crate::read::Reads;
use crate::read::confirm_leader::Quickness;
use crate::read::relay::RelayState;
use crate::replica::digests::DigestBook;
use crate::replica::liveness::Liveness;
use crate::replica::quorum::Questions;
use crate::store::applier::Applier;
use crate::store::levels::Levels;
use crate::store::log_store::LogStore;
use crate::store::open::{self, ClaimedStores, Stores};
use crate::store::progress::Progress;
use crate::store::state_machine::StateMachine;
use crate::time::clock::Stamps;
use crate::types::errors::StartError;
use crate::types::leadership::{self, Health, Leadership, Role};
use crate::types::{Member, NodeId, Raft};
use crate::write::batcher::OpenBatches;
use crate::write::command_queue::CommandQueue;
use crate::write::{Counters, Engine, Stages};

/// Pause after a failed accept (mostly for lack of descriptors), so that the loop doesn't spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// Connections to the peer port whose callers have not identified themselves. As many again may be
/// closing.
const UNIDENTIFIED_MAX: u64 = 32;
/// Bytes that they may send together.
const UNIDENTIFIED_BYTES_MAX: usize = 32 << 20;

type Boxed = Box<dyn Error + Send + Sync>;

/// Where connections from peers come from.
enum Port {
    Tcp(TcpListener),
    Simulated(Incoming),
}

/// A node that has locked its directory and opened its port, and nothing else.
pub(crate) struct Begun {
    config: NodeConfig,
    seams: Seams,
    dir: Arc<DataDir>,
    port: Port,
    lobby: Arc<Lobby>,
}

/// Locks the directory and opens the port.
pub(crate) async fn begin(config: NodeConfig, mut seams: Seams) -> Result<Begun, StartError> {
    check(&config)?;
    let flags = Flags { expect: config.bootstrap_expect, join: config.join.clone() };
    let (dir, disk) = open_dir(&config, &seams).await?;
    seams.disk = disk;
    // A node that has taken part has its place, and ignores the flags that would give it one.
    if dir.stamped().is_none_or(|stamp| stamp.incarnation.is_none()) {
        bootstrap::check_flags(&flags, &config.peer_addr).map_err(boxed(StartError::Bootstrap))?;
    }
    let lobby = Lobby::new(config.peer_addr.clone(), flags);
    let port = match seams.peer_connections.take() {
        Some(connections) => Port::Simulated(connections),
        None => Port::Tcp(listen(&config, &mut seams).await?),
    };
    Ok(Begun { config, seams, dir, port, lobby })
}

impl Begun {
    /// What the node waits for.
    pub(crate) fn lobby(&self) -> Arc<Lobby> {
        Arc::clone(&self.lobby)
    }

    /// The disk for the node's data.
    pub(crate) fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.seams.disk)
    }

    /// Starts everything. The caller's runtime becomes the node's.
    pub(crate) async fn finish(self) -> Result<(Arc<Engine>, Life), StartError> {
        let Self { config, mut seams, dir, port, lobby } = self;
        // A stamped directory may hold a log. Whether it does decides which offers this node may
        // accept.
        let early = match dir.stamped() {
            Some(_) => Some(open::open(&config, &seams, &dir).await?),
            None => None,
        };
        let formed = early.as_ref().is_some_and(|stores| stores.log.state().in_use());
        let own =
            Member { peer_addr: config.peer_addr.clone(), client_addr: config.client_addr.clone() };
        let names = MemberNames::new(seams.tls.take());
        if let Some(connector) = names.connector() {
            seams.connector = connector;
        }
        let door = Arc::new(
            Doorkeeper::new(Arc::clone(&dir), own, formed, random_u64()?).knowing(seams.level),
        );
        let server = PeerServer::<Engine>::knowing(Arc::clone(&door), Arc::clone(&names));
        let (stop_server, stopped) = oneshot::channel();
        let incoming = match port {
            Port::Tcp(listener) => accept(listener, Arc::clone(&names)),
            Port::Simulated(connections) => ReceiverStream::new(connections).boxed(),
        };
        let serving = serve(server.clone(), incoming, stopped);
        let formed = {
            let (connector, resolver) = (seams.connector.clone(), seams.resolver.clone());
            bootstrap::form(&door, connector, resolver, &lobby).await
        };
        let Formed { identity, first_members } = formed.map_err(boxed(StartError::Bootstrap))?;
        lobby.change(|scene| {
            (scene.phase, scene.identity) = (Phase::Recovering, Some(identity));
        });
        let stores = match early {
            Some(stores) => stores,
            None => open::open(&config, &seams, &dir).await?,
        };
        // From here on the node may vote.
        let stores = stores.claim(&config, &dir, identity.cluster).await?;
        let lives = begin_life(&dir, door.boot_id()).await?;
        let whereabouts = Whereabouts::new(door.own().clone(), lives, &dir);
        let unfinished = Unfinished::new(door.wants_vote());
        let (engine, checkpointer) =
            assemble(config, seams, identity, stores, whereabouts, unfinished, names).await?;
        engine.check_required_tls(&dir).await?;
        server.run(Running::new(Arc::clone(&engine)));
        if let Some(members) = first_members {
            initialise(&engine.raft, members).await?;
        }
        let mut tasks = run(&engine, &door);
        tasks.push(serving);
        lobby.change(|scene| scene.phase = Phase::Started(identity.cluster));
        Ok((engine, Life { tasks, server: stop_server, checkpointer, data_dir: dir }))
    }
}

/// Whether a directory belongs to a node of a cluster. A start reports what is wrong with it.
#[must_use]
pub fn has_place(data_dir: &Path) -> bool {
    data_dir.join("STAMP").exists()
}

pub(crate) fn boxed<E: Into<Boxed>>(wrap: fn(Boxed) -> StartError) -> impl FnOnce(E) -> StartError {
    move |error| wrap(error.into())
}

fn check(config: &NodeConfig) -> Result<(), StartError> {
    let wrong = |words: &str| Err(StartError::Config(words.to_owned()));
    let Timers { heartbeat, election_min, election_max } = config.timers;
    if heartbeat.as_millis() < 10 {
        return wrong("heartbeat_ms must be at least 10");
    }
    if election_min < heartbeat * 3 {
        return wrong("election_min must be at least three heartbeats");
    }
    if election_max <= election_min {
        return wrong("election_max must be above election_min");
    }
    if config.overlay_bytes_max < config.checkpoint_bytes.saturating_mul(2) {
        return wrong("overlay_bytes_max must be at least twice checkpoint_bytes");
    }
    Ok(())
}

/// Opens the data directory. Also returns the disk for its log and its state.
async fn open_dir(
    config: &NodeConfig,
    seams: &Seams,
) -> Result<(Arc<DataDir>, Arc<dyn Disk>), StartError> {
    let (disk, path) = (Arc::clone(&seams.disk), config.data_dir.clone());
    let keys = config.encryption_keys.clone();
    let open = move || {
        let dir = DataDir::open(disk, &path, Expect::default()).map_err(|error| match error {
            DataDirError::InUse { .. } => StartError::InUse(error.into()),
            _ => StartError::DataDir(error.into()),
        })?;
        let dir = Arc::new(dir);
        let disk = encryption::open(&dir, &keys, &random).map_err(|error| match error {
            error if error.is_about_the_key() => StartError::Key(error.into()),
            error => StartError::DataDir(error.into()),
        })?;
        Ok((dir, disk))
    };
    worker::run("jeton-open", open).await.map_err(StartError::Thread)?
}

/// Durably records a new life of the directory: see [`jeton_storage::lives`].
async fn begin_life(dir: &Arc<DataDir>, life: u64) -> Result<Lives, StartError> {
    let dir = Arc::clone(dir);
    let begin = move || Lives::begin(&dir, life).map_err(boxed(StartError::DataDir));
    worker::run("jeton-life", begin).await.map_err(StartError::Thread)?
}

/// Randomness for secrets.
pub(crate) fn random<const N: usize>() -> std::io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(std::io::Error::other)?;
    Ok(bytes)
}

/// Randomness for this process, not for secrets.
fn random_u64() -> Result<u64, StartError> {
    getrandom::u64().map_err(|error| StartError::Thread(std::io::Error::other(error)))
}

async fn listen(config: &NodeConfig, seams: &mut Seams) -> Result<TcpListener, StartError> {
    match seams.peer_listener.take() {
        Some(listener) => Ok(listener),
        None => TcpListener::bind(config.peer_listen)
            .await
            .map_err(|source| StartError::Listen { addr: config.peer_listen, source }),
    }
}

type Accepting = BoxStream<'static, std::io::Result<Accepted>>;

/// Accepts connections. Each is on probation until it shows a node's certificate or makes a call
/// that this node accepts, so strangers can't take the files that the node needs.
fn accept(listener: TcpListener, names: Arc<MemberNames>) -> Accepting {
    let files = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let room = (files / 32).clamp(4, UNIDENTIFIED_MAX) as usize;
    let open = OpenConnections::new(room, room, UNIDENTIFIED_BYTES_MAX);
    let accepted = futures::stream::unfold((listener, names, open), |port| async move {
        let (listener, names, open) = &port;
        let socket = open.socket().await;
        let accepted = listener.accept().await.and_then(|(stream, from)| {
            stream.set_nodelay(true)?;
            Ok(names.accept(stream).on_probation(open.admit(Some(from.ip()), socket)))
        });
        if accepted.is_err() {
            open.make_room();
            tokio::time::sleep(ACCEPT_PAUSE).await;
        }
        Some((accepted, port))
    });
    accepted.boxed()
}

fn serve(
    server: PeerServer<Engine>,
    incoming: Accepting,
    stopped: oneshot::Receiver<()>,
) -> JoinHandle<()> {
    tokio::spawn(async move {
        let stop = async move {
            // A message and a dropped sender both mean: stop.
            let _ = stopped.await;
        };
        if let Err(error) = server.serve(incoming, stop).await {
            tracing::error!(%error, "the peer server stopped");
        }
    })
}

/// Builds consensus on top of the stores, with all committed entries applied.
async fn assemble(
    config: NodeConfig,
    seams: Seams,
    identity: Identity,
    stores: ClaimedStores,
    whereabouts: Whereabouts,
    unfinished: Unfinished,
    names: Arc<MemberNames>,
) -> Result<(Arc<Engine>, Checkpointer), StartError> {
    let ClaimedStores { stores: Stores { log, state }, skipped, watch } = stores;
    let sync_log = {
        let log = log.clone();
        Arc::new(move |index| log.wait_synced(index).map_err(Boxed::from))
    };
    // Needed for the replay, which may fill the overlay.
    let checkpointer = Checkpointer::start(&state, sync_log.clone()).map_err(StartError::Thread)?;
    let levels = Levels::new(seams.level);
    let timeline = config.keeps_times.then(Arc::default);
    let mut log_store = LogStore::new(log.clone()).map_err(boxed(StartError::Log))?;
    log_store.timeline.clone_from(&timeline);
    log_store.skipped = (!skipped.is_empty()).then(|| Arc::new(skipped));
    let progress = Arc::new(Progress { levels, timeline, ..Progress::default() });
    let stages = Stages { log: Arc::clone(&log_store.durations), ..Stages::default() };
    let reported = log_store.last_log_id().map_err(boxed(StartError::Log))?;
    let machine =
        Applier::over(state.clone(), Arc::clone(&progress), seams.events.clone(), reported)
            .and_then(|applier| {
                StateMachine::start(state.clone(), sync_log, applier.watched_by(watch))
            })
            .map_err(boxed(StartError::State))?;
    let space = Space::default();
    // The free space has not been measured yet.
    space.free.store(u64::MAX, Ordering::Relaxed);
    let log_full = space.log_full.clone();
    log.on_full_disk(Box::new(move |full| {
        log_full.send_replace(full);
    }));
    let peers = Peers::new(seams.connector.clone(), identity, Arc::clone(&seams.disk))
        .waited_by(Arc::clone(&progress.waited));
    names.locate(peers.shared_addresses());
    let raft_config = config.openraft(identity.cluster.to_string());
    let raft_config =
        raft_config.validate().map_err(|error| StartError::Config(error.to_string()))?;
    let raft = Raft::new(
        identity.node,
        Arc::new(raft_config),
        peers.clone(),
        log_store.clone(),
        machine.clone(),
    )
    .await
    .map_err(|fatal| StartError::Consensus(fatal.to_string()))?;
    let engine = Arc::new(Engine {
        queue: CommandQueue::beside_state(config.state_memory_bytes),
        config,
        cluster: identity.cluster,
        id: identity.node,
        raft,
        disk: seams.disk,
        log,
        log_store,
        state,
        machine,
        progress,
        peers: Arc::new(peers),
        connector: seams.connector,
        names,
        resolver: seams.resolver,
        stamps: Stamps::new(Arc::clone(&seams.clock)),
        clock: seams.clock,
        open_batches: OpenBatches::default(),
        reads: Reads::default(),
        relayed: RelayState::default(),
        stalls: Stalls::default(),
        strangers: Strangers::default(),
        server_troubles: Mutex::default(),
        questions: Questions::default(),
        quickness: Quickness::default(),
        digests: Mutex::new(DigestBook::default()),
        settling: Mutex::default(),
        to_settle: Notify::new(),
        leadership: watch::Sender::new(Leadership::default()),
        health: watch::Sender::new(Health::Serving),
        turned_away: AtomicBool::new(false),
        space,
        whereabouts,
        unfinished,
        liveness: Liveness::default(),
        counters: Counters { stages, ..Counters::default() },
        seen_meta: Mutex::default(),
        tenants: Mutex::default(),
    });
    Ok((engine, checkpointer))
}

/// Writes the first membership. Repeating it after a crash changes nothing.
async fn initialise(raft: &Raft, members: BTreeMap<NodeId, Member>) -> Result<(), StartError> {
    match raft.initialize(members).await {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(StartError::Consensus(error.to_string())),
    }
}

fn run(engine: &Arc<Engine>, door: &Arc<Doorkeeper>) -> Vec<JoinHandle<()>> {
    let following = {
        let (engine, door) = (Arc::clone(engine), Arc::clone(door));
        tokio::spawn(async move {
            let (raft, leadership, peers) = (&engine.raft, &engine.leadership, &engine.peers);
            let why = leadership::follow(raft, engine.id, leadership, &door, peers).await;
            let beyond = engine.progress.levels.beyond();
            let why = beyond.map_or(why, |beyond| beyond.to_string());
            if matches!(*engine.health.borrow(), Health::Removed(_)) {
                // This node has no leader any more to report to.
                engine.leadership.send_modify(|leadership| leadership.role = Role::Nobody);
                return;
            }
            engine.health.send_if_modified(|health| {
                let failed = !matches!(health, Health::Stopping | Health::Failed(_));
                if failed {
                    tracing::error!(%why, "consensus stopped");
                    *health = Health::Failed(why.as_str().into());
                }
                failed
            });
        })
    };
    // Boxed, they are one kind of task.
    let works: [fn(Arc<Engine>) -> BoxFuture<'static, ()>; 21] = [
        |engine| engine.run_heartbeats().boxed(),
        |engine| engine.run_failover().boxed(),
        |engine| engine.run_pump().boxed(),
        |engine| engine.run_reads().boxed(),
        |engine| engine.run_refreshing().boxed(),
        |engine| engine.run_settling().boxed(),
        |engine| engine.run_reports().boxed(),
        |engine| engine.run_stepping_down().boxed(),
        |engine| engine.run_proposals().boxed(),
        |engine| engine.run_revocations().boxed(),
        |engine| engine.run_leases().boxed(),
        |engine| engine.run_levels().boxed(),
        |engine| engine.run_names().boxed(),
        |engine| engine.run_introductions().boxed(),
        |engine| engine.run_unfinished().boxed(),
        |engine| engine.run_clock().boxed(),
        |engine| engine.run_storage().boxed(),
        |engine| engine.run_stalls().boxed(),
        |engine| engine.run_strangers().boxed(),
        |engine| engine.run_proofs().boxed(),
        |engine| engine.run_liveness().boxed(),
    ];
    let running = works.into_iter().map(|work| tokio::spawn(work(Arc::clone(engine))));
    std::iter::once(following).chain(running).collect()
}
