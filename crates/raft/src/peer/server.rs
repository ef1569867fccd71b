//! The server of the peer port: checks that a call is meant for this node, converts protobuf into
//! plain types, and calls the node.
//!
//! The server starts before the rest of the node. Until the node belongs to a cluster and runs, the
//! server handles only identity queries (probes) and membership offers, and fails all other calls
//! with "the node is starting". When the server stops, it ends all streams, so that a shutdown
//! doesn't wait for connections that would stay open for ever.

pub(crate) mod forwarded;
pub(crate) mod openraft_calls;
mod receipts;
pub(crate) mod receive_snapshot;
pub(crate) mod routes;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use jeton_core::ids::{Position, UnixMs};
use jeton_core::level::Level;
use jeton_storage::data_dir::Incarnation;
use jeton_tls::{ConnectionInfo, Handshake};
use openraft::raft::AppendError;
use openraft_calls::{ConsensusStopped, RaftRpc};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic::{Request, Response, Status, Streaming};

use super::client::connect::{PING_INTERVAL, PING_TIMEOUT};
use super::convert::health::{alarm_from_pb, health_to_pb};
use super::convert::{
    append_from_pb, append_result_to_pb, digests_from_pb, digests_to_pb, introduction_from_pb,
    introduction_response_to_pb, leadership_from_pb, log_id_to_pb, not_leader_to_pb, offer_from_pb,
    probe_response_to_pb, required, transfer_from_pb, transfer_result_to_pb, vote_request_from_pb,
    vote_response_to_pb, vote_to_pb,
};
use super::handler::{HealthReport, PeerHandler, ReadIndexError};
use super::join_handler::JoinHandler;
use super::member_names::MemberNames;
use super::pb::door_service_server::DoorService;
use super::pb::leader_service_server::LeaderService;
use super::pb::raft_service_server::RaftService;
use super::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES, headers, pb};
use crate::types::{AppendRequest, NodeId, VoteResponse};
use forwarded::ForwardedStream;
use receipts::Receipts;
use receive_snapshot::receive;
use routes::Routes;

/// Capacity of the queue of progress messages to the sender of a snapshot (base) file.
const PROGRESS_QUEUE_CAPACITY: usize = 4;

/// Upper bound for the timeout that a peer may request.
const RPC_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The result of a peer RPC.
type RpcResult<T> = Result<Response<T>, Status>;

/// The started node to which the peer server passes its RPCs.
pub struct RunningNode<H> {
    handler: Arc<H>,
    raft: Arc<dyn RaftRpc>,
    /// Locked while a snapshot is being received. The value is `true` if the last snapshot was
    /// refused, so that repeated refusals are logged only once.
    snapshot_lock: Arc<tokio::sync::Mutex<bool>>,
}

impl<H: PeerHandler> RunningNode<H> {
    /// Wraps a started node, so that it can be passed to [`PeerServer::run`].
    pub fn new(handler: Arc<H>) -> Self {
        let raft = Arc::new(handler.raft().clone());
        Self::with_raft(handler, raft)
    }

    pub(super) fn with_raft(handler: Arc<H>, raft: Arc<dyn RaftRpc>) -> Self {
        Self { handler, raft, snapshot_lock: Arc::default() }
    }
}

/// The server of the peer port. Cheap to clone.
pub struct PeerServer<H> {
    shared: Arc<PeerServerState<H>>,
}

struct PeerServerState<H> {
    join_handler: Arc<JoinHandler>,
    running: OnceLock<RunningNode<H>>,
    names: Arc<MemberNames>,
    stopping: watch::Sender<bool>,
}

impl<H> Clone for PeerServer<H> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<H: PeerHandler> PeerServer<H> {
    /// Creates a server that handles only identity queries and membership offers until
    /// [`PeerServer::run`] is called.
    #[must_use]
    pub fn new(join_handler: Arc<JoinHandler>) -> Self {
        Self::with_names(join_handler, Arc::default())
    }

