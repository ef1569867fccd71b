//! Bootstrap tests, with real sockets and in-memory disks. A crash drops the node and keeps its
//! disk. To test a crash at a given step, a test prepares the disk as that crash would leave it.

mod first_start;
mod init;
mod joining;
mod names;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use jeton_core::ids::{ClusterId, Position};
use jeton_storage::data_dir::{DataDir, ExpectedOwner};
use jeton_storage::disk::{Disk, MemDisk};
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::TcpListenerStream;

use super::{BootstrapError, BootstrapFlags, BootstrapOutcome, StartProgress, bootstrap_node};
use crate::peer::handler::{
    ClusterView, Forwarded, HealthReport, Introduction, IntroductionResponse, IntroductionResult,
    NodeIdentity, PeerHandler, ReadIndexError, ReportResponse,
};
use crate::peer::join_handler::JoinHandler;
use crate::peer::resolver::Resolver;
use crate::peer::{PeerServer, TcpConnector};
use crate::store::{Raft, Snapshot};
use crate::types::leadership::{ConfirmedIndex, LeadershipId, NotLeader};
use crate::types::reply_sink::ReplySink;
use crate::types::{Member, NodeId, Vote};

/// Timeout of every wait in these tests.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A stub for the peer handler of a running node. These tests exercise only the join handler.
struct StubHandler;

#[tonic::async_trait]
impl PeerHandler for StubHandler {
    fn identity(&self) -> (ClusterId, NodeId) {
        panic!("only the join handler is under test")
    }
    fn raft(&self) -> &Raft {
        panic!("only the join handler is under test")
    }
    fn persisted_vote(&self) -> Result<Option<Vote>, ReadIndexError> {
        Ok(None)
    }
    fn handle_forwarded(&self, _: NodeId, _: Vec<Forwarded>, _: Arc<dyn ReplySink>) {}
    fn promises(&self, _: NodeId) -> futures::stream::BoxStream<'static, crate::types::LogId> {
        Box::pin(futures::stream::empty())
    }

    async fn read_index(
        &self,
        _: Option<LeadershipId>,
        _: Instant,
    ) -> Result<ConfirmedIndex, ReadIndexError> {
        Err(ReadIndexError::Stopping)
    }
    async fn serve_relayed_read(&self, _: Bytes, _: Instant) -> Option<Bytes> {
        None
    }
    async fn wait_applied(&self, _: Position, _: Instant) -> bool {
        false
    }
    fn health_report(&self, _: HealthReport) -> Result<ReportResponse, NotLeader> {
        Err(NotLeader { leader: None })
    }
    fn has_log_space(&self, _bytes: usize) -> bool {
        true
    }

    fn incoming_dir(&self) -> PathBuf {
        PathBuf::new()
    }
    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(MemDisk::new())
    }
    async fn verify_snapshot(&self, _: &Snapshot) -> Result<(), String> {
        Ok(())
    }
    fn cluster_view(&self) -> ClusterView {
        ClusterView::default()
    }

    async fn handle_introduction(&self, _: Introduction) -> IntroductionResponse {
        IntroductionResponse {
            result: IntroductionResult::RetryLater("it knows nobody".to_owned()),
            members: Vec::new(),
        }
    }
}

/// Returns unused addresses, sorted as the bootstrap sorts them.
async fn free_addresses(count: usize) -> Vec<String> {
    let mut listeners = Vec::new();
    for _ in 0..count {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let mut sorted: Vec<_> =
        listeners.iter().map(|l| l.local_addr().unwrap().to_string()).collect();
    sorted.sort();
    sorted
}

fn member(address: &str) -> Member {
    Member { peer_addr: address.to_owned(), client_addr: format!("client-of-{address}") }
}

fn flags(addresses: &[String]) -> BootstrapFlags {
    // Reverse and duplicate the addresses, to check that the bootstrap sorts and deduplicates them.
    let join = addresses.iter().rev().chain(addresses).cloned().collect();
    BootstrapFlags { expect: addresses.len(), join }
}

fn open_data_dir(disk: &MemDisk) -> DataDir {
    DataDir::open(Arc::new(disk.clone()), Path::new("/data"), ExpectedOwner::default()).unwrap()
}

/// Returns a disk with a stored `identity` but no log, as a crash during the bootstrap leaves it.
fn stamped_disk(identity: NodeIdentity) -> MemDisk {
    let disk = MemDisk::new();
    open_data_dir(&disk).stamp(identity.cluster, identity.node).unwrap();
    disk
}

fn read_stamp(disk: &MemDisk) -> Option<NodeIdentity> {
    open_data_dir(disk).current_stamp().map(|s| NodeIdentity { cluster: s.cluster, node: s.node })
}

/// A test node that serves only the bootstrap requests of the peer protocol.
struct Node {
    join_handler: Arc<JoinHandler>,
    server: JoinHandle<()>,
    stop: Option<oneshot::Sender<()>>,
    resolver: Arc<FakeResolver>,
}

/// A fake DNS resolver with one host name and one SRV name, which resolve to these addresses.
#[derive(Default)]
struct FakeResolver(parking_lot::Mutex<Vec<String>>);

impl Resolver for FakeResolver {
    fn resolve_host(
        &self,
        host: String,
        port: u16,
    ) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        assert_eq!(host, "jeton");
        let configured_addresses =
            self.0.lock().iter().map(|address| address.parse().unwrap()).collect();
        let socket_addresses: Vec<SocketAddr> = configured_addresses;
        Box::pin(async move {
            Ok(socket_addresses
                .into_iter()
                .filter(|address| port == 0 || address.port() == port)
                .collect())
        })
    }

    fn resolve_srv(&self, name: String) -> BoxFuture<'static, io::Result<Vec<(String, u16)>>> {
        assert_eq!(name, "_peer._tcp.jeton");
        let ports = self
            .0
            .lock()
            .iter()
            .map(|address| address.parse::<SocketAddr>().unwrap().port())
            .collect::<Vec<_>>();
        Box::pin(
            async move { Ok(ports.into_iter().map(|port| ("jeton".to_owned(), port)).collect()) },
        )
    }
}

