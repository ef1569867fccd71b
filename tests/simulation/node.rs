//! A simulated server and its machine, which persists across restarts.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use jeton_core::ids::UnixMs;
use jeton_core::level::Level;
use jeton_raft::{Clock, NodeDependencies};
use jeton_server::config::Timing;
use jeton_server::{App, Config};
use jeton_storage::disk::MemDisk;
use parking_lot::Mutex;

use crate::network::{SimulatedNetwork, host_name, listen};
use crate::regions::RegionRoundTrips;
use crate::{work, world};

/// The client port of every node. The peer port is `CLIENT_PORT + 1`.
const CLIENT_PORT: u16 = 7_401;
/// The host number on which all callers run.
pub const CALLERS_HOST: usize = 100;
/// The host number of a node that forms an unrelated cluster by itself.
pub const FOREIGN_HOST: usize = 50;
/// The data directory of every node.
pub const DATA_DIR: &str = "/data";
/// The Unix time at which every simulation starts.
const EPOCH_MS: u64 = 1_800_000_000_000;
/// The largest drift of a clock that local checks tolerate.
const DRIFT_PERCENT: u32 = 5;

/// A machine with a disk and a clock.
pub struct Machine {
    /// The node number, starting at 1.
    pub number: usize,
    disk: RefCell<MemDisk>,
    /// Whether all background jobs that need the disk wait.
    pub is_disk_hung: Cell<bool>,
    /// The time that each fsync of the log takes in addition to its random delay.
    pub extra_fsync_time: Cell<Duration>,
    /// The setting `leader_priority`.
    pub leader_priority: Cell<u32>,
    clock: Arc<SimulatedClock>,
    /// The highest level that the installed release supports.
    level: Cell<Level>,
    /// The maximum fsync latency, in milliseconds.
    fsync_delay_ms: Cell<u64>,
    /// Whether the server is known to be down.
    pub is_down: Cell<bool>,
    /// Whether a disk fault was injected. If so, a server that stops by itself doesn't fail the
    /// test.
    pub may_stop: Cell<bool>,
    /// Why the server has stopped.
    pub stop_reason: RefCell<Option<String>>,
}

/// The configuration of a simulated cluster.
#[derive(Debug, Clone, Copy)]
pub struct ClusterConfig {
    pub voters: usize,
    pub timing: Timing,
    /// The round-trip times between the nodes' regions. If `None`, each message has a random
    /// latency.
    pub regions: Option<RegionRoundTrips>,
    /// Whether a spare node waits to be added.
    pub has_spare_node: bool,
    /// Whether all members run a release that supports the Redis protocol.
    pub supports_redis: bool,
    /// Whether nodes answer token checks from their own state.
    pub local_checks: bool,
    /// Whether periodic sweeps and state digests are off, so that an idle cluster has nothing to
    /// write to its log.
    pub is_quiet: bool,
    /// The chance in percent that a node with an older release is upgraded when it restarts.
    pub upgrade_percent: u32,
    /// Whether the nodes know each other by host names instead of IP addresses.
    pub has_host_names: bool,
    /// Whether even the smallest base files get an index file, and are written in turns.
    pub treats_bases_as_large: bool,
    /// Whether a disk may hang. Only compaction writes checkpoints then. Otherwise the simulated
    /// applier would write them itself, and would fsync the log although the disk hangs.
    pub may_hang_disks: bool,
}

impl ClusterConfig {
    /// Three voters in one data centre.
    pub const PLAIN: Self = Self {
        voters: 3,
        timing: Timing::Local,
        regions: None,
        has_spare_node: false,
        supports_redis: true,
        local_checks: false,
        is_quiet: false,
        upgrade_percent: 0,
        has_host_names: true,
        treats_bases_as_large: true,
        may_hang_disks: false,
    };

    /// Returns the number of nodes, including the spare node.
    pub fn nodes(&self) -> usize {
        self.voters + usize::from(self.has_spare_node)
    }

    /// Returns the peer address that a node advertises.
    pub fn advertised_address(&self, number: usize) -> String {
        let address = peer_address(number);
        if self.has_host_names {
            format!("{}:{}", host_name(number), address.port())
        } else {
            address.to_string()
        }
    }
}

/// A node's view of simulated time, with injected skew, drift and freezes.
#[derive(Default)]
struct SimulatedClock {
    ahead_ms: AtomicI64,
    drift: Mutex<Drift>,
    /// If the node's process is frozen, the time at which the freeze began. The clock keeps showing
    /// that time until the process resumes.
    frozen_since: Mutex<Option<Duration>>,
}

/// The time that a slow uptime clock loses against the simulated time, which drives all timers.
#[derive(Default)]
struct Drift {
    /// The time lost in earlier periods of drift.
    lost: Duration,
    /// The start of the current period of drift.
    since: Option<Duration>,
}

impl Drift {
    fn lost_at(&self, now: Duration) -> Duration {
        let period = self.since.map_or(Duration::ZERO, |since| now.saturating_sub(since));
        self.lost + period * DRIFT_PERCENT / 100
    }
}

impl SimulatedClock {
    fn now(&self) -> Duration {
        self.frozen_since.lock().unwrap_or_else(world::now)
    }
}

impl Clock for SimulatedClock {
    fn wall(&self) -> UnixMs {
        let now = EPOCH_MS + u64::try_from(self.now().as_millis()).expect("the time fits a u64");
        UnixMs(now.saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed)))
    }

    fn uptime(&self) -> Duration {
        Duration::from_secs(1_000) + self.now() - self.drift.lock().lost_at(self.now())
    }
}