    /// Creates a server that authenticates members by their certificate names.
    pub(crate) fn with_names(join_handler: Arc<JoinHandler>, names: Arc<MemberNames>) -> Self {
        let running = OnceLock::new();
        let stopping = watch::Sender::new(false);
        Self { shared: Arc::new(PeerServerState { join_handler, running, names, stopping }) }
    }

    /// Starts routing RPCs to `node`. Calling this again has no effect.
    pub fn run(&self, node: RunningNode<H>) {
        let handler = node.handler.clone();
        self.shared.join_handler.set_view_source(Arc::new(move || handler.cluster_view()));
        let _ = self.shared.running.set(node);
    }

    /// Serves incoming connections until `stop` resolves, then ends all streams.
    ///
    /// # Errors
    /// Fails if the transport fails.
    pub async fn serve<I, IO, E>(
        self,
        incoming: I,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<(), tonic::transport::Error>
    where
        I: Stream<Item = Result<IO, E>>,
        IO: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let shared = self.shared.clone();
        let stop = async move {
            stop.await;
            shared.stopping.send_replace(true);
        };

        Server::builder()
            .http2_keepalive_interval(Some(PING_INTERVAL))
            .http2_keepalive_timeout(Some(PING_TIMEOUT))
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .serve_with_incoming_shutdown(Routes::new(self), incoming, stop)
            .await
    }

    fn running_node(&self) -> Result<&RunningNode<H>, Status> {
        self.shared.running.get().ok_or_else(|| Status::unavailable("the node is starting"))
    }

    /// Checks that a request is addressed to this node, and that its sender's certificate and
    /// address are accepted. Returns the running node and the sender's id.
    fn authorize_request<T>(
        &self,
        request: &Request<T>,
    ) -> Result<(&RunningNode<H>, NodeId), Status> {
        let running_node = self.running_node()?;
        let (cluster, node) = running_node.handler.identity();
        let from = headers::check_headers(request.metadata(), cluster, node)?;
        let name_check = self.shared.names.check_member_certificate(from, tls_handshake(request));
        name_check.map_err(Status::permission_denied)?;
        if let Some(address) = running_node.handler.member_address(from) {
            headers::check_sender_address(request.metadata(), from, &address)?;
        }

        end_probation(request);
        Ok((running_node, from))
    }

    /// Resolves when the server stops.
    fn wait_for_stop(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut stopping = self.shared.stopping.subscribe();
        async move {
            // An error means that the server was dropped, which also counts as stopped.
            let _ = stopping.wait_for(|stopping| *stopping).await;
        }
    }
}

/// Returns the result of the caller's TLS handshake, if the connection has recorded one.
fn tls_handshake<T>(request: &Request<T>) -> Option<&Handshake> {
    request.extensions().get::<ConnectionInfo>().map(|connection| &*connection.handshake)
}

/// Exempts the connection of `request` from the limits for unidentified callers, so that the
/// connection stays open. Call this once the request has been accepted. Acceptance is the strongest
/// available check: unless certificates are required, any caller can claim to be a node.
fn end_probation<T>(request: &Request<T>) {
    let connection = request.extensions().get::<ConnectionInfo>();
    if let Some(probation) = connection.and_then(|connection| connection.probation.as_ref()) {
        probation.release();
    }
}

fn unavailable_status(stopped: ConsensusStopped) -> Status {
    Status::unavailable(stopped.to_string())
}

/// Decodes the messages of a stream, and ends the stream at the first error. Also returns a shared
/// cell in which that error is stored.
fn decode_stream<M: Send + 'static, T: Send + 'static>(
    stream: Streaming<M>,
    convert: impl Fn(M) -> Result<T, Status> + Send + Sync + 'static,
) -> (BoxStream<'static, T>, Arc<Mutex<Option<Status>>>) {
    let first_error = Arc::new(Mutex::new(None));
    let converted_messages = stream.map(move |message| message.and_then(&convert));
    let state = (converted_messages, first_error.clone());
    let messages = stream::unfold(state, |(mut converted, first_error)| async move {
        match converted.next().await? {
            Ok(message) => Some((message, (converted, first_error))),
            Err(status) => {
                *first_error.lock() = Some(status);
                None
            }
        }
    });
    (messages.boxed(), first_error)
}

