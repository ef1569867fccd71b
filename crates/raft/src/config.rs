//! The configuration of a node.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use jeton_core::ids::{ClusterId, millis};
use jeton_core::planted::PlantedFault;
use jeton_storage::encryption::OperatorKeys;
use jeton_storage::state::StateEngine;

use crate::types::command_id::CommandToSkip;
use crate::types::level_limit::LevelLimit;

/// Settings of a node. Every field has a default, except the directory and the addresses.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// The directory for all data of this node. Created if it does not exist.
    pub data_dir: PathBuf,
    /// The keys that encrypt the log and the state on disk. By default there are none, and the
    /// files are not encrypted.
    pub encryption_keys: OperatorKeys,
    /// The address at which the node listens for peers.
    pub peer_listen: SocketAddr,
    /// The address, `host:port`, at which peers reach this node. It identifies the node while a new
    /// cluster forms, so it must not change during that time.
    pub peer_addr: String,
    /// The address, `host:port`, at which clients reach this node.
    pub client_addr: String,
    /// The number of initial members of a new cluster. With 1, this node forms a cluster alone.
    /// With 0, it never forms a cluster on its own.
    pub bootstrap_expect: usize,
    /// Peer addresses of the cluster, identical on every node and including this node's. May also
    /// be one name that resolves to all of them, or an SRV name (`dns+srv://name`). An existing
    /// member uses these addresses to find the cluster again after its own address, or the
    /// addresses of all other members, have changed.
    pub join: Vec<String>,
    /// Other clusters that may run at the addresses in `join`. A node normally refuses new logins
    /// when it detects an older cluster there; the clusters in this list are exempt.
    pub other_clusters: Vec<ClusterId>,
    /// Commands that this node must never apply. They are added to the skipped commands that
    /// earlier starts have saved in the data directory.
    pub skip_commands: Vec<CommandToSkip>,
    /// The heartbeat interval and election timeouts. Default [`Timers::LOCAL`].
    pub timers: Timers,
    /// Leadership moves to a healthy voter with the highest priority. Default 1.
    pub leader_priority: u32,
    /// The highest level to which this node lets the cluster rise. By default there is no limit.
    pub level_max: LevelLimit,
    /// The largest allowed difference between this node's clock and the median of the voters'
    /// clocks. Default 2 s.
    pub clock_skew_max: Duration,
    /// Approximate memory for the state. Rows that don't fit are read from disk when needed.
    /// Default 1 GiB.
    pub state_memory_bytes: usize,
    /// The store from which the node reads its rows. Default: the native engine.
    pub state_engine: StateEngine,
    /// Bytes of changes in memory that trigger a checkpoint. Default 16 MiB.
    pub checkpoint_bytes: usize,
    /// When the changes held in memory reach this size, the node stops applying entries until a
    /// checkpoint has been written. Default 256 MiB.
    pub overlay_bytes_max: usize,
    /// The minimum growth of the log, in bytes, that triggers a new snapshot (base) file. Default
    /// 256 MiB.
    pub base_bytes_min: u64,
    /// Length of one log segment. Default 64 MiB.
    pub segment_bytes: u64,
    /// How often the leader makes all members compute a digest of their state, to detect
    /// divergence. Default 1 s; zero disables it.
    pub digest_interval: Duration,
    /// How often the leader proposes a sweep, which removes expired rows. Default 1 s; zero turns
    /// it off.
    pub sweep_interval: Duration,
    /// The number of rows that one step examines when it sweeps a revocation by predicate. From 1
    /// to 1,000; default 250.
    pub revocation_step_rows: u32,
    /// Threads of the separate runtime for consensus and peers. Default 1; 0 runs them on the
    /// caller's runtime.
    pub runtime_threads: usize,
    /// Whether to record when each entry was written and applied, as returned by
    /// [`crate::Node::times`]. Default `false`.
    pub records_entry_times: bool,
    /// Whether the node's client port has access control. A cluster whose policy requires access
    /// control adds only such nodes. Default `false`.
    pub has_access_control: bool,
}

