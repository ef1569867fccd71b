//! The client side of the peer protocol: openraft's network factory, the RPCs to the leader, and
//! the RPCs for forming or joining a cluster.

mod acknowledgements;
mod append_timer;
mod base_requests;
pub(crate) mod connect;
mod fetch_base;
pub(crate) mod forward;
pub(crate) mod log_recipients;
mod member_channel;
pub(crate) mod network;
pub(crate) mod replicate;
pub(crate) mod send_snapshot;
mod throttle;
pub(crate) mod vote_stream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use jeton_core::ids::{Position, UnixMs, millis};
use jeton_storage::disk::Disk;
use openraft::network::RPCOption;
use openraft::raft::{AppendError, TransferLeaderRequest};
use openraft::{RaftNetworkFactory, RaftNetworkV2 as _};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::addresses::MemberAddresses;
use super::applied_floor::AppliedFloor;
use super::boot_ids::BootIds;
use super::convert::health::{alarm_to_pb, health_from_pb};
use super::convert::{
    append_result_from_pb, digests_from_pb, digests_to_pb, introduction_response_from_pb,
    introduction_to_pb, leadership_to_pb, log_id_from_pb, not_leader_from_pb, offer_to_pb,
    probe_response_from_pb, required, vote_to_pb,
};
use super::handler::{
    CallError, ForwardSink, HealthReport, Introduction, IntroductionResponse, NodeIdentity,
    ReportResponse,
};
use super::headers::{add_sender_address, request_with_headers};
use super::join_handler::{Offer, OfferResponse, ProbeResponse};
use super::pb::door_service_client::DoorServiceClient;
use super::pb::leader_service_client::LeaderServiceClient;
use super::pb::raft_service_client::RaftServiceClient;
use super::{MESSAGE_BYTES_MAX, pb};
use crate::config::{NodeConfig, Timers};
use crate::store::follower_waiters::FollowerWaiters;
use crate::time::election_backoff::ElectionBackoff;
use crate::types::leadership::{ConfirmedIndex, LeadershipId};
use crate::types::{AppendResult, LogId, Member, NodeId, TypeConfig, Vote};
use acknowledgements::Acknowledgements;
use base_requests::BaseRequests;
use connect::{Connections, Connector, Lane, PeerCallError};
use forward::ForwardLink;
use log_recipients::LogRecipients;
use member_channel::MemberChannel;
use network::PeerNetwork;
use vote_stream::{PersistedVote, VoteStreams};

/// Timeout for a health report. A slower report is useless for comparing clocks.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for subscribing to the leader's early commit notifications: see [`Peers::promises`].
const PROMISE_SUBSCRIPTION_TIMEOUT: Duration = Duration::from_secs(2);
/// Padding that makes a request larger than one Ethernet packet. Jumbo frames need more.
const PACKET_TEST_BYTES_MIN: u32 = 4_096;

/// The result of an RPC to a known member. On failure, the error contains that member's node id.
type CallResult<T> = Result<T, CallError>;
/// The result of an RPC to a peer address. The error contains the address, but no node id.
type PeerResult<T> = Result<T, PeerCallError>;

/// A node's connections to all of its peers. Cheap to clone: connections are shared.
#[derive(Clone)]
pub struct Peers {
    connections: Arc<Connections>,
    addresses: Arc<MemberAddresses>,
    boot_ids: Arc<BootIds>,
    applied_floor: AppliedFloor,
    election_backoff: Arc<ElectionBackoff>,
    recipients: Arc<LogRecipients>,
    acknowledgements: Arc<Acknowledgements>,
    base_requests: Arc<BaseRequests>,
    vote_streams: Arc<VoteStreams>,
    identity: NodeIdentity,
    /// The peer address that this node advertises, unless it only fetches files.
    own_address: Option<Arc<str>>,
    disk: Arc<dyn Disk>,
    /// Tracks whether any request is waiting for followers to apply entries.
    waiters: Arc<FollowerWaiters>,
    throttled_index: throttle::ThrottledIndex,
    /// Why a peer last refused this node's snapshot (base) file, or why the file was unreadable.
    snapshot_refusal: Arc<Mutex<Option<String>>>,
    /// The error of the last vote request to each peer, if it failed.
    vote_errors: Arc<Mutex<BTreeMap<NodeId, String>>>,
    /// The size of the largest packets to any peer, or 0 if it is unknown.
    mtu_bytes: Arc<AtomicU32>,
    timers: Timers,
}

