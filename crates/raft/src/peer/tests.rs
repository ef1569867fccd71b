//! Tests the real peer server and its clients over loopback sockets. The server calls a fake node.

mod append;
mod forward;
mod identity;
mod snapshot;
mod votes;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use jeton_core::health::ProblemKind;
use jeton_core::ids::{ClusterId, Position, UnixMs};
use jeton_core::level::Level;
use jeton_core::reply::StateDigest;
use jeton_storage::data_dir::{DataDir, ExpectedOwner};
use jeton_storage::disk::{Disk, MemDisk};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::TcpListenerStream;

use super::client::connect::TcpConnector;
use super::handler::{
    Candidacy, ClusterHealth, ClusterView, Forwarded, HealthReport, Introduction,
    IntroductionResponse, IntroductionResult, MemberHealth, NodeIdentity, PeerHandler,
    ReadIndexError, ReportResponse, RoundTrip,
};
use super::server::openraft_calls::{AppendRequests, AppendResults, ConsensusStopped, RaftRpc};
use super::{PeerServer, Peers, RunningNode};
use crate::peer::join_handler::JoinHandler;
use crate::store::snapshot::SnapshotFile;
use crate::store::{Raft, Snapshot};
use crate::types::alarm::Alarm;
use crate::types::leadership::{ConfirmedIndex, LeadershipId, NotLeader};
use crate::types::reply_sink::ReplySink;
use crate::types::{
    Entry, LogId, Member, NodeId, Payload, Proposal, SnapshotMeta, TypeConfig, Vote, log_id,
};

/// Returns a `ClusterHealth` with every field set.
fn full_cluster_health(node: NodeId) -> ClusterHealth {
    let detailed_health = MemberHealth {
        node_id: node,
        lag_entries: Some(7),
        symptoms: Some(super::handler::Symptoms { lag_ms: 5, ..Default::default() }),
        silent_ms: Some(9_000),
        clock_skew_ms: Some(-3),
        level: Some(4),
        level_max: Some(3),
        disk_full: Some(true),
        release: "0.2.0+12ab".to_owned(),
        report: Bytes::from_static(b"up"),
        candidacy: Some(Candidacy {
            priority: 2,
            ready: true,
            round_trips: vec![RoundTrip { node_id: 99, micros: 65_000 }],
            sync_stalled: true,
            backing_off: true,
            last_log_index: 12,
        }),
    };
    let unknown_health = MemberHealth { node_id: 99, ..MemberHealth::default() };
    let alarm = Alarm::new(ProblemKind::DiskLow, "its disk has 3 MiB left".to_owned())
        .with_advice("tidy up");
    ClusterHealth {
        writes_refused: Some(3),
        members: vec![detailed_health, unknown_health],
        alarms: vec![(99, alarm)],
    }
}

const CLUSTER: ClusterId = ClusterId([7; 16]);
/// The node that the tests call.
const SERVER: NodeId = 2;
/// The node id of the caller in these tests.
const CLIENT: NodeId = 1;
/// Timeout of every wait in these tests.
const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A batch that the fake node received: the sender's id, the forwarded commands, and the sink for
/// their replies.
type ForwardedBatch = (NodeId, Vec<Forwarded>, Arc<dyn ReplySink>);

/// A [`PeerHandler`] with canned responses, which tests can configure.
struct FakeNode {
    disk: MemDisk,
    batches: mpsc::UnboundedSender<ForwardedBatch>,
    /// The result that `verify_snapshot` returns.
    verify_result: Mutex<Result<(), String>>,
    /// Free space in the log, in bytes.
    log_space: AtomicUsize,
    /// The persisted vote.
    vote: Mutex<Option<Vote>>,
}

/// The time that a [`FakeRaft`] takes to sync its vote.
const VOTE_SYNC_TIME: Duration = Duration::from_millis(20);

fn incoming_snapshot_dir() -> PathBuf {
    PathBuf::from("/node/incoming")
}

#[tonic::async_trait]
impl PeerHandler for FakeNode {
    fn identity(&self) -> (ClusterId, NodeId) {
        (CLUSTER, SERVER)
    }

    fn raft(&self) -> &Raft {
        panic!("the fake node has no openraft: its consensus is a FakeRaft")
    }

    fn persisted_vote(&self) -> Result<Option<Vote>, ReadIndexError> {
        Ok(*self.vote.lock())
    }

    fn handle_forwarded(
        &self,
        from: NodeId,
        commands: Vec<Forwarded>,
        replies: Arc<dyn ReplySink>,
    ) {
        // The test may already have dropped the receiver.
        let _ = self.batches.send((from, commands, replies));
    }