/// A base file of at least this size gets an index file, because reading the whole base file would
/// take seconds.
pub(crate) const LARGE_BASE_BYTES: u64 = 64 << 20;
/// Base files below this size are written quickly, so the members don't take turns to write them.
pub(crate) const PERMIT_BYTES_MIN: u64 = 16 << 20;

/// The default leader priority. It also applies to releases that have no such setting.
pub(crate) const LEADER_PRIORITY_DEFAULT: u32 = 1;

/// A leader that has lost its quorum sends nothing for `election_max` times this number, so that
/// the other voters can hold an election. This is the shortest pause that openraft allows. If only
/// this leader can win, because it has the longest log, the cluster waits until the pause ends.
const QUORUM_LOSS_PAUSE_ELECTIONS: u32 = 2;

/// The longest time for which an acknowledged append replaces heartbeats. It spans the pause
/// between the appends to a follower that the majority doesn't need.
const HEARTBEAT_SKIP_WINDOW_MAX: Duration = Duration::from_millis(60);

/// The minimum time for which a node must be unable to serve before it reports itself as not ready.
/// Load balancers should not move clients away from a node merely because of a load spike or a
/// leader change.
const READINESS_TIMEOUT_MIN: Duration = Duration::from_secs(3);
/// A node reports itself as not ready after it has been unable to serve for `election_max` times
/// this number. Replacing an unresponsive leader takes at most twice `election_max`, so a normal
/// failover leaves the node ready.
const READINESS_TIMEOUT_ELECTIONS: u32 = 3;

/// Raft's heartbeat interval and election timeouts. They must be the same on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timers {
    /// The interval of the leader's heartbeats. It must be at least 10 ms, and at least twice as
    /// long as a round trip plus an fsync of the log.
    pub heartbeat: Duration,
    /// The lower bound of the election timeout. It must be at least three heartbeat intervals. A
    /// follower that receives no heartbeat first waits for `election_max`, then for a random time
    /// between `election_min` and `election_max`, and then starts an election.
    pub election_min: Duration,
    /// For this long after a heartbeat, a follower refuses to vote for another node.
    pub election_max: Duration,
}

impl Timers {
    /// For nodes in one region: a silent leader is replaced after 650 to 800 ms.
    pub const LOCAL: Self = Self::from_millis(80, 250, 400);
    /// For round trips of up to 200 ms: a leader is replaced after it has been silent for 1,350 ms.
    pub const REGIONS: Self = Self::from_millis(450, 1_350, 2_000);

    const fn from_millis(heartbeat: u64, election_min: u64, election_max: u64) -> Self {
        Self {
            heartbeat: Duration::from_millis(heartbeat),
            election_min: Duration::from_millis(election_min),
            election_max: Duration::from_millis(election_max),
        }
    }

    /// The longest round trip for which these timers are suitable.
    pub(crate) fn round_trip_max(&self) -> Duration {
        self.heartbeat / 2
    }

    /// The longest fsync with which an election succeeds without a backoff. The candidate's fsync,
    /// a round trip and a voter's fsync follow each other, and must end before its timeout.
    pub(crate) fn fsync_max(&self) -> Duration {
        if PlantedFault::UnnoticedSlowDisk.is_planted() {
            return self.election_max * 10;
        }
        self.election_min / 3
    }

    /// Returns how long a follower waits for a heartbeat before it starts an election, without
    /// waiting for openraft's longer election timeout. Only [`Self::REGIONS`] has such a timeout,
    /// which is three heartbeat intervals. For all other settings, returns `None`, and openraft's
    /// election timeout alone applies.
    pub(crate) fn failover_timeout(&self) -> Option<Duration> {
        (*self == Self::REGIONS).then_some(self.election_min)
    }

    /// Returns how long a node may be unable to serve before it reports itself as not ready. This
    /// is longer than an election takes.
    #[must_use]
    pub fn readiness_timeout(&self) -> Duration {
        READINESS_TIMEOUT_MIN.max(self.election_max * READINESS_TIMEOUT_ELECTIONS)
    }

