//! This node's copy of the cluster: its log, its state, and its role in consensus.

pub(crate) mod candidates;
mod chosen_leader;
pub(crate) mod dependencies;
pub(crate) mod digests;
pub(crate) mod distances;
mod fitness;
pub(crate) mod leader_check;
mod liveness;
mod packet_tests;
pub(crate) mod peer_table;
mod promises;
pub(crate) mod quorum;
mod response_times;
mod role;
mod serving;
pub(crate) mod supervisor;
pub(crate) mod symptoms;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use jeton_core::clock::{self, ClockJump};
use jeton_core::ids::{ClusterId, UnixMs};
use jeton_core::machine::StateMeta;
use jeton_core::tables::TablesError;
use jeton_storage::disk::Disk;
use jeton_storage::log::RaftLog;
use jeton_storage::state::{Checkpointer, State, StateView};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::NodeConfig;
use crate::peer::Peers;
use crate::peer::applied_floor::AppliedFloor;
use crate::peer::boot_ids::BootIds;
use crate::peer::handler::NodeIdentity;
use crate::peer::member_names::MemberNames;
use crate::store::Raft;
use crate::store::applier::Applier;
use crate::store::levels::Levels;
use crate::store::log_store::{AppendCounts, LogStore};
use crate::store::older_cluster::OlderClusterState;
use crate::store::progress::ApplyProgress;
use crate::store::state_machine::{MarkerMetadata, StateMachine};
use crate::store::stores::{ClaimedStores, Stores};
use crate::time::clock::{Clock, TimestampSource};
use crate::time::stalls::StallDetector;
use crate::types::durations::StageLatencies;
use crate::types::errors::{BoxError, StartError, boxed};
use crate::types::leadership::Leadership;
use crate::types::node_health::NodeHealth;
use crate::types::{NodeId, Vote};
use chosen_leader::ChosenLeader;
use dependencies::NodeDependencies;
use digests::ReportedDigests;
use fitness::LeaderFitness;
use peer_table::PeerTable;
use promises::CommitPromises;
use quorum::QueryLimiter;
use response_times::ResponseTimes;
use supervisor::Supervisor;

/// A node's running Raft instance, on which all other components build.
///
/// It provides access to the storage and network layers. Its role changes only in [`role`], and its
/// health only in [`serving`].
pub(crate) struct Replica {
    config: NodeConfig,
    identity: NodeIdentity,
    raft: Raft,
    disk: Arc<dyn Disk>,
    log: RaftLog,
    log_store: LogStore,
    state: State,
    machine: StateMachine,
    progress: Arc<ApplyProgress>,
    peers: Arc<Peers>,
    clock: Arc<dyn Clock>,
    timestamp_source: TimestampSource,
    stall_detector: StallDetector,
    leader_queries: QueryLimiter,
    digests: Mutex<ReportedDigests>,
    leadership: watch::Sender<Leadership>,
    health: watch::Sender<NodeHealth>,
    /// Whether a leader has found that this node has lost acknowledged entries.
    is_outdated: AtomicBool,
    supervisor: Supervisor,
    peer_table: PeerTable,
    response_times: ResponseTimes,
    commit_promises: CommitPromises,
    chosen_leader: ChosenLeader,
    fitness: LeaderFitness,
    /// The newest vote that another leader's heartbeat has carried.
    heartbeat_vote: watch::Sender<Option<Vote>>,
    /// Whether this cluster has stopped serving in favour of an older one, beside which it was
    /// formed by accident.
    yield_state: OlderClusterState,
    stage_latencies: StageLatencies,
    /// Caches the state machine's counters, so that reads need not decode them again. Holds the
    /// state's encoded metadata, and the counters decoded from those bytes.
    meta_cache: Mutex<(Bytes, Arc<StateMeta>)>,
}

