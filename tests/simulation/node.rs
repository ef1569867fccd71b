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
use jeton_raft::{Clock, Seams};
use jeton_server::config::Timing;
use jeton_server::{App, Config};
use jeton_storage::disk::MemDisk;
use parking_lot::Mutex;

use crate::network::{Simulated, listen};
use crate::regions::Regions;
use crate::{work, world};

/// The port for clients; the next one is for peers.
const PORT: u16 = 7_401;
/// The host number on which all callers run.
pub const CALLERS: usize = 100;
/// The Unix time at which every simulation starts.
const EPOCH_MS: u64 = 1_800_000_000_000;

/// A machine with a disk and a clock.
pub struct Machine {
    /// The node number, starting at 1.
    pub number: usize,
    pub disk: MemDisk,
    clock: Arc<WrongClock>,
    /// The highest level that the installed release supports.
    level: Cell<Level>,
    /// The maximum fsync latency, in milliseconds.
    slow_ms: Rc<Cell<u64>>,
    /// Whether the server is known to be down.
    pub is_down: Cell<bool>,
    /// Whether a disk fault was injected, which allows the server to stop.
    pub is_excused: Cell<bool>,
    /// Why the server has stopped.
    pub why: RefCell<Option<String>>,
}

/// The configuration of a simulated cluster.
#[derive(Debug, Clone, Copy)]
pub struct Cluster {
    pub voters: usize,
    pub timing: Timing,
    /// Without regions, each message takes a random time.
    pub regions: Option<Regions>,
    /// Whether the membership changes. If so, a spare node waits to be added.
    pub changes: bool,
    /// Whether all members know the commands of the Redis protocol.
    pub keys: bool,
    /// Whether callers test local checks instead of running the workloads.
    pub local_checks: bool,
    /// Whether callers only test long outages, on nodes that write neither sweeps nor digests.
    pub only_outages: bool,
    /// The minimum number of workload calls. Each workload runs on at least one object.
    pub operations: usize,
}

/// A node's view of simulated time, with injected skew, drift and freezes.
#[derive(Default)]
struct WrongClock {
    ahead_ms: AtomicI64,
    /// How much slower the uptime clock runs than the nodes' timers, in percent.
    slow_percent: u32,
    /// The time at which the process was frozen. The clock shows this time until it resumes.
    still_since: Mutex<Option<Duration>>,
}

impl WrongClock {
    fn now(&self) -> Duration {
        self.still_since.lock().unwrap_or_else(world::now)
    }
}

impl Clock for WrongClock {
    fn wall(&self) -> UnixMs {
        let now = EPOCH_MS + u64::try_from(self.now().as_millis()).expect("a short simulation");
        UnixMs(now.saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed)))
    }

    fn uptime(&self) -> Duration {
        Duration::from_secs(1_000) + self.now() * (100 - self.slow_percent) / 100
    }
}

/// Returns a node's IP address.
pub fn address(number: usize) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, u8::try_from(number).expect("few nodes")))
}

/// Returns the address of a node's client port.
pub fn client_address(number: usize) -> SocketAddr {
    SocketAddr::new(address(number), PORT)
}

/// Returns the address of a node's peer port.
pub fn peer_address(number: usize) -> SocketAddr {
    SocketAddr::new(address(number), PORT + 1)
}

impl Machine {
    pub fn new(number: usize, level: Level, slow_percent: u32) -> Rc<Self> {
        Rc::new(Self {
            number,
            disk: MemDisk::new(),
            clock: Arc::new(WrongClock { slow_percent, ..WrongClock::default() }),
            level: Cell::new(level),
            slow_ms: Rc::default(),
            is_down: Cell::new(false),
            is_excused: Cell::new(false),
            why: RefCell::new(None),
        })
    }

    /// Sets the wall clock's skew.
    pub fn set_clock(&self, ahead_ms: i64) {
        self.clock.ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }

    /// Stops the clocks that the process sees, or lets them jump to the present.
    pub fn set_still(&self, is_still: bool) {
        let since = is_still.then(|| self.clock.now());
        *self.clock.still_since.lock() = since;
    }

    pub fn is_still(&self) -> bool {
        self.clock.still_since.lock().is_some()
    }

    /// Installs the newest release for the next start. Returns whether it was an older one.
    pub fn upgrade(&self) -> bool {
        self.level.replace(Level::KNOWN) < Level::KNOWN
    }

    pub fn set_slowness(&self, slow_ms: u64) {
        self.slow_ms.set(slow_ms);
    }

    /// Clears the disk faults: slow fsyncs, failing fsyncs and the space limit.
    pub fn mend(&self) {
        self.slow_ms.set(0);
        self.disk.fail_syncs(false);
        self.disk.limit(None);
    }

    /// Runs a server until it fails or crashes. Nodes beyond the initial voters wait to be added.
    pub async fn serve(self: Rc<Self>, cluster: Cluster) -> turmoil::Result {
        work::with_disk(Rc::clone(&self.slow_ms));
        let ended = self.run(cluster).await;
        *self.why.borrow_mut() = Some(match ended {
            Ok(()) => "it ended".to_owned(),
            Err(error) => format!("{error:#}"),
        });
        Ok(())
    }

    async fn run(&self, cluster: Cluster) -> anyhow::Result<()> {
        let founds = self.number <= cluster.voters;
        let seams = Seams {
            disk: Arc::new(self.disk.clone()),
            clock: self.clock.clone(),
            connector: Arc::new(Simulated),
            peer_connections: Some(listen(PORT + 1).await?),
            level: self.level.get(),
            ..Seams::default()
        };
        let mut config = Config::default();
        config.data_dir = PathBuf::from("/data");
        config.client_listen = client_address(self.number);
        config.peer_listen = peer_address(self.number);
        config.timing = cluster.timing;
        if founds {
            config.bootstrap_expect = cluster.voters;
            config.join = (1..=cluster.voters).map(|it| peer_address(it).to_string()).collect();
        } else {
            config.bootstrap_expect = 0;
        }
        if cluster.only_outages {
            config.sweep_every_ms = 0;
            config.digest_every_ms = 0;
        }
        config.consensus_threads = 0;
        config.state_memory_bytes = 64 << 20;
        // Small, so that there are many segments, checkpoints and base files.
        config.log_segment_bytes = 256 << 10;
        config.checkpoint_bytes = 128 << 10;
        config.overlay_bytes_max = 4 << 20;
        config.base_bytes_min = 256 << 10;
        let app = App::build_simulated(seams, listen(PORT).await?, config).await?;
        Ok(app.run(std::future::pending()).await?)
    }
}