impl Node {
    /// Starts a node. `formed` means that it already has a log.
    async fn start(address: &str, disk: &MemDisk, formed: bool) -> Self {
        static NEXT_BOOT_ID: AtomicU64 = AtomicU64::new(1);
        let boot_id = NEXT_BOOT_ID.fetch_add(1, Ordering::Relaxed);
        let listener = TcpListener::bind(address).await.unwrap();
        let join_handler =
            JoinHandler::new(Arc::new(open_data_dir(disk)), member(address), formed, boot_id);
        let join_handler = Arc::new(join_handler);

        let server = PeerServer::<StubHandler>::new(join_handler.clone());
        let (stop, stop_rx) = oneshot::channel::<()>();
        let server = tokio::spawn(async move {
            let shutdown = async { drop(stop_rx.await) };
            server.serve(TcpListenerStream::new(listener), shutdown).await.unwrap();
        });
        Self { join_handler, server, stop: Some(stop), resolver: Arc::default() }
    }

    /// Runs the bootstrap in the background.
    fn spawn_bootstrap(
        &self,
        flags: BootstrapFlags,
    ) -> JoinHandle<Result<BootstrapOutcome, BootstrapError>> {
        self.spawn_bootstrap_with_progress(flags).1
    }

    /// Runs the bootstrap in a background task. Also returns its [`StartProgress`], through which a
    /// test can submit init requests.
    fn spawn_bootstrap_with_progress(
        &self,
        flags: BootstrapFlags,
    ) -> (Arc<StartProgress>, JoinHandle<Result<BootstrapOutcome, BootstrapError>>) {
        let join_handler = self.join_handler.clone();
        let progress = StartProgress::new(join_handler.member().peer_addr.clone(), flags);
        let shared_progress = progress.clone();
        let connector = Arc::new(TcpConnector);
        let resolver = self.resolver.clone();
        let clock = Arc::new(crate::time::clock::SystemClock);

        let bootstrap_task = tokio::spawn(async move {
            bootstrap_node(&join_handler, connector, resolver, clock, &shared_progress).await
        });
        (progress, bootstrap_task)
    }

    /// Makes the node a member of a running cluster with these members.
    fn act_as_member(&self, members: &[(NodeId, String)]) {
        let members = members.iter().map(|(id, address)| (*id, member(address))).collect();
        let view = ClusterView { members, leader: Some(1), ..ClusterView::default() };
        self.join_handler.set_formed();
        self.join_handler.set_view_source(Arc::new(move || view.clone()));
    }

    /// Simulates a crash: aborts the bootstrap task and stops the server, but keeps the disk.
    async fn crash(
        mut self,
        bootstrap_task: Option<JoinHandle<Result<BootstrapOutcome, BootstrapError>>>,
    ) {
        if let Some(bootstrap_task) = bootstrap_task {
            bootstrap_task.abort();
            let _ = bootstrap_task.await;
        }

        self.stop.take().unwrap().send(()).unwrap();
        timeout(TEST_TIMEOUT, self.server).await.unwrap().unwrap();

        // An offer that is still being handled keeps the data directory locked. Wait for it, so
        // that the test can open the directory again.
        let deadline = Instant::now() + TEST_TIMEOUT;
        while Arc::strong_count(&self.join_handler) > 1 {
            assert!(Instant::now() < deadline, "the join handler is still in use");
            tokio::task::yield_now().await;
        }
    }
}

async fn expect_formed(
    bootstrap_task: JoinHandle<Result<BootstrapOutcome, BootstrapError>>,
) -> BootstrapOutcome {
    timeout(TEST_TIMEOUT, bootstrap_task).await.unwrap().unwrap().unwrap()
}

async fn expect_failure(
    bootstrap_task: JoinHandle<Result<BootstrapOutcome, BootstrapError>>,
) -> BootstrapError {
    timeout(TEST_TIMEOUT, bootstrap_task).await.unwrap().unwrap().unwrap_err()
}

/// Waits until a condition holds.
async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {description}");
        tokio::task::yield_now().await;
    }
}