impl Peers {
    /// Creates the peer client of the node `identity`. Connections are opened on first use.
    /// Snapshots for other nodes are read from `disk`.
    #[must_use]
    pub fn new(connector: Arc<dyn Connector>, identity: NodeIdentity, disk: Arc<dyn Disk>) -> Self {
        Self {
            connections: Arc::new(Connections::new(connector)),
            addresses: Arc::default(),
            boot_ids: Arc::default(),
            applied_floor: AppliedFloor::default(),
            election_backoff: Arc::default(),
            recipients: Arc::default(),
            acknowledgements: Arc::default(),
            base_requests: Arc::default(),
            vote_streams: Arc::default(),
            identity,
            own_address: None,
            disk,
            waiters: Arc::default(),
            throttled_index: Arc::default(),
            snapshot_refusal: Arc::default(),
            mtu_bytes: Arc::default(),
            vote_errors: Arc::default(),
            timers: Timers::LOCAL,
        }
    }

    /// Sets this node's timers, address and boot ids, and `waiters`, which tracks the requests that
    /// are waiting for followers to apply entries.
    pub(crate) fn for_replication(
        self,
        config: &NodeConfig,
        boot_ids: BootIds,
        waiters: Arc<FollowerWaiters>,
    ) -> Self {
        let own_address = Some(config.peer_addr.as_str().into());
        Self { waiters, timers: config.timers, own_address, boot_ids: Arc::new(boot_ids), ..self }
    }

    /// Sets what keeps this node from campaigning.
    pub(crate) fn for_elections(
        self,
        applied_floor: AppliedFloor,
        election_backoff: Arc<ElectionBackoff>,
    ) -> Self {
        Self { applied_floor, election_backoff, ..self }
    }

    /// Returns and clears the error of the last snapshot transfer that may have failed because this
    /// node's base file is damaged.
    pub(crate) fn take_snapshot_refusal(&self) -> Option<String> {
        self.snapshot_refusal.lock().take()
    }

    /// Drops the connections to a peer that was removed or has a new address.
    pub fn drop_connections(&self, address: &str) {
        self.connections.drop_connections(address);
    }

    /// Makes the next call to node `to` open a new connection. Use this after a call got no
    /// response. Calls in flight keep the old connection.
    pub(super) fn reconnect(&self, to: NodeId, address: &str, lane: Lane) {
        self.connections.drop_unresponsive(address, to, lane);
    }

    /// Logs a failed vote request, but only if the error changed: openraft retries several times a
    /// second.
    pub(super) fn log_vote_failure<T>(&self, peer: NodeId, vote: &Result<T, PeerCallError>) {
        let mut vote_errors = self.vote_errors.lock();
        let Err(error) = vote else {
            vote_errors.remove(&peer);
            return;
        };

        let reason = error.to_string();
        if vote_errors.get(&peer) != Some(&reason) {
            tracing::warn!(peer, why = reason, "a node could not be asked for its vote");
            vote_errors.insert(peer, reason);
        }
    }

    /// The members' addresses.
    pub(crate) fn addresses(&self) -> &Arc<MemberAddresses> {
        &self.addresses
    }

    /// The boot ids of this node and of the members.
    pub(crate) fn boot_ids(&self) -> &Arc<BootIds> {
        &self.boot_ids
    }

    /// The shortest log that this node helps to elect.
    pub(crate) fn applied_floor(&self) -> AppliedFloor {
        self.applied_floor
    }

    /// The pause that this node makes before it campaigns.
    pub(crate) fn election_backoff(&self) -> &ElectionBackoff {
        &self.election_backoff
    }

    /// The entries that the followers have acknowledged to this leader.
    pub(crate) fn acknowledgements(&self) -> &Acknowledgements {
        &self.acknowledgements
    }

    /// The snapshot transfers that wait for a recent base file.
    pub(crate) fn base_requests(&self) -> &BaseRequests {
        &self.base_requests
    }

    /// The nodes that the log may be sent to.
    pub(crate) fn recipients(&self) -> &LogRecipients {
        &self.recipients
    }

