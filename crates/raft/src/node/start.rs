//! Starts a node. [`crate::node`] lists the steps, and the state on disk after a crash at each
//! step.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use futures::StreamExt as _;
use jeton_storage::data_dir::boot_history::BootHistory;
use jeton_storage::data_dir::files::{LOG, STAMP, STATE};
use jeton_storage::data_dir::{DataDir, DataDirError, ExpectedOwner};
use jeton_storage::disk::Disk;
use jeton_storage::encryption;
use jeton_storage::log::RaftLog;
use jeton_storage::ownership::NodeDirs;
use openraft::errors::{InitializeError, RaftError};
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio_stream::wrappers::ReceiverStream;

use super::{NodeComponents, NodeResources, peer_port, tasks};
use crate::bootstrap::{self, BootstrapFlags, BootstrapOutcome, StartProgress, StartupPhase};
use crate::config::{NodeConfig, Timers};
use crate::health::HealthMonitor;
use crate::host::random::random;
use crate::host::worker;
use crate::leader::transfer::LeaderTransfer;
use crate::maintenance::compaction::Compaction;
use crate::maintenance::lost_state;
use crate::membership::introductions::Introductions;
use crate::membership::{Membership, certificate_names};
use crate::peer::boot_ids::BootIds;
use crate::peer::join_handler::JoinHandler;
use crate::peer::member_names::MemberNames;
use crate::peer::{PeerServer, RunningNode};
use crate::read::ReadCoordinator;
use crate::replica::Replica;
use crate::replica::dependencies::{IncomingPeerConnections, NodeDependencies};
use crate::replica::leader_check::LeaderCheck;
use crate::store::Raft;
use crate::store::examination::require_startable;
use crate::store::skipped_commands::SkippedCommands;
use crate::types::errors::{StartError, boxed};
use crate::types::{Member, NodeId};
use crate::write::WriteCoordinator;
use crate::write::disk_space::{self, DiskSpace};

/// The source of incoming peer connections.
enum ConnectionSource {
    Tcp(TcpListener),
    Simulated(IncomingPeerConnections),
}

/// A starting node that has locked its data directory and opened its peer port, but runs no tasks
/// yet.
pub(super) struct OpenedNode {
    config: NodeConfig,
    /// The dependencies that tests can replace, such as the disk, the network and the clock.
    pub(super) dependencies: NodeDependencies,
    dir: Arc<DataDir>,
    connection_source: ConnectionSource,
    pub(super) progress: Arc<StartProgress>,
}

/// Validates the configuration, locks the data directory and opens the peer port.
pub(super) async fn open_node(
    config: NodeConfig,
    mut dependencies: NodeDependencies,
) -> Result<OpenedNode, StartError> {
    validate_config(&config)?;

    let (dir, disk) = open_dir(&config, &dependencies).await?;
    dependencies.disk = disk;
    let flags = bootstrap_flags(&config, Some(&dir))?;

    let progress = StartProgress::new(config.peer_addr.clone(), flags);
    let connection_source = match dependencies.peer_connections.take() {
        Some(connections) => ConnectionSource::Simulated(connections),
        None => ConnectionSource::Tcp(peer_port::listen(&config, &mut dependencies).await?),
    };
    Ok(OpenedNode { config, dependencies, dir, connection_source, progress })
}

