//! Implements openraft's network interface for one peer and one [`Lane`] (connection).
//!
//! Every transport failure is reported as `Unreachable`, after which openraft backs off. It would
//! retry a `Network` error at once, in a tight loop.
//!
//! openraft never cancels a request, so every call needs a timeout here. Votes use openraft's hard
//! timeout. Its soft timeout is a quarter shorter, and would discard responses from distant nodes.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc;
use futures::stream::{self, Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::SnapshotResponse;
use openraft::{OptionalSend, RaftNetworkV2};
use tonic::metadata::MetadataValue;

use super::acknowledgements::check_nothing_lost;
use super::connect::{Lane, PeerCallError};
use super::replicate::{AppendPipeline, PIPELINE_QUEUE_CAPACITY, check_size};
use super::send_snapshot::{self, TransferError};
use super::throttle::AppendThrottle;
use super::{Peers, call_with_timeout};
use crate::peer::convert::{
    append_to_pb, required, transfer_result_from_pb, transfer_to_pb, vote_request_to_pb,
    vote_response_from_pb,
};
use crate::peer::headers::RECEIPTS_HEADER;
use crate::peer::pb;
use crate::store::Snapshot;
use crate::store::snapshot::SnapshotFile;
use crate::types::{
    AppendRequest, AppendResult, NodeId, TransferRequest, TransferResponse, TypeConfig, Vote,
    VoteRequest, VoteResponse,
};

/// Timeout for opening the stream of append requests to a peer. Opening it may need a new
/// connection, which takes longer than openraft's per-request timeout allows.
pub(super) const PIPELINE_OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The first attempt to open an append stream times out after the RPC timeout multiplied by this
/// factor, and the connection is then replaced. Attempts on the new connection may take the full
/// [`PIPELINE_OPEN_TIMEOUT`].
const RECONNECT_TIMEOUT_FACTOR: u32 = 3;
/// How long a candidate waits for a vote beyond openraft's timeout. A late vote counts as long as
/// the candidate has not begun a new term.
const LATE_VOTE_TIMEOUT: Duration = Duration::from_secs(10);

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;
type VoteResult = Result<VoteResponse, PeerCallError>;
type AppendResponses<'s> = BoxStream<'s, RpcResult<AppendResult>>;

/// The client through which openraft sends RPCs to one peer.
pub struct PeerNetwork {
    peers: Peers,
    target: NodeId,
    /// The peer's address in the log when this client was created.
    address_in_log: String,
    lane: Lane,
    /// Whether a failed snapshot transfer has been logged. Only the first failure is logged,
    /// because openraft retries twice a second.
    snapshot_failure_logged: bool,
    /// Whether this client has begun a snapshot transfer before.
    has_attempted_snapshot: bool,
    /// Whether the last attempt to open a pipeline found the peer unreachable, and triggered a
    /// reconnect.
    has_reconnected: bool,
    /// Whether it has been logged that the peer has lost acknowledged entries.
    lost_entries_logged: bool,
}

impl PeerNetwork {
    pub(crate) fn new(peers: Peers, target: NodeId, address_in_log: String, lane: Lane) -> Self {
        Self {
            peers,
            target,
            address_in_log,
            lane,
            snapshot_failure_logged: false,
            has_attempted_snapshot: false,
            has_reconnected: false,
            lost_entries_logged: false,
        }
    }

    /// Returns the peer's current address, which may differ from its address in the Raft log.
    fn address(&self) -> String {
        self.peers.address(self.target, &self.address_in_log)
    }

    /// Awaits the response to a heartbeat or to a vote request. If the peer is unreachable, makes
    /// the next request open a new connection.
    async fn await_response<T>(
        &self,
        address: &str,
        call: impl Future<Output = Result<T, PeerCallError>>,
    ) -> Result<T, PeerCallError> {
        let response = call.await;
        if matches!(response, Err(PeerCallError::Unreachable { .. })) {
            self.peers.reconnect(self.target, address, Lane::Liveness);
        }
        response
    }

    async fn request_vote(&self, rpc: &VoteRequest, option: &RPCOption) -> VoteResult {
        let address = &self.address();
        let mut client = self.peers.raft_client(self.target, address, Lane::Liveness)?;
        let message = self.vote_message(address, rpc)?;
        let call = client.vote(self.peers.request_to(message, self.target));
        let mut call =
            pin!(call_with_timeout(option.hard_ttl() + LATE_VOTE_TIMEOUT, address, call));

        let timely_response = self.await_response(address, &mut call);
        let response = match tokio::time::timeout(option.hard_ttl(), timely_response).await {
            Ok(response) => response?,
            // The connection may be dead, so the next request opens a new one. But the voter may
            // also be waiting for its disk, and would be just as late in the next election.
            Err(_) => {
                self.peers.reconnect(self.target, address, Lane::Liveness);
                call.await?
            }
        };
        self.accept_vote(address, response)
    }

    async fn request_pre_vote(&self, rpc: &VoteRequest, option: &RPCOption) -> VoteResult {
        let address = &self.address();
        let mut client = self.peers.raft_client(self.target, address, Lane::Liveness)?;
        let message = pb::PreVoteRequest { vote: Some(self.vote_message(address, rpc)?) };
        let call = client.pre_vote(self.peers.request_to(message, self.target));
        let vote = self
            .await_response(address, call_with_timeout(option.hard_ttl(), address, call))
            .await?
            .vote;

        let vote = required(vote, "the pre-vote response has no vote");
        self.accept_vote(address, vote.map_err(|reason| PeerCallError::malformed(address, reason))?)
    }

    /// Encodes this node's request for a vote. Fails if the node's own log must not win.
    fn vote_message(
        &self,
        address: &str,
        rpc: &VoteRequest,
    ) -> Result<pb::VoteRequest, PeerCallError> {
        let log_check = self.peers.applied_floor.check(rpc);
        log_check.map_err(|short_log| PeerCallError::from_status(address, &short_log.into()))?;
        let voter_boot_id = self.peers.boot_ids.latest_of(self.target);
        Ok(pb::VoteRequest { voter_boot_id, ..vote_request_to_pb(rpc) })
    }

    /// Decodes a voter's response. Fails if the response shows that this node is an old copy.
    fn accept_vote(&self, address: &str, response: pb::VoteResponse) -> VoteResult {
        let boot_check = self.peers.boot_ids.check_own(response.candidate_boot_id);
        boot_check.map_err(|old_copy| PeerCallError::from_status(address, &old_copy.into()))?;
        vote_response_from_pb(response).map_err(|reason| PeerCallError::malformed(address, reason))
    }

    /// Returns the timeout for an append or a heartbeat. openraft suggests one heartbeat interval,
    /// but a later response still renews the leader's lease.
    fn append_timeout(&self, option: &RPCOption) -> Duration {
        option.hard_ttl().max(self.peers.timers.heartbeat_timeout())
    }

    /// Opens an append stream to the peer, and sends `first` on it. Later requests come from
    /// `input`.
    async fn open_pipeline<S>(
        &mut self,
        first: &AppendRequest,
        input: S,
        rpc_timeout: Duration,
    ) -> RpcResult<AppendPipeline<S>> {
        let address = &self.address();
        self.peers
            .recipients()
            .wait_until_allowed(self.target, address, PIPELINE_OPEN_TIMEOUT)
            .await?;
        let mut client = self.peers.raft_client(self.target, address, self.lane)?;

        let (mut requests, body) = mpsc::channel(PIPELINE_QUEUE_CAPACITY);
        // Send the first request together with the call that opens the stream, which saves a round
        // trip. Queueing the request can't fail, because the new channel is empty.
        let first_message = append_to_pb(first);
        check_size(address, &first_message)?;
        let _ = requests.try_send(first_message);
        let mut request = self.peers.request_to(body, self.target);
        // Ask for receipts, which keep a slow connection open while a large request is arriving.
        request.metadata_mut().insert(RECEIPTS_HEADER, MetadataValue::from_static("1"));
        let call = client.append(request);

        // An existing connection may have broken unnoticed, so use a short timeout for it. After a
        // reconnect, use the full timeout, because the new connection needs time for its handshake.
        let timeout = if self.has_reconnected {
            PIPELINE_OPEN_TIMEOUT
        } else {
            PIPELINE_OPEN_TIMEOUT.min(rpc_timeout * RECONNECT_TIMEOUT_FACTOR)
        };
        let responses = call_with_timeout(timeout, address, call).await;

        self.has_reconnected = matches!(responses, Err(PeerCallError::Unreachable { .. }));
        if self.has_reconnected {
            self.peers.reconnect(self.target, address, self.lane);
        }

        let responses = responses?;
        let waiters = Arc::clone(&self.peers.waiters);
        let throttle = AppendThrottle::new(Arc::clone(&self.peers.throttled_index));
        Ok(AppendPipeline::new(address.clone(), input, requests, responses, waiters, throttle))
    }
}

/// Converts every failure to openraft's `Unreachable`.
impl From<PeerCallError> for RPCError<TypeConfig> {
    fn from(error: PeerCallError) -> Self {
        Self::Unreachable(Unreachable::new(&error))
    }
}

impl RaftNetworkV2<TypeConfig> for PeerNetwork {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendRequest,
        option: RPCOption,
    ) -> RpcResult<AppendResult> {
        let address = &self.address();
        let request = append_to_pb(&rpc);
        check_size(address, &request)?;

        // Only heartbeats take this path. Their previous entry is the last acknowledged one.
        let message = pb::HeartbeatRequest { append: Some(request), previous_acknowledged: true };
        let call =
            self.peers.heartbeat(self.target, address, message, self.append_timeout(&option));
        let result = self.await_response(address, call).await?;

        if let Err(error) = check_nothing_lost(address, rpc.prev_log_id, &result) {
            if !self.lost_entries_logged {
                self.lost_entries_logged = true;
                tracing::error!(peer = self.target, %error, "a member must be replaced");
            }
            return Err(error.into());
        }
        Ok(result)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<AppendResponses<'s>>>
    where
        S: Stream<Item = AppendRequest> + OptionalSend + Unpin + 'static,
    {
        // Send each heartbeat as a unary RPC: opening a stream for a single request would only cost
        // more.
        if self.lane == Lane::Liveness {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            let Some(first) = input.next().await else {
                return Ok(Box::pin(stream::empty()) as AppendResponses<'s>);
            };

            let address = self.address();
            let acknowledged = self.peers.acknowledgements().newest(self.target, first.vote);
            let pipeline = self.open_pipeline(&first, input, self.append_timeout(&option)).await?;
            let responses = pipeline.map(move |response| -> RpcResult<AppendResult> {
                let result = response?;
                check_nothing_lost(&address, acknowledged, &result)?;
                Ok(result)
            });
            Ok(Box::pin(responses) as _)
        })
    }

    async fn vote(&mut self, rpc: VoteRequest, option: RPCOption) -> RpcResult<VoteResponse> {
        let vote = self.request_vote(&rpc, &option).await;
        self.peers.log_vote_failure(self.target, &vote);
        Ok(vote?)
    }

    async fn pre_vote(&mut self, rpc: VoteRequest, option: RPCOption) -> RpcResult<VoteResponse> {
        // Except in a hand-over, every campaign begins here, whichever timer has started it.
        if !self.peers.election_backoff.remaining_pause().is_zero() {
            return Ok(VoteResponse {
                vote: Vote::new(0, 0),
                vote_granted: false,
                last_log_id: None,
            });
        }

        let vote = self.request_pre_vote(&rpc, &option).await;
        self.peers.log_vote_failure(self.target, &vote);
        Ok(vote?)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        // Only the first attempt waits for a recent base file. Under a heavy load, each new file
        // could already be outdated again.
        let is_retry = std::mem::replace(&mut self.has_attempted_snapshot, true);
        let send = async {
            if !is_retry {
                send_snapshot::check_recent(&self.peers, self.target, &snapshot).await?;
            }
            let address = &self.address_in_log;
            send_snapshot::send(&self.peers, self.target, address, &vote, &snapshot).await
        };
        let result = tokio::select! {
            biased;
            closed = cancel => return Err(closed.into()),
            sent = send => sent,
        };

        result.map(SnapshotResponse::new).map_err(|error| {
            if error.may_be_damage() {
                *self.peers.snapshot_refusal.lock() = Some(error.to_string());
            }
            if !self.snapshot_failure_logged && !matches!(error, TransferError::Superseded) {
                self.snapshot_failure_logged = true;
                tracing::warn!(peer = self.target, %error, "a base file was not installed");
            }
            StreamingError::Unreachable(Unreachable::new(&error))
        })
    }

    async fn transfer_leader(
        &mut self,
        req: TransferRequest,
        option: RPCOption,
    ) -> RpcResult<TransferResponse> {
        let address = &self.address();
        let mut client = self.peers.raft_client(self.target, address, Lane::Liveness)?;
        let call = client.transfer_leader(self.peers.request_to(transfer_to_pb(&req), self.target));
        let response = call_with_timeout(option.soft_ttl(), address, call).await?;
        Ok(transfer_result_from_pb(response)
            .map_err(|reason| PeerCallError::malformed(address, reason))?)
    }
}