    /// Returns a member's current peer address, or `address_in_log` if none is known.
    pub(super) fn address(&self, node: NodeId, address_in_log: &str) -> String {
        self.addresses
            .get(node)
            .map_or_else(|| address_in_log.to_owned(), |member| member.peer_addr)
    }

    /// Wraps a message in a request whose headers identify the cluster, this node and the receiver
    /// `to`.
    pub(super) fn request_to<T>(&self, message: T, to: NodeId) -> Request<T> {
        let NodeIdentity { cluster, node } = self.identity;
        let mut request = request_with_headers(message, cluster, node, to);
        if let Some(address) = &self.own_address {
            add_sender_address(request.metadata_mut(), address);
        }
        request
    }

    pub(super) fn raft_client(
        &self,
        to: NodeId,
        address: &str,
        lane: Lane,
    ) -> PeerResult<RaftServiceClient<MemberChannel>> {
        let channel = MemberChannel::new(&self.connections, address, to, lane)?;
        Ok(RaftServiceClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    pub(super) fn leader_client(
        &self,
        to: NodeId,
        address: &str,
        lane: Lane,
    ) -> PeerResult<LeaderServiceClient<MemberChannel>> {
        let channel = MemberChannel::new(&self.connections, address, to, lane)?;
        Ok(LeaderServiceClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Sends a heartbeat to node `to`.
    pub(super) async fn heartbeat(
        &self,
        to: NodeId,
        address: &str,
        message: pb::HeartbeatRequest,
        rpc_timeout: Duration,
    ) -> PeerResult<AppendResult> {
        self.recipients.wait_until_allowed(to, address, rpc_timeout).await?;

        let mut client = self.raft_client(to, address, Lane::Liveness)?;
        let call = client.heartbeat(self.request_to(message, to));
        let response = call_with_timeout(rpc_timeout, address, call).await?;

        let append = required(response.append, "the heartbeat response has no result");
        append
            .and_then(append_result_from_pb)
            .map_err(|reason| PeerCallError::malformed(address, reason))
    }

    fn new_peer_network(&self, target: NodeId, member: &Member, lane: Lane) -> PeerNetwork {
        PeerNetwork::new(self.clone(), target, member.peer_addr.clone(), lane)
    }
}

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: NodeId, node: &Member) -> PeerNetwork {
        self.new_peer_network(target, node, Lane::Log)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Member) -> PeerNetwork {
        self.new_peer_network(target, node, Lane::Liveness)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, node: &Member) -> PeerNetwork {
        self.new_peer_network(target, node, Lane::Bulk)
    }
}

/// Peer RPCs other than openraft's. `to` is the peer's id, and `member` holds its addresses.
/// Connections are opened lazily.
impl Peers {
    /// Requests a read index from the leader.
    ///
    /// Normally the leader first confirms its leadership with a quorum. If this node obtains that
    /// confirmation itself, `counted` names the leader and term that it is confirming. The leader
    /// then skips its own check, provided that it still leads in that term.
    pub async fn read_index(
        &self,
        to: NodeId,
        member: &Member,
        counted: Option<LeadershipId>,
        deadline: Instant,
    ) -> CallResult<ConfirmedIndex> {
        use pb::read_index_response::Result as Case;
        let address = &self.address(to, &member.peer_addr);
        let remaining = deadline.saturating_duration_since(Instant::now());
        let mut client = self.leader_client(to, address, Lane::Log).map_err(attach_node_id(to))?;

        let counted_leadership = counted.map(leadership_to_pb);
        let message =
            pb::ReadIndexRequest { timeout_ms: millis(remaining), counted: counted_leadership };
        let call = client.read_index(self.request_to(message, to));
        let response =
            call_with_timeout(remaining, address, call).await.map_err(attach_node_id(to))?;

        match response.result {
            Some(Case::Confirmed(confirmed)) => Ok(ConfirmedIndex {
                index: confirmed.index,
                term: confirmed.term,
                stamp: UnixMs(confirmed.stamp_unix_ms),
            }),
            Some(Case::NotLeader(not_leader)) => Err(not_leader_from_pb(not_leader).into()),
            Some(Case::NoQuorum(_)) => {
                Err(refusal_error(to, "no quorum confirmed its leadership in time"))
            }
            Some(Case::Stopping(_)) => Err(refusal_error(to, "it is stopping")),
            None => Err(refusal_error(to, "the read index response has no result")),
        }
    }

    /// Subscribes to the leader's *commit promises*. A promise is the id of a log entry that lacks
    /// only this node's fsync to be committed. The stream ends at the first error.
    pub async fn promises(
        &self,
        to: NodeId,
        member: &Member,
    ) -> CallResult<impl Stream<Item = LogId> + use<>> {
        let address = &self.address(to, &member.peer_addr);
        let mut client = self.leader_client(to, address, Lane::Log).map_err(attach_node_id(to))?;
        let call = client.promises(self.request_to(pb::PromisesRequest {}, to));
        let promises = call_with_timeout(PROMISE_SUBSCRIPTION_TIMEOUT, address, call)
            .await
            .map_err(attach_node_id(to))?;

        // `scan` ends the stream at the first `None`: an error, or a message without an entry.
        let entry = |promise: Result<pb::PromisesResponse, _>| promise.ok()?.entry;
        Ok(promises
            .scan((), move |(), promise| std::future::ready(entry(promise).map(log_id_from_pb))))
    }

    /// Measures the round-trip time to a member. Returns `None` if it doesn't respond.
    pub async fn measure_round_trip(
        &self,
        to: NodeId,
        member: &Member,
        deadline: Instant,
    ) -> Option<Duration> {
        let sent_at = Instant::now();
        let response =
            tokio::time::timeout_at(deadline, self.vote_streams.query(self, to, &member.peer_addr))
                .await;
        matches!(response, Ok(Ok(PersistedVote::Vote(_)))).then(|| sent_at.elapsed())
    }

    pub(crate) fn set_mtu(&self, bytes: u32) {
        self.mtu_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Sends a member a request that fills whole packets, and returns whether the response has
    /// arrived. The response is equally large, unless the member runs release 0.3.0 or older.
    pub(crate) async fn test_large_packets(
        &self,
        to: NodeId,
        member: &Member,
        rpc_timeout: Duration,
    ) -> bool {
        let address = &self.address(to, &member.peer_addr);
        let Ok(mut client) = self.raft_client(to, address, Lane::PacketTest) else { return false };
        // The query for a member's persisted vote only carries the padding. Its result is ignored.
        let padding_bytes = self.mtu_bytes.load(Ordering::Relaxed).max(PACKET_TEST_BYTES_MIN);
        let message = pb::HeldVoteRequest { padding: vec![0; padding_bytes as usize].into() };
        let request = self.request_to(futures::stream::iter([message]), to);
        let call = async {
            let mut responses = client.held_vote(request).await?.into_inner();
            while responses.message().await?.is_some() {}
            Ok(Response::new(()))
        };

        let has_arrived = call_with_timeout(rpc_timeout, address, call).await.is_ok();
        if !has_arrived {
            self.reconnect(to, address, Lane::PacketTest);
        }
        has_arrived
    }

    /// Relays a client's read to the leader. The response is empty if the leader can't serve it.
    pub async fn relay_read(
        &self,
        to: NodeId,
        member: &Member,
        operation: Bytes,
        deadline: Instant,
    ) -> CallResult<Bytes> {
        let address = &self.address(to, &member.peer_addr);
        let remaining = deadline.saturating_duration_since(Instant::now());
        let mut client = self.leader_client(to, address, Lane::Log).map_err(attach_node_id(to))?;

        let message = pb::ReadRequest { operation, timeout_ms: millis(remaining) };
        let call = client.read(self.request_to(message, to));
        Ok(call_with_timeout(remaining, address, call).await.map_err(attach_node_id(to))?.result)
    }

    /// Returns whether a member follows the leader of `vote`. Uses a heartbeat, which every release
    /// supports.
    pub async fn is_following(
        &self,
        to: NodeId,
        member: &Member,
        vote: &Vote,
        deadline: Instant,
    ) -> CallResult<bool> {
        let address = &self.address(to, &member.peer_addr);
        let append = pb::AppendRequest { vote: Some(vote_to_pb(vote)), ..Default::default() };
        let message = pb::HeartbeatRequest { append: Some(append), previous_acknowledged: false };
        let remaining = deadline.saturating_duration_since(Instant::now());
        let response =
            self.heartbeat(to, address, message, remaining).await.map_err(attach_node_id(to))?;
        Ok(!matches!(response, Err(AppendError::HigherVote(_))))
    }

    /// Notifies a member that this node is no longer the leader that `lost_vote` elected, so that
    /// the member can vote for another node at once. A member that misses the notification waits
    /// until the leader lease expires.
    pub async fn release_lease(
        &self,
        to: NodeId,
        member: &Member,
        lost_vote: Vote,
        rpc_timeout: Duration,
    ) {
        let mut network = self.new_peer_network(to, member, Lane::Liveness);
        // A leadership transfer from the leader to itself has only one effect: it ends the lease.
        let request = TransferLeaderRequest::new(lost_vote, lost_vote.leader_id.node_id, None);
        if let Err(error) = network.transfer_leader(request, RPCOption::new(rpc_timeout)).await {
            tracing::debug!(peer = to, %error, "a member was not released from its lease");
        }
    }

    /// Asks a member to start an election at once, with the permission of the leader that `vote`
    /// elected. Unlike in a normal transfer, the member need not have all of the leader's entries.
    pub(crate) async fn request_takeover(
        &self,
        to: NodeId,
        member: &Member,
        vote: Vote,
    ) -> CallResult<()> {
        let mut network = self.new_peer_network(to, member, Lane::Liveness);
        let request = TransferLeaderRequest::new(vote, to, None);
        match network.transfer_leader(request, RPCOption::new(self.timers.election_max)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(refusal)) => Err(refusal_error(to, &refusal.to_string())),
            Err(error) => Err(refusal_error(to, &error.to_string())),
        }
    }

    /// Returns whether `vote` is at least as new as the member's persisted vote, or `None` if the
    /// member runs an older release without this RPC. The caller must apply a timeout.
    pub async fn confirms_vote(
        &self,
        to: NodeId,
        member: &Member,
        vote: &Vote,
    ) -> CallResult<Option<bool>> {
        let response = self.vote_streams.query(self, to, &member.peer_addr).await;
        match response.map_err(attach_node_id(to))? {
            PersistedVote::Vote(persisted) => {
                Ok(Some(persisted.is_none_or(|persisted| *vote >= persisted)))
            }
            PersistedVote::Unknown => Ok(None),
        }
    }

    /// Sends this node's health report to the leader.
    pub async fn send_report(
        &self,
        to: NodeId,
        member: &Member,
        report: HealthReport,
    ) -> CallResult<ReportResponse> {
        use pb::report_response::Result as Case;
        let address = &self.address(to, &member.peer_addr);
        let mut client =
            self.leader_client(to, address, Lane::Liveness).map_err(attach_node_id(to))?;

        let message = pb::ReportRequest {
            wall_unix_ms: report.wall.0,
            applied_index: report.applied,
            digests: digests_to_pb(&report.digests),
            level: report.level.0,
            level_hold: report.level_hold,
            disk_full: report.disk_full,
            wants_vote: report.wants_vote,
            clock_unix_ms: report.clock.map(|clock| clock.0),
            incarnation: report
                .incarnation
                .map_or_else(Vec::new, |incarnation| incarnation.0.to_vec())
                .into(),
            troubles: report
                .alarms
                .into_iter()
                .map(|alarm| alarm_to_pb(report.node, alarm))
                .collect(),
            release: report.release,
            report: report.report,
            candidacy: report.candidacy,
            chosen_term: report.chosen_term,
            wants_base_turn: report.wants_base_turn,
        };

        let call = client.report(self.request_to(message, to));
        let response =
            call_with_timeout(REPORT_TIMEOUT, address, call).await.map_err(attach_node_id(to))?;

        match response.result {
            Some(Case::Accepted(accepted)) => Ok(ReportResponse {
                median: accepted.median_unix_ms.map(UnixMs),
                clock: accepted.clock_unix_ms.map(UnixMs),
                agreed: digests_from_pb(accepted.agreed)
                    .map_err(|error| refusal_error(to, &error.to_string()))?,
                known_address: Some(accepted.known_address).filter(|address| !address.is_empty()),
                cluster: accepted.cluster.map(health_from_pb),
                base_turn_taken: accepted.base_turn_taken,
            }),
            Some(Case::NotLeader(not_leader)) => Err(not_leader_from_pb(not_leader).into()),
            None => Err(refusal_error(to, "the response to the health report has no result")),
        }
    }

    /// Waits until a member has applied `position`, and returns whether it did before the deadline.
    pub async fn wait_until_applied(
        &self,
        to: NodeId,
        member: &Member,
        position: Position,
        deadline: Instant,
    ) -> CallResult<bool> {
        self.waiters.record_waiter();
        let address = &self.address(to, &member.peer_addr);
        let remaining = deadline.saturating_duration_since(Instant::now());
        let mut client =
            self.leader_client(to, address, Lane::Liveness).map_err(attach_node_id(to))?;

        let message = pb::AppliedRequest { position: position.0, timeout_ms: millis(remaining) };
        let call = client.applied(self.request_to(message, to));
        Ok(call_with_timeout(remaining, address, call).await.map_err(attach_node_id(to))?.applied)
    }

    /// Opens the ordered stream that forwards commands to the leader. Returns without waiting for
    /// the connection. A connection failure is reported through [`ForwardSink::on_closed`].
    pub fn forward(&self, to: NodeId, member: &Member, sink: Arc<dyn ForwardSink>) -> ForwardLink {
        forward::open(self.clone(), to, self.address(to, &member.peer_addr), sink)
    }
}

/// A client for the RPCs that work before a node belongs to a cluster. They bootstrap a cluster and
/// add nodes.
#[derive(Clone)]
pub(crate) struct JoinClient {
    connections: Arc<Connections>,
}

impl JoinClient {
    pub(crate) fn new(connector: Arc<dyn Connector>) -> Self {
        Self { connections: Arc::new(Connections::new(connector)) }
    }

    fn client(&self, address: &str) -> PeerResult<DoorServiceClient<Channel>> {
        Ok(DoorServiceClient::new(self.connections.channel(address, None, Lane::Liveness)?))
    }

    /// Asks a node for its identity.
    pub(crate) async fn probe(
        &self,
        address: &str,
        rpc_timeout: Duration,
    ) -> PeerResult<ProbeResponse> {
        let mut client = self.client(address)?;
        let response =
            call_with_timeout(rpc_timeout, address, client.probe(pb::ProbeRequest {})).await?;
        probe_response_from_pb(response).map_err(|reason| PeerCallError::malformed(address, reason))
    }

    /// Sends the caller's identity and address to the node at an address.
    pub(crate) async fn introduce(
        &self,
        address: &str,
        caller: &Introduction,
        rpc_timeout: Duration,
    ) -> PeerResult<IntroductionResponse> {
        let mut client = self.client(address)?;
        let message = pb::IntroduceRequest { caller: Some(introduction_to_pb(caller)) };
        let response = call_with_timeout(rpc_timeout, address, client.introduce(message)).await?;
        introduction_response_from_pb(response)
            .map_err(|reason| PeerCallError::malformed(address, reason))
    }

    /// Offers a node membership in a cluster.
    pub(crate) async fn offer(
        &self,
        offer: &Offer,
        rpc_timeout: Duration,
    ) -> PeerResult<OfferResponse> {
        use pb::offer_response::Result as Case;
        let address = &offer.address;
        let mut client = self.client(address)?;
        let response =
            call_with_timeout(rpc_timeout, address, client.offer(offer_to_pb(offer))).await?;

        match response.result {
            Some(Case::Accepted(_)) => Ok(OfferResponse::Accepted),
            Some(Case::Refused(reason)) => Ok(OfferResponse::Refused(reason)),
            Some(Case::Later(reason)) => Ok(OfferResponse::RetryLater(reason)),
            None => Err(PeerCallError::malformed(address, "the offer response has no result")),
        }
    }
}

/// Awaits the response to `call`, and fails after `rpc_timeout`.
pub(super) async fn call_with_timeout<T>(
    rpc_timeout: Duration,
    address: &str,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> PeerResult<T> {
    match timeout(rpc_timeout, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(PeerCallError::from_status(address, &status)),
        Err(_) => Err(PeerCallError::timeout(address, rpc_timeout)),
    }
}

fn attach_node_id(node: NodeId) -> impl FnOnce(PeerCallError) -> CallError {
    move |error| match error {
        PeerCallError::Unreachable { address: addr, reason } => {
            CallError::Unreachable { node, addr, reason }
        }
        PeerCallError::Closed { address: addr } => CallError::Closed { node, addr },
        other => CallError::Refused { node, reason: other.to_string() },
    }
}

fn refusal_error(node: NodeId, reason: &str) -> CallError {
    CallError::Refused { node, reason: reason.to_owned() }
}