    fn promises(&self, _: NodeId) -> futures::stream::BoxStream<'static, crate::types::LogId> {
        Box::pin(futures::stream::empty())
    }

    async fn read_index(
        &self,
        _: Option<LeadershipId>,
        deadline: Instant,
    ) -> Result<ConfirmedIndex, ReadIndexError> {
        if deadline <= Instant::now() {
            return Err(ReadIndexError::NoQuorum);
        }
        Ok(ConfirmedIndex { index: 77, term: 5, stamp: UnixMs(1234) })
    }

    async fn serve_relayed_read(&self, operation: Bytes, _: Instant) -> Option<Bytes> {
        (operation != "unservable read").then_some(operation)
    }

    async fn wait_applied(&self, position: Position, deadline: Instant) -> bool {
        if position <= Position(77) {
            return true;
        }
        tokio::time::sleep_until(deadline).await;
        false
    }

    fn health_report(&self, report: HealthReport) -> Result<ReportResponse, NotLeader> {
        // A wall clock of 0 makes this fake respond as a follower.
        if report.wall == UnixMs(0) {
            let member = Member { peer_addr: "third:1".into(), client_addr: "third:2".into() };
            return Err(NotLeader { leader: Some((3, member)) });
        }

        // Copy the report's values into the response, so that tests can check what arrived.
        let mut agreed_digests = report.digests;
        agreed_digests.push((Position(report.applied), StateDigest(u128::from(report.node))));
        let known_address = Some("first:1".to_owned());
        let mut cluster = full_cluster_health(report.node);
        cluster.members[0].report = report.report;
        let cluster = Some(cluster);
        let median_wall_time = Some(report.wall);
        let clock = report.clock;
        Ok(ReportResponse {
            median: median_wall_time,
            clock,
            agreed: agreed_digests,
            known_address,
            cluster,
            base_turn_taken: false,
        })
    }

    fn has_log_space(&self, bytes: usize) -> bool {
        bytes <= self.log_space.load(Ordering::Relaxed)
    }

    fn incoming_dir(&self) -> PathBuf {
        incoming_snapshot_dir()
    }

    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.clone())
    }

    async fn verify_snapshot(&self, received: &Snapshot) -> Result<(), String> {
        let file = &received.snapshot;
        assert_eq!(self.disk.content(&file.path).map(|c| c.len() as u64), Some(file.bytes));
        self.verify_result.lock().clone()
    }

    fn cluster_view(&self) -> ClusterView {
        ClusterView::default()
    }

    async fn handle_introduction(&self, _: Introduction) -> IntroductionResponse {
        IntroductionResponse {
            result: IntroductionResult::RetryLater("no members are known".to_owned()),
            members: Vec::new(),
        }
    }
}

/// A stand-in for openraft that records the appends and snapshots that it receives.
#[derive(Default)]
struct FakeRaft {
    /// Last index of each append request, in order.
    appended: watch::Sender<Vec<u64>>,
    /// Responses are withheld until this many requests have arrived.
    requests_before_response: usize,
    installed: Mutex<Vec<(SnapshotMeta, Vec<u8>)>>,
    disk: Option<MemDisk>,
}

#[tonic::async_trait]
impl RaftRpc for FakeRaft {
    fn append(&self, requests: AppendRequests) -> AppendResults {
        let appended = self.appended.clone();
        let requests_before_response = self.requests_before_response;

        // Consume the requests in a separate task, as openraft does.
        let (sender, responses) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let mut requests = requests;
            while let Some(request) = requests.next().await {
                let last_log_id = request.entries.last().map(|e| e.log_id).or(request.prev_log_id);
                appended.send_modify(|seen| seen.push(last_log_id.map_or(0, |id| id.index)));
                if sender.send(last_log_id).is_err() {
                    break;
                }
            }
        });

        let appended_receiver = self.appended.subscribe();
        futures::stream::unfold(
            (responses, appended_receiver),
            move |(mut responses, mut seen)| async move {
                let last = responses.recv().await?;
                seen.wait_for(|seen| seen.len() >= requests_before_response).await.ok()?;
                Some((Ok(Ok(last)), (responses, seen)))
            },
        )
        .boxed()
    }

    async fn vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, ConsensusStopped> {
        tokio::time::sleep(VOTE_SYNC_TIME).await;
        // Refusing shows a test that the transferring leader's vote has arrived.
        let is_granted = request.leadership_transfer_from != Some(leader_vote());
        Ok(VoteResponse::new(request.vote, request.last_log_id, is_granted))
    }

    async fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, ConsensusStopped> {
        Ok(VoteResponse::new(request.vote, None, false))
    }

    async fn transfer_leader(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<TransferLeaderResponse<TypeConfig>, ConsensusStopped> {
        assert_eq!(*request.to_node_id(), SERVER);
        Ok(Err(openraft::raft::TransferLeaderError::LogNotFlushed {
            expected: request.last_log_id().copied(),
            actual: None,
        }))
    }

    async fn install(&self, vote: Vote, file: Snapshot) -> Result<Vote, ConsensusStopped> {
        let Snapshot { meta, snapshot: file } = file;
        let disk = self.disk.as_ref().ok_or_else(|| ConsensusStopped("no disk".to_owned()))?;
        let content =
            disk.content(&file.path).ok_or_else(|| ConsensusStopped("no file".to_owned()))?;
        self.installed.lock().push((meta, content));
        Ok(vote)
    }
}