#[tonic::async_trait]
impl<H: PeerHandler> RaftService for PeerServer<H> {
    type AppendStream = BoxStream<'static, Result<pb::AppendResponse, Status>>;
    type HeldVoteStream = BoxStream<'static, Result<pb::HeldVoteResponse, Status>>;
    type FetchBaseStream = BoxStream<'static, Result<pb::FetchBaseResponse, Status>>;
    type SnapshotStream = BoxStream<'static, Result<pb::SnapshotResponse, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> RpcResult<Self::AppendStream> {
        let (node, _) = self.authorize_request(&request)?;
        let handler = node.handler.clone();
        let receipts = Receipts::from_request(&request);
        let (requests, request_error) = decode_stream(request.into_inner(), move |request| {
            let bytes = request.entries.iter().map(|entry| entry.payload.len()).sum();
            if !request.entries.is_empty() && !handler.has_log_space(bytes) {
                return Err(Status::resource_exhausted("the disk is full: the log can't grow"));
            }
            let request = append_from_pb(request)?;
            check_leader_log(&*handler, &request)?;
            Ok(request)
        });

        let responses = node.raft.append(requests).map(|result| match result {
            Ok(result) => Ok(append_result_to_pb(&result)),
            Err(stopped) => Err(unavailable_status(stopped)),
        });