/// Returns a node's IP address.
pub fn address(number: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, u8::try_from(number).expect("host numbers fit a byte")))
}

/// Returns the address of a node's client port.
pub fn client_address(number: usize) -> SocketAddr {
    SocketAddr::new(address(number), CLIENT_PORT)
}

/// Returns the address of a node's peer port.
pub fn peer_address(number: usize) -> SocketAddr {
    SocketAddr::new(address(number), CLIENT_PORT + 1)
}

impl Machine {
    pub fn new(number: usize, level: Level) -> Rc<Self> {
        Rc::new(Self {
            number,
            disk: RefCell::default(),
            is_disk_hung: Cell::new(false),
            extra_fsync_time: Cell::default(),
            leader_priority: Cell::new(1),
            clock: Arc::default(),
            level: Cell::new(level),
            fsync_delay_ms: Cell::new(0),
            is_down: Cell::new(false),
            may_stop: Cell::new(false),
            stop_reason: RefCell::new(None),
        })
    }

    pub fn disk(&self) -> MemDisk {
        self.disk.borrow().clone()
    }

    /// Gives a stopped machine another disk.
    pub fn replace_disk(&self, disk: MemDisk) {
        self.disk.replace(disk);
    }

    /// Sets the wall clock's skew.
    pub fn set_clock(&self, ahead_ms: i64) {
        self.clock.ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }

    pub fn wall_time(&self) -> UnixMs {
        self.clock.wall()
    }

    /// Makes the uptime clock run slow, or at its normal speed.
    pub fn set_drifting(&self, is_drifting: bool) {
        let now = self.clock.now();
        let mut drift = self.clock.drift.lock();
        *drift = Drift { lost: drift.lost_at(now), since: is_drifting.then_some(now) };
    }

    /// Freezes or unfreezes the node's clocks. When unfrozen, they jump to the current simulated
    /// time.
    pub fn set_frozen(&self, is_frozen: bool) {
        let frozen_since = is_frozen.then(|| self.clock.now());
        *self.clock.frozen_since.lock() = frozen_since;
    }

    pub fn is_frozen(&self) -> bool {
        self.clock.frozen_since.lock().is_some()
    }

    pub fn has_older_release(&self) -> bool {
        self.level.get() < Level::KNOWN
    }

    /// Installs the newest release for the next start. Returns whether the machine had an older
    /// release before.
    pub fn upgrade(&self) -> bool {
        self.level.replace(Level::KNOWN) < Level::KNOWN
    }

    pub fn fsync_delay_ms(&self) -> u64 {
        self.fsync_delay_ms.get()
    }

    pub fn set_fsync_delay(&self, fsync_delay_ms: u64) {
        self.fsync_delay_ms.set(fsync_delay_ms);
    }

    /// Clears the disk faults: slow fsyncs, failing fsyncs and the space limit.
    pub fn repair_disk(&self) {
        self.fsync_delay_ms.set(0);
        self.disk().fail_syncs(false);
        self.disk().limit(None);
    }

    /// Runs a server until it fails or crashes. Nodes beyond the initial voters wait to be added.
    pub async fn serve(self: Rc<Self>, cluster: ClusterConfig) -> turmoil::Result {
        work::register(Rc::clone(&self));
        let result = self.run(cluster).await;
        *self.stop_reason.borrow_mut() = Some(match result {
            Ok(()) => "the server stopped without an error".to_owned(),
            Err(error) => format!("{error:#}"),
        });
        Ok(())
    }

    async fn run(&self, cluster: ClusterConfig) -> anyhow::Result<()> {
        let mut dependencies = NodeDependencies {
            disk: Arc::new(self.disk()),
            clock: self.clock.clone(),
            connector: Arc::new(SimulatedNetwork),
            resolver: Arc::new(SimulatedNetwork),
            peer_connections: Some(listen(CLIENT_PORT + 1).await?),
            level: self.level.get(),
            ..NodeDependencies::default()
        };
        if cluster.treats_bases_as_large {
            dependencies.index_bytes_min = 0;
            dependencies.permit_bytes_min = 0;
        }

        let clients = listen(CLIENT_PORT).await?;
        let app = App::build_simulated(dependencies, clients, self.config(cluster)).await?;
        Ok(app.run(std::future::pending()).await?)
    }

    fn config(&self, cluster: ClusterConfig) -> Config {
        let mut config = Config::default();
        config.data_dir = PathBuf::from(DATA_DIR);
        config.client_listen = client_address(self.number);
        config.peer_listen = peer_address(self.number);
        config.timing = cluster.timing;
        config.peer_advertise = cluster.advertised_address(self.number);
        config.leader_priority = self.leader_priority.get();
        if self.number == FOREIGN_HOST {
            config.bootstrap_expect = 1;
        } else if self.number <= cluster.voters {
            config.bootstrap_expect = cluster.voters;
            config.join =
                (1..=cluster.voters).map(|node| cluster.advertised_address(node)).collect();
        } else {
            config.bootstrap_expect = 0;
        }

        if cluster.is_quiet {
            config.sweep_every_ms = 0;
            config.digest_every_ms = 0;
        }

        // Start no threads, because the whole simulation must run on one.
        config.consensus_threads = 0;
        config.state_memory_bytes = 64 << 20;

        // Use small files, so that even a short run creates many log segments, checkpoints and base
        // files.
        config.log_segment_bytes = 256 << 10;
        config.base_bytes_min = 256 << 10;
        if !cluster.may_hang_disks {
            config.checkpoint_bytes = 128 << 10;
            config.overlay_bytes_max = 4 << 20;
        }
        config
    }
}