/// A running server.
struct TestServer {
    address: String,
    server: PeerServer<FakeNode>,
    handler: Arc<FakeNode>,
    raft: Arc<FakeRaft>,
    batches: mpsc::UnboundedReceiver<ForwardedBatch>,
    stop: Option<oneshot::Sender<()>>,
    task: JoinHandle<()>,
}

impl TestServer {
    /// Starts a server with a running fake node. It withholds its append responses until
    /// `requests_before_response` requests have arrived.
    async fn with_running_node(requests_before_response: usize) -> Self {
        let fixture = Self::with_starting_node(requests_before_response).await;
        let running = RunningNode::with_raft(fixture.handler.clone(), fixture.raft.clone());
        fixture.server.run(running);
        fixture
    }

    /// Starts a server without attaching the node, as during a node's startup.
    async fn with_starting_node(requests_before_response: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let disk = MemDisk::new();
        disk.create_dir_all(&incoming_snapshot_dir()).unwrap();

        let dir =
            DataDir::open(Arc::new(MemDisk::new()), Path::new("/node"), ExpectedOwner::default());
        let member = Member { peer_addr: address.clone(), client_addr: String::new() };
        let join_handler = Arc::new(JoinHandler::new(Arc::new(dir.unwrap()), member, false, 1));
        let server = PeerServer::new(join_handler);

        let (stop, stopped) = oneshot::channel::<()>();
        let server_handle = server.clone();
        let task = tokio::spawn(async move {
            let stopped = async { drop(stopped.await) };
            server_handle.serve(TcpListenerStream::new(listener), stopped).await.unwrap();
        });

        let (sender, batches) = mpsc::unbounded_channel();
        let verify_result = Mutex::new(Ok(()));
        let log_space = AtomicUsize::new(usize::MAX);
        let node_disk = disk.clone();
        let vote = Mutex::new(None);
        let fake_node =
            FakeNode { disk: node_disk, batches: sender, verify_result, log_space, vote };
        let handler = Arc::new(fake_node);
        let raft = Arc::new(FakeRaft {
            requests_before_response,
            disk: Some(disk),
            ..FakeRaft::default()
        });
        Self { address, server, handler, raft, batches, stop: Some(stop), task }
    }

    fn member(&self) -> Member {
        Member { peer_addr: self.address.clone(), client_addr: String::new() }
    }

    /// Stops the server and waits until all its connections are closed.
    async fn stop(&mut self) {
        if let Some(stop) = self.stop.take() {
            let _ = stop.send(());
        }
        timeout(TEST_TIMEOUT, &mut self.task).await.expect("the server must stop").unwrap();
    }

    async fn next_batch(&mut self) -> ForwardedBatch {
        timeout(TEST_TIMEOUT, self.batches.recv()).await.unwrap().unwrap()
    }
}

fn peers() -> Peers {
    peers_in_cluster(CLUSTER, &MemDisk::new())
}

fn peers_in_cluster(cluster: ClusterId, disk: &MemDisk) -> Peers {
    let identity = NodeIdentity { cluster, node: CLIENT };
    Peers::new(Arc::new(TcpConnector), identity, Arc::new(disk.clone()))
}

fn rpc_option() -> RPCOption {
    RPCOption::new(TEST_TIMEOUT)
}

fn leader_vote() -> Vote {
    Vote::new_committed(3, CLIENT)
}

fn entry(index: u64, bytes: usize) -> Entry {
    let payload = Proposal::from(Bytes::from(vec![index as u8; bytes]));
    Entry { log_id: log_id(3, CLIENT, index), payload: Payload::Normal(payload) }
}

/// Returns an append request with one entry at `index`, whose payload has `bytes` bytes.
fn append_request(index: u64, bytes: usize) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: leader_vote(),
        prev_log_id: previous_log_id(index),
        entries: vec![entry(index, bytes)],
        leader_commit: None,
    }
}

fn previous_log_id(index: u64) -> Option<LogId> {
    (index > 0).then(|| log_id(3, CLIENT, index - 1))
}

/// Members 1 and 2, both voters.
fn membership() -> crate::types::RaftMembership {
    let nodes = [1, 2].map(|id| (id, Member { peer_addr: format!("n{id}"), ..Member::default() }));
    let voters = BTreeSet::from([1, 2]);
    crate::types::RaftMembership::new(vec![voters], std::collections::BTreeMap::from(nodes))
        .unwrap()
}