        // If an error ended the request stream, send it after the last response.
        let final_error = stream::once(async move { request_error.lock().take() })
            .filter_map(|status| async move { status.map(Err) });
        let receipt = pb::AppendResponse { receipt: true, ..Default::default() };
        let responses = receipts.insert_into(responses.chain(final_error), receipt);
        Ok(Response::new(responses.take_until(self.wait_for_stop()).boxed()))
    }

    async fn heartbeat(
        &self,
        request: Request<pb::HeartbeatRequest>,
    ) -> RpcResult<pb::HeartbeatResponse> {
        let (node, _) = self.authorize_request(&request)?;
        let pb::HeartbeatRequest { append, previous_acknowledged } = request.into_inner();
        let append = required(append, "a heartbeat without its append")?;
        let request = append_from_pb(append)?;
        check_leader_log(&*node.handler, &request)?;
        node.handler.record_heartbeat(request.vote);

        let mut responses = node.raft.append(stream::iter([request]).boxed());
        let response = responses.next().await;
        let response = response.ok_or_else(|| Status::unavailable("consensus did not respond"))?;
        let result = response.map_err(unavailable_status)?;
        // This node once acknowledged the entry that the heartbeat refers to. A conflict therefore
        // means that it has lost log entries.
        if previous_acknowledged && matches!(result, Err(AppendError::Conflict { .. })) {
            node.handler.handle_lost_entries();
        }
        let append = Some(append_result_to_pb(&result));
        Ok(Response::new(pb::HeartbeatResponse { append }))
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> RpcResult<pb::VoteResponse> {
        let (node, from) = self.authorize_request(&request)?;
        let boot_ids = node.handler.boot_ids();
        boot_ids.check_own(request.get_ref().voter_boot_id)?;

        let is_transfer = request.get_ref().leadership_transfer;
        let mut request = vote_request_from_pb(request.into_inner())?;
        node.handler.applied_floor().check(&request)?;
        // Releases up to 0.3.0 don't name the leader that has requested the election. Assume that
        // it is this node's leader, whose lease would otherwise prevent the vote.
        if is_transfer && request.leadership_transfer_from.is_none() {
            request.leadership_transfer_from = node.handler.persisted_vote().unwrap_or_default();
        }
        let response = node.raft.vote(request).await.map_err(unavailable_status)?;
        let candidate_boot_id = boot_ids.latest_of(from);
        Ok(Response::new(pb::VoteResponse { candidate_boot_id, ..vote_response_to_pb(&response) }))
    }

    async fn pre_vote(
        &self,
        request: Request<pb::PreVoteRequest>,
    ) -> RpcResult<pb::PreVoteResponse> {
        let (node, from) = self.authorize_request(&request)?;
        let vote = required(request.into_inner().vote, "a pre-vote without its vote")?;
        let boot_ids = node.handler.boot_ids();
        boot_ids.check_own(vote.voter_boot_id)?;
        let request = vote_request_from_pb(vote)?;
        node.handler.applied_floor().check(&request)?;

        // Reject the pre-vote if the current leader is known to be reachable.
        let response = match node.handler.protected_vote() {
            Some(vote) => VoteResponse { vote, vote_granted: false, last_log_id: None },
            None => node.raft.pre_vote(request).await.map_err(unavailable_status)?,
        };

        let candidate_boot_id = boot_ids.latest_of(from);
        let vote = Some(pb::VoteResponse { candidate_boot_id, ..vote_response_to_pb(&response) });
        Ok(Response::new(pb::PreVoteResponse { vote }))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> RpcResult<pb::TransferLeaderResponse> {
        let (node, _) = self.authorize_request(&request)?;
        let request = transfer_from_pb(request.into_inner())?;
        let response = node.raft.transfer_leader(request).await.map_err(unavailable_status)?;
        Ok(Response::new(transfer_result_to_pb(&response)))
    }

    /// Responds to each query with this node's persisted vote, so that the caller can confirm the
    /// leader. The padding is echoed to test whether the link carries large packets.
    async fn held_vote(
        &self,
        request: Request<Streaming<pb::HeldVoteRequest>>,
    ) -> RpcResult<Self::HeldVoteStream> {
        let (node, _) = self.authorize_request(&request)?;
        let handler = node.handler.clone();
        let responses = request.into_inner().map(move |query| {
            let padding = query?.padding;
            let vote =
                handler.persisted_vote().map_err(|error| Status::unavailable(error.to_string()))?;
            Ok(pb::HeldVoteResponse { vote: vote.as_ref().map(vote_to_pb), padding })
        });
        Ok(Response::new(responses.take_until(self.wait_for_stop()).boxed()))
    }

    async fn fetch_base(
        &self,
        request: Request<pb::FetchBaseRequest>,
    ) -> RpcResult<Self::FetchBaseStream> {
        let (node, from) = self.authorize_request(&request)?;
        let to_status = |error: std::io::Error| Status::failed_precondition(error.to_string());
        let chunks = node.handler.stream_base(from, request.get_ref().index_min).await;
        let responses = chunks
            .map_err(to_status)?
            .map(move |chunk| chunk.map(|data| pb::FetchBaseResponse { data }).map_err(to_status));
        Ok(Response::new(responses.take_until(self.wait_for_stop()).boxed()))
    }

    async fn snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotRequest>>,
    ) -> RpcResult<Self::SnapshotStream> {
        let (node, _) = self.authorize_request(&request)?;
        let lock_result = node.snapshot_lock.clone().try_lock_owned();
        let mut snapshot_guard =
            lock_result.map_err(|_| Status::unavailable("another base file is arriving"))?;

        let handler = node.handler.clone();
        let raft = node.raft.clone();
        let receipts = Receipts::from_request(&request);
        let (responses, body) = mpsc::channel(PROGRESS_QUEUE_CAPACITY);
        tokio::spawn(async move {
            receive(handler, raft, request.into_inner(), responses, &mut snapshot_guard).await;
        });
        let progress = Some(pb::snapshot_response::Progress::Installing(true));
        let responses =
            receipts.insert_into(ReceiverStream::new(body), pb::SnapshotResponse { progress });
        Ok(Response::new(responses.take_until(self.wait_for_stop()).boxed()))
    }
}