impl Replica {
    /// Starts the state machine and openraft on the opened log and state. Returns once all
    /// committed entries are applied. `dependencies` holds what a simulation replaces, such as the
    /// clock, disk and network.
    pub(crate) async fn start(
        config: NodeConfig,
        dependencies: &NodeDependencies,
        identity: NodeIdentity,
        stores: ClaimedStores,
        boot_ids: BootIds,
        names: &MemberNames,
    ) -> Result<(Arc<Self>, Checkpointer), StartError> {
        let ClaimedStores {
            stores: Stores { log, state },
            skipped,
            older_cluster_state: yield_state,
            watchdog,
            applied_before,
        } = stores;
        let sync_log = {
            let log = log.clone();
            Arc::new(move |index| log.wait_synced(index).map_err(BoxError::from))
        };

        // Start checkpoints before the log replay, which may otherwise fill the in-memory overlay
        // of changed rows.
        let checkpointer =
            Checkpointer::start(&state, sync_log.clone()).map_err(StartError::Thread)?;

        let levels = Levels::new(dependencies.level, config.level_max.clone());
        let timeline = config.records_entry_times.then(Arc::default);
        let mut log_store = LogStore::new(log.clone()).map_err(boxed(StartError::Log))?;
        log_store.timeline.clone_from(&timeline);
        log_store.skipped = (!skipped.is_empty()).then(|| Arc::new(skipped));
        let progress = Arc::new(ApplyProgress { levels, timeline, ..ApplyProgress::default() });
        let stage_latencies = StageLatencies {
            log: Arc::clone(&log_store.append_latencies),
            ..StageLatencies::default()
        };

        // Events of the entries that are already in the log count as reported, so the replay
        // doesn't repeat them.
        let events_reported_up_to = log_store.last_log_id().map_err(boxed(StartError::Log))?;
        let machine = Applier::new(
            state.clone(),
            Arc::clone(&progress),
            dependencies.events.clone(),
            events_reported_up_to,
        )
        .and_then(|applier| {
            let applier = applier.with_watchdog(watchdog);
            StateMachine::start(state.clone(), log_store.clone(), sync_log, applier)
        })
        .map_err(boxed(StartError::State))?;

        let peers =
            Peers::new(dependencies.connector.clone(), identity, Arc::clone(&dependencies.disk))
                .for_replication(&config, boot_ids, Arc::clone(&progress.follower_waiters))
                .for_elections(
                    AppliedFloor(applied_before),
                    Arc::clone(&log_store.election_backoff),
                );
        names.set_addresses(Arc::clone(peers.addresses()));

        let raft_config = config.to_openraft_config(identity.cluster.to_string());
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
        peers.acknowledgements().watch(raft.metrics());

        let replica = Self {
            config,
            identity,
            raft,
            disk: Arc::clone(&dependencies.disk),
            log,
            log_store,
            state,
            machine,
            progress,
            peers: Arc::new(peers),
            clock: Arc::clone(&dependencies.clock),
            timestamp_source: TimestampSource::new(Arc::clone(&dependencies.clock)),
            stall_detector: StallDetector::new(Arc::clone(&dependencies.clock)),
            leader_queries: QueryLimiter::default(),
            digests: Mutex::default(),
            leadership: watch::Sender::default(),
            health: watch::Sender::new(NodeHealth::Serving),
            supervisor: dependencies.supervisor.clone(),
            peer_table: PeerTable::default(),
            response_times: ResponseTimes::default(),
            commit_promises: CommitPromises::default(),
            chosen_leader: ChosenLeader::default(),
            fitness: LeaderFitness::default(),
            is_outdated: AtomicBool::new(false),
            heartbeat_vote: watch::Sender::default(),
            yield_state,
            stage_latencies,
            meta_cache: Mutex::default(),
        };
        Ok((Arc::new(replica), checkpointer))
    }

    pub(crate) fn identity(&self) -> NodeIdentity {
        self.identity
    }

    pub(crate) fn id(&self) -> NodeId {
        self.identity.node
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.identity.cluster
    }

    pub(crate) fn config(&self) -> &NodeConfig {
        &self.config
    }