    /// The leader skips a heartbeat if the follower has acknowledged a request that was sent within
    /// this time. It is below the heartbeat interval, so one heartbeat doesn't replace the next.
    fn heartbeat_skip_window(&self) -> Duration {
        HEARTBEAT_SKIP_WINDOW_MAX.min(self.heartbeat * 3 / 4)
    }

    /// Returns the timeout for a heartbeat's response. It is at least two heartbeat intervals, and
    /// leaves time for another heartbeat before the follower starts an election.
    pub(crate) fn heartbeat_timeout(&self) -> Duration {
        self.election_min * 2 / 3
    }
}

impl NodeConfig {
    /// Creates the default configuration for a single node in `data_dir`.
    #[must_use]
    pub fn new(data_dir: PathBuf, peer_listen: SocketAddr) -> Self {
        Self {
            data_dir,
            encryption_keys: OperatorKeys::default(),
            peer_listen,
            peer_addr: peer_listen.to_string(),
            client_addr: String::new(),
            bootstrap_expect: 1,
            join: Vec::new(),
            other_clusters: Vec::new(),
            skip_commands: Vec::new(),
            timers: Timers::LOCAL,
            leader_priority: LEADER_PRIORITY_DEFAULT,
            level_max: LevelLimit::default(),
            clock_skew_max: Duration::from_secs(2),
            state_memory_bytes: 1 << 30,
            state_engine: StateEngine::default(),
            checkpoint_bytes: 16 << 20,
            overlay_bytes_max: 256 << 20,
            base_bytes_min: 256 << 20,
            segment_bytes: 64 << 20,
            digest_interval: Duration::from_secs(1),
            sweep_interval: Duration::from_secs(1),
            revocation_step_rows: 250,
            runtime_threads: 1,
            records_entry_times: false,
            has_access_control: false,
        }
    }

    /// Returns openraft's configuration. Each setting that differs from the default avoids a
    /// pitfall:
    ///
    /// - `snapshot_policy` is `Never` and `max_in_snapshot_log_to_keep` is huge, because this crate
    ///   compacts the log itself, based on its size in bytes. The default would keep only 1,000
    ///   entries, even with `Never`.
    /// - `enable_leader_restore` is off, because a restarted leader would campaign without a
    ///   pre-vote, and could depose its successor.
    /// - `enable_pre_vote` is on, so that a partitioned node doesn't depose a healthy leader.
    /// - `heartbeat_min_interval` is set, because a heartbeat costs about as much as an append.
    /// - `install_snapshot_timeout` is long, because the snapshot transfer detects stalls itself.
    /// - `quorum_loss_probe_interval` is set, so that a leader without a quorum pauses its
    ///   heartbeats. Otherwise the few nodes that still receive them would never vote for another
    ///   candidate.
    pub(crate) fn to_openraft_config(&self, cluster: String) -> openraft::Config {
        // Fault injection for tests. In normal operation, `slowdown` is 1.
        let slowdown = if PlantedFault::LateElection.is_planted() { 20 } else { 1 };
        openraft::Config {
            cluster_name: cluster,
            heartbeat_interval: millis(self.timers.heartbeat),
            heartbeat_min_interval: Some(millis(self.timers.heartbeat_skip_window())),
            election_timeout_min: millis(self.timers.election_min * slowdown),
            election_timeout_max: millis(self.timers.election_max * slowdown),
            quorum_loss_probe_interval: Some(millis(
                self.timers.election_max * QUORUM_LOSS_PAUSE_ELECTIONS * slowdown,
            )),
            install_snapshot_timeout: millis(Duration::from_secs(60 * 60)),
            max_payload_entries: 256,
            snapshot_policy: openraft::SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX / 4,
            enable_leader_restore: Some(false),
            enable_pre_vote: Some(true),
            backoff: Some("50ms 100ms 200ms ..500ms".to_owned()),
            ..openraft::Config::default()
        }
    }
}