#[tonic::async_trait]
impl<H: PeerHandler> LeaderService for PeerServer<H> {
    type ForwardStream = BoxStream<'static, Result<pb::ForwardResponse, Status>>;
    type PromisesStream = BoxStream<'static, Result<pb::PromisesResponse, Status>>;

    async fn forward(
        &self,
        request: Request<Streaming<pb::ForwardRequest>>,
    ) -> RpcResult<Self::ForwardStream> {
        let (node, from) = self.authorize_request(&request)?;
        let handler = node.handler.clone();
        let receipts = Receipts::from_request(&request);
        let commands = ForwardedStream::new(request.into_inner(), move |commands, replies| {
            handler.handle_forwarded(from, commands, replies);
        });
        let responses = receipts.insert_into(commands, pb::ForwardResponse::default());
        Ok(Response::new(responses.take_until(self.wait_for_stop()).boxed()))
    }

    async fn read_index(
        &self,
        request: Request<pb::ReadIndexRequest>,
    ) -> RpcResult<pb::ReadIndexResponse> {
        use pb::read_index_response::Result as Case;
        let (node, _) = self.authorize_request(&request)?;
        let timeout = Duration::from_millis(request.get_ref().timeout_ms).min(RPC_TIMEOUT_MAX);
        let deadline = Instant::now() + timeout;
        let confirmed_by_caller =
            request.into_inner().counted.map(leadership_from_pb).transpose()?;

        let result = match node.handler.read_index(confirmed_by_caller, deadline).await {
            Ok(confirmed) => Case::Confirmed(pb::ReadIndexConfirmed {
                index: confirmed.index,
                stamp_unix_ms: confirmed.stamp.0,
                term: confirmed.term,
            }),
            Err(ReadIndexError::NotLeader(not_leader)) => {
                Case::NotLeader(not_leader_to_pb(&not_leader))
            }
            Err(ReadIndexError::NoQuorum) => Case::NoQuorum(true),
            Err(ReadIndexError::Stopping) => Case::Stopping(true),
        };

        Ok(Response::new(pb::ReadIndexResponse { result: Some(result) }))
    }

    async fn promises(
        &self,
        request: Request<pb::PromisesRequest>,
    ) -> RpcResult<Self::PromisesStream> {
        let (node, from) = self.authorize_request(&request)?;
        let promises = node.handler.promises(from);
        let promises =
            promises.map(|id| Ok(pb::PromisesResponse { entry: Some(log_id_to_pb(&id)) }));
        Ok(Response::new(promises.take_until(self.wait_for_stop()).boxed()))
    }

    async fn read(&self, request: Request<pb::ReadRequest>) -> RpcResult<pb::ReadResponse> {
        let (node, _) = self.authorize_request(&request)?;
        let pb::ReadRequest { operation, timeout_ms } = request.into_inner();
        let deadline = Instant::now() + Duration::from_millis(timeout_ms).min(RPC_TIMEOUT_MAX);
        let result = node.handler.serve_relayed_read(operation, deadline).await.unwrap_or_default();
        Ok(Response::new(pb::ReadResponse { result }))
    }

    async fn applied(
        &self,
        request: Request<pb::AppliedRequest>,
    ) -> RpcResult<pb::AppliedResponse> {
        let (node, _) = self.authorize_request(&request)?;
        let pb::AppliedRequest { position, timeout_ms } = *request.get_ref();
        let deadline = Instant::now() + Duration::from_millis(timeout_ms).min(RPC_TIMEOUT_MAX);
        let applied = node.handler.wait_applied(Position(position), deadline).await;
        Ok(Response::new(pb::AppliedResponse { applied }))
    }