    pub(crate) fn yield_state(&self) -> &OlderClusterState {
        &self.yield_state
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub(crate) fn log(&self) -> &RaftLog {
        &self.log
    }

    pub(crate) fn state(&self) -> &State {
        &self.state
    }

    pub(crate) fn machine(&self) -> &StateMachine {
        &self.machine
    }

    pub(crate) fn progress(&self) -> &ApplyProgress {
        &self.progress
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Returns the source of the cluster's timestamps. If an applied entry has set the state
    /// machine's clock back since the last call, adjusts the source first.
    pub(crate) fn timestamp_source(&self) -> &TimestampSource {
        // This holds the clock's value before it was set back, or 0 if no adjustment is due.
        let set_back_from = &self.progress.clock_set_back_from;
        if set_back_from.load(Ordering::Acquire) != 0 {
            self.timestamp_source.follow_set_back(
                UnixMs(set_back_from.swap(0, Ordering::AcqRel)),
                self.machine_clock(),
            );
        }
        &self.timestamp_source
    }

    pub(crate) fn stall_detector(&self) -> &StallDetector {
        &self.stall_detector
    }

    pub(crate) fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    pub(crate) fn peer_table(&self) -> &PeerTable {
        &self.peer_table
    }

    pub(crate) fn response_times(&self) -> &ResponseTimes {
        &self.response_times
    }

    pub(crate) fn commit_promises(&self) -> &CommitPromises {
        &self.commit_promises
    }

    pub(crate) fn chosen_leader(&self) -> &ChosenLeader {
        &self.chosen_leader
    }

    pub(crate) fn fitness(&self) -> &LeaderFitness {
        &self.fitness
    }

    pub(crate) fn append_counts(&self) -> &AppendCounts {
        &self.log_store.append_counts
    }

    pub(crate) fn stage_latencies(&self) -> &StageLatencies {
        &self.stage_latencies
    }

    /// Returns this node's persisted vote.
    pub(crate) fn persisted_vote(&self) -> Option<Vote> {
        self.log_store.persisted_vote()
    }

    /// The time on this node's host.
    pub(crate) fn wall_clock(&self) -> UnixMs {
        self.clock.wall()
    }

    /// See [`Clock::uptime`].
    pub(crate) fn uptime(&self) -> Duration {
        self.clock.uptime()
    }

    /// Returns the state machine's time as of the last applied entry.
    pub(crate) fn machine_clock(&self) -> UnixMs {
        UnixMs(self.progress.clock.load(Ordering::Acquire))
    }

    /// Returns the leader's current timestamp, or `None` while it doesn't know the cluster time.
    pub(crate) fn leader_timestamp(&self, now: Instant) -> Option<UnixMs> {
        let (voter_sets, term) = {
            let leadership = self.leadership.borrow();
            (Arc::clone(&leadership.voter_sets), leadership.term)
        };
        self.timestamp_source().record_wall_clock(self.id(), self.clock.wall(), now);

        // A new leader may have applied an entry in which the cluster's clock jumped ahead, but not
        // yet the later entry that sets the clock back. Timestamps based on that state would repeat
        // the jump. So until the leader has applied an entry of its own term, it disregards any
        // jump that may still be reverted.
        let trusted_time = if self.progress.term.load(Ordering::Acquire) < term {
            self.with_view(|view, meta| clock::real_time_lower_bound(view, meta.clock))
                .flatten()
                .ok()
        } else {
            None
        };

        self.timestamp_source.next_timestamp(
            &voter_sets,
            trusted_time.unwrap_or_else(|| self.machine_clock()),
            now,
        )
    }

    /// Returns the latest forward jump of the cluster's clock, if the jump is recent enough to be
    /// reverted automatically.
    pub(crate) fn clock_jump(&self) -> Option<ClockJump> {
        let Ok(Ok(Some(jump))) = self.with_view(|view, _| ClockJump::last(view)) else {
            return None;
        };
        let now = self.machine_clock();
        (now < jump.doubted_until).then_some(jump)
    }

    /// Index of the last applied entry.
    pub(crate) fn applied_index(&self) -> u64 {
        *self.progress.applied.borrow()
    }

    /// Calls `read` with a consistent snapshot of the rows and counters.
    pub(crate) fn with_view<R>(
        &self,
        read: impl FnOnce(&StateView<'_>, &StateMeta) -> R,
    ) -> Result<R, TablesError> {
        let view = self.state.view();
        let meta = self.cached_meta(&view)?;
        Ok(read(&view, &meta))
    }

    /// Returns the state machine's counters, such as its clock and position, as stored in `view`.
    /// The counters are decoded once, and cached until the next entry is applied.
    fn cached_meta(&self, view: &StateView<'_>) -> Result<Arc<StateMeta>, TablesError> {
        // The marker records the last applied entry. Its `opaque` bytes include the counters.
        let Some(marker) = view.marker() else { return Ok(Arc::default()) };
        let mut cache = self.meta_cache.lock();
        let (bytes, meta) = &*cache;
        // Equal pointers imply equal bytes: the cache keeps its buffer allocated, so no other
        // buffer can have the same address.
        if std::ptr::eq::<[u8]>(&**bytes, &*marker.opaque) {
            return Ok(Arc::clone(meta));
        }

        let decoded_marker =
            MarkerMetadata::decode(&marker.opaque).map_err(|e| TablesError(Box::new(e)))?;
        let meta = Arc::new(decoded_marker.meta().clone());
        *cache = (marker.opaque.clone(), Arc::clone(&meta));
        Ok(meta)
    }
}