impl OpenedNode {
    /// Completes the start: forms or joins a cluster, replays the log, and spawns the background
    /// tasks on the caller's Tokio runtime.
    pub(super) async fn finish(self) -> Result<(Arc<NodeComponents>, NodeResources), StartError> {
        let Self { config, mut dependencies, dir, connection_source, progress } = self;
        let names = MemberNames::new(dependencies.tls.take());
        if let Some(connector) = names.connector() {
            dependencies.connector = connector;
        }

        // If the data directory already has a cluster id and a node id, it may contain a log. Open
        // the log now, because a node with a log must refuse offers of membership.
        let opened_stores = match dir.current_stamp() {
            Some(_) => Some(lost_state::open_or_repair(&config, &dependencies, &dir).await?),
            None => None,
        };

        let is_formed = opened_stores.as_ref().is_some_and(|stores| stores.log.state().in_use());

        // Start the peer server first: other nodes call it while the cluster is being formed.
        let local_member =
            Member { peer_addr: config.peer_addr.clone(), client_addr: config.client_addr.clone() };
        let boot_id = random().map(u64::from_ne_bytes).map_err(StartError::Thread)?;
        let join_handler = Arc::new(
            JoinHandler::new(Arc::clone(&dir), local_member, is_formed, boot_id)
                .with_level(dependencies.level)
                .with_access_control(config.has_access_control),
        );

        let server =
            PeerServer::<NodeComponents>::with_names(Arc::clone(&join_handler), Arc::clone(&names));
        let (stop_server, stop_signal) = oneshot::channel();
        let incoming = match connection_source {
            ConnectionSource::Tcp(listener) => peer_port::accept(listener, Arc::clone(&names)),
            ConnectionSource::Simulated(connections) => ReceiverStream::new(connections).boxed(),
        };
        let serve = Box::pin(peer_port::serve(server.clone(), incoming, stop_signal));
        let server_task = tokio::spawn(dependencies.supervisor.supervise_once("peer port", serve));

        // Wait until this node belongs to a cluster.
        let bootstrap_result = {
            let connector = dependencies.connector.clone();
            let resolver = dependencies.resolver.clone();
            bootstrap::bootstrap_node(
                &join_handler,
                connector,
                resolver,
                dependencies.clock.clone(),
                &progress,
            )
            .await
        };

        if matches!(bootstrap_result, Err(bootstrap::BootstrapError::LostDisk { .. })) {
            let data_dir = dir.path().display();
            tracing::error!(%data_dir, "this member's data is not in data_dir: check the path");
        }
        let BootstrapOutcome { identity, first_members } =
            bootstrap_result.map_err(boxed(StartError::Bootstrap))?;
        progress.update(|state| {
            state.phase = StartupPhase::Recovering;
            state.identity = Some(identity);
        });

        let stores = match opened_stores {
            Some(stores) => stores,
            None => lost_state::open_or_repair(&config, &dependencies, &dir).await?,
        };

        // Mark the log and the state as belonging to this node. Only then may the node vote.
        let stores = stores.claim(&config, &dir, identity.cluster).await?;
        let boot_ids = BootIds::new(record_boot(&dir, boot_id).await?);
        // Watch for a full disk before the replica starts, because its log replay may fill the
        // disk.
        let log_full = disk_space::watch_log(&stores.stores.log);
        let watchdog = Arc::clone(&stores.watchdog);

        let (replica, checkpointer) =
            Replica::start(config, &dependencies, identity, stores, boot_ids, &names).await?;
        let components =
            assemble_components(replica, log_full, &dependencies, &join_handler, names);
        certificate_names::check_required_tls(&components.replica, &components.member_names, &dir)
            .await?;

        server.run(RunningNode::new(Arc::clone(&components)));
        if let Some(members) = first_members {
            initialize_membership(components.replica.raft(), members).await?;
        }

        let mut tasks = tasks::spawn(&components, &join_handler);
        tasks.push(server_task);
        progress.update(|state| state.phase = StartupPhase::Started(identity.cluster));

        let resources = NodeResources {
            tasks,
            server_shutdown: stop_server,
            checkpointer,
            apply_watchdog: watchdog,
            data_dir: dir,
        };
        Ok((components, resources))
    }
}

/// Returns whether the directory belongs to a cluster member, which means that it has a `STAMP`
/// file. The file's content is not validated until the node starts.
#[must_use]
pub fn is_member_dir(data_dir: &Path) -> bool {
    data_dir.join(STAMP).exists()
}

/// Checks `config` and the small files in the data directory `dir` as a start does, but changes
/// nothing. Blocks.
///
/// # Errors
/// Returns the error with which the start would fail.
pub fn check_start(config: &NodeConfig, dir: Option<&DataDir>) -> Result<(), StartError> {
    validate_config(config)?;
    bootstrap_flags(config, dir)?;

    let Some(dir) = dir else { return Ok(()) };
    require_startable(dir)?;
    SkippedCommands::check(dir, &config.skip_commands)?;

    // A running node may have the log and the state open, so only their names are checked.
    let log = dir.path().join(LOG);
    let node_dirs = NodeDirs { dir, log: &log, state: &dir.path().join(STATE) };
    node_dirs.check_unopened().map_err(boxed(StartError::Ownership))?;
    RaftLog::check_segment_numbers(dir.disk().as_ref(), &log).map_err(boxed(StartError::Log))
}