    async fn report(&self, request: Request<pb::ReportRequest>) -> RpcResult<pb::ReportResponse> {
        use pb::report_response::Result as Case;
        let (node, from) = self.authorize_request(&request)?;
        let certificate = tls_handshake(&request)
            .and_then(Handshake::certificate)
            .map(|presented| presented.names.clone());

        let report = request.into_inner();
        let report = HealthReport {
            node: from,
            wall: UnixMs(report.wall_unix_ms),
            clock: report.clock_unix_ms.map(UnixMs),
            applied: report.applied_index,
            digests: digests_from_pb(report.digests)?,
            level: Level(report.level),
            level_hold: report.level_hold,
            disk_full: report.disk_full,
            wants_vote: report.wants_vote,
            incarnation: (&*report.incarnation).try_into().ok().map(Incarnation),
            certificate,
            release: report.release,
            alarms: report.troubles.into_iter().filter_map(alarm_from_pb).collect(),
            report: report.report,
            candidacy: report.candidacy,
            chosen_term: report.chosen_term,
            wants_base_turn: report.wants_base_turn,
        };

        let result = match node.handler.health_report(report) {
            Ok(response) => Case::Accepted(pb::ReportAccepted {
                median_unix_ms: response.median.map(|median| median.0),
                clock_unix_ms: response.clock.map(|clock| clock.0),
                agreed: digests_to_pb(&response.agreed),
                known_address: response.known_address.unwrap_or_default(),
                cluster: response.cluster.as_ref().map(health_to_pb),
                base_turn_taken: response.base_turn_taken,
            }),
            Err(not_leader) => Case::NotLeader(not_leader_to_pb(&not_leader)),
        };
        Ok(Response::new(pb::ReportResponse { result: Some(result) }))
    }
}

/// The RPCs for discovering and joining a cluster. They skip the check of the cluster and node
/// headers, because the caller may not know these ids yet.
#[tonic::async_trait]
impl<H: PeerHandler> DoorService for PeerServer<H> {
    async fn probe(&self, request: Request<pb::ProbeRequest>) -> RpcResult<pb::ProbeResponse> {
        end_probation(&request);
        Ok(Response::new(probe_response_to_pb(&self.shared.join_handler.probe_response())))
    }

    async fn introduce(
        &self,
        request: Request<pb::IntroduceRequest>,
    ) -> RpcResult<pb::IntroduceResponse> {
        end_probation(&request);
        let handshake = request
            .extensions()
            .get::<ConnectionInfo>()
            .map(|connection| Arc::clone(&connection.handshake));

        let caller = introduction_from_pb(request.into_inner().caller)?;
        let name_check =
            self.shared.names.check_member_certificate(caller.identity.node, handshake.as_deref());
        name_check.map_err(Status::permission_denied)?;

        let running_node = self.running_node()?;
        let introduction_result = running_node.handler.handle_introduction(caller).await;
        Ok(Response::new(introduction_response_to_pb(&introduction_result)))
    }

    async fn offer(&self, request: Request<pb::OfferRequest>) -> RpcResult<pb::OfferResponse> {
        use pb::offer_response::Result as Case;
        end_probation(&request);
        let offer = offer_from_pb(request.into_inner())?;

        let result = match self.shared.join_handler.clone().handle_offer(offer).await {
            Ok(()) => Case::Accepted(true),
            Err(undecided) if undecided.is_transient() => Case::Later(undecided.to_string()),
            Err(refused) => Case::Refused(refused.to_string()),
        };
        Ok(Response::new(pb::OfferResponse { result: Some(result) }))
    }
}

/// Fails if `request` contradicts an entry that this node has committed.
fn check_leader_log(handler: &impl PeerHandler, request: &AppendRequest) -> Result<(), Status> {
    let entries = request.entries.iter().map(|entry| entry.log_id);
    let log_ids: Vec<_> = entries.chain(request.prev_log_id).collect();
    handler.check_leader_log(request.vote, &log_ids).map_err(Status::unavailable)
}