/// Returns the settings for forming a cluster. Fails if a new node couldn't use them.
fn bootstrap_flags(
    config: &NodeConfig,
    dir: Option<&DataDir>,
) -> Result<BootstrapFlags, StartError> {
    let flags = BootstrapFlags { expect: config.bootstrap_expect, join: config.join.clone() };
    // A node that is already a member ignores the bootstrap flags. Its `STAMP` file contains an
    // incarnation: the id that a data directory gets when it first takes part in consensus.
    if dir.and_then(DataDir::current_stamp).is_none_or(|stamp| stamp.incarnation.is_none()) {
        bootstrap::check_flags(&flags, &config.peer_addr).map_err(boxed(StartError::Bootstrap))?;
    }
    Ok(flags)
}

fn validate_config(config: &NodeConfig) -> Result<(), StartError> {
    let config_error = |message: &str| Err(StartError::Config(message.to_owned()));
    let Timers { heartbeat, election_min, election_max } = config.timers;
    if heartbeat.as_millis() < 10 {
        return config_error("heartbeat_ms must be at least 10");
    }
    if election_min < heartbeat * 3 {
        return config_error("election_min must be at least three heartbeats");
    }
    if election_max <= election_min {
        return config_error("election_max must be above election_min");
    }
    if config.overlay_bytes_max < config.checkpoint_bytes.saturating_mul(2) {
        return config_error("overlay_bytes_max must be at least twice checkpoint_bytes");
    }
    Ok(())
}

/// Opens and locks the data directory. Also returns the [`Disk`] through which the log and the
/// state must be accessed, which encrypts them if the directory is encrypted.
async fn open_dir(
    config: &NodeConfig,
    dependencies: &NodeDependencies,
) -> Result<(Arc<DataDir>, Arc<dyn Disk>), StartError> {
    let disk = Arc::clone(&dependencies.disk);
    let path = config.data_dir.clone();
    let keys = config.encryption_keys.clone();

    let open = move || {
        let dir =
            DataDir::open(disk, &path, ExpectedOwner::default()).map_err(|error| match error {
                DataDirError::InUse { .. } => StartError::InUse(error.into()),
                _ => StartError::DataDir(error.into()),
            })?;
        require_startable(&dir)?;
        let dir = Arc::new(dir);

        let disk = encryption::open(&dir, &keys, &random).map_err(|error| match error {
            error if error.is_key_error() => StartError::Key(error.into()),
            error => StartError::DataDir(error.into()),
        })?;
        Ok((dir, disk))
    };

    worker::run("jeton-open", open).await.map_err(StartError::Thread)?
}

/// Durably records this boot in the directory: see [`jeton_storage::data_dir::boot_history`].
async fn record_boot(dir: &Arc<DataDir>, boot_id: u64) -> Result<BootHistory, StartError> {
    let dir = Arc::clone(dir);
    let record =
        move || BootHistory::record_boot(&dir, boot_id).map_err(boxed(StartError::DataDir));
    worker::run("jeton-life", record).await.map_err(StartError::Thread)?
}

/// Builds the components of the node that depend on the replica, such as reads and writes.
fn assemble_components(
    replica: Arc<Replica>,
    log_full: watch::Sender<bool>,
    dependencies: &NodeDependencies,
    join_handler: &JoinHandler,
    member_names: Arc<MemberNames>,
) -> Arc<NodeComponents> {
    let reads = ReadCoordinator::new(&replica);
    let disk_space = DiskSpace::new(&replica, log_full);
    let writes = WriteCoordinator::new(&replica, &reads, &disk_space);
    let membership = Membership::new(&replica, &reads, &dependencies.connector, join_handler);
    let introductions = Introductions::new(&replica, &reads, dependencies, join_handler);
    let compaction = Compaction::new(&replica, &disk_space, dependencies.permit_bytes_min);
    let monitor = HealthMonitor::new(
        &replica,
        &reads,
        &writes,
        &compaction,
        &membership,
        &introductions,
        &member_names,
    );
    let transfer = LeaderTransfer::new(&replica, &reads, &disk_space);

    let relay = OnceLock::new();
    Arc::new(NodeComponents {
        replica,
        reads,
        writes,
        membership,
        introductions,
        member_names,
        compaction,
        monitor,
        transfer,
        leader_check: LeaderCheck::new(join_handler.dir()),
        relay,
    })
}

/// Writes the cluster's initial membership to the log. Does nothing if Raft is already initialized,
/// so the call can be repeated after a crash.
async fn initialize_membership(
    raft: &Raft,
    members: BTreeMap<NodeId, Member>,
) -> Result<(), StartError> {
    match raft.initialize(members).await {
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(StartError::Consensus(error.to_string())),
    }
}
