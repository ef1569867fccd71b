//! The calls from a node to its peers: openraft's network factory, the leader's services, and the
//! calls that need no cluster.

pub(crate) mod commit_notice;
pub(crate) mod connect;
pub(crate) mod forward;
mod known_log;
pub(crate) mod log_recipients;
pub(crate) mod network;
pub(crate) mod replicate;
mod rests;
pub(crate) mod send_snapshot;
pub(crate) mod vote_stream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt as _};
use jeton_core::ids::{Position, UnixMs, millis};
use jeton_storage::disk::Disk;
use openraft::network::RPCOption;
use openraft::raft::{StreamAppendError, StreamAppendResult, TransferLeaderRequest};
use openraft::{RaftNetworkFactory, RaftNetworkV2 as _};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::addresses::Addresses;
use super::convert::health::{health_from_pb, trouble_to_pb};
use super::convert::{
    append_result_from_pb, digests_from_pb, digests_to_pb, introduced_from_pb, introduction_to_pb,
    leadership_to_pb, log_id_from_pb, not_leader_from_pb, offer_to_pb, probe_answer_from_pb,
    required, vote_to_pb,
};
use super::handler::{
    CallError, ForwardAnswers, HealthReport, Identity, Introduction, IntroductionAnswer,
    ReportAnswer,
};
use super::headers::addressed;
use super::join_handler::{Offer, OfferAnswer, ProbeAnswer};
use super::pb::door_service_client::DoorServiceClient;
use super::pb::leader_service_client::LeaderServiceClient;
use super::pb::raft_service_client::RaftServiceClient;
use super::{MESSAGE_BYTES_MAX, pb};
use crate::store::follower_waiters::FollowerWaiters;
use crate::store::log_store::LogStore;
use crate::types::leadership::{ConfirmedIndex, LeadershipId};
use crate::types::{LogId, Member, NodeId, TypeConfig, Vote};
use connect::{Connections, Connector, Lane, PeerCallError};
use forward::ForwardLink;
use log_recipients::LogRecipients;
use network::PeerNetwork;
use vote_stream::{HeldVote, VoteStreams};

/// Timeout for a health report. A slower report is useless for comparing clocks.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for opening the leader's stream of commit promises.
const PROMISES_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a call to a member, whose error names the member.
type CallResult<T> = Result<T, CallError>;
/// The result of a call to an address.
type PeerResult<T> = Result<T, PeerCallError>;

/// A node's connections to all of its peers. Cheap to clone: connections are shared.
#[derive(Clone)]
pub struct Peers {
    connections: Arc<Connections>,
    addresses: Arc<Addresses>,
    admitted: Arc<LogRecipients>,
    votes: Arc<VoteStreams>,
    identity: Identity,
    disk: Arc<dyn Disk>,
    /// Tracks whether any request is waiting for followers to apply entries.
    waited: Arc<FollowerWaiters>,
    sent_by_resting: rests::SentByResting,
    /// The error of the last vote request to each peer, if it failed.
    unasked: Arc<Mutex<BTreeMap<NodeId, String>>>,
    /// The log that this node replicates, if any.
    log: Option<LogStore>,
}

impl Peers {
    /// Connects on behalf of the node `identity`. Reads the base files that it sends from `disk`.
    #[must_use]
    pub fn new(connector: Arc<dyn Connector>, identity: Identity, disk: Arc<dyn Disk>) -> Self {
        Self {
            connections: Arc::new(Connections::new(connector)),
            addresses: Arc::default(),
            admitted: Arc::default(),
            votes: Arc::default(),
            identity,
            disk,
            waited: Arc::default(),
            sent_by_resting: Arc::default(),
            unasked: Arc::default(),
            log: None,
        }
    }

    /// Sets the log to replicate, and the tracker of requests that wait for followers.
    pub(crate) fn sending(self, log: LogStore, waited: Arc<FollowerWaiters>) -> Self {
        Self { waited, log: Some(log), ..self }
    }

    /// Drops the connections to a peer that was removed or has a new address.
    pub fn forget(&self, address: &str) {
        self.connections.forget(address);
    }

    /// Makes the next call to node `to` open a new connection, after a call got no response. Calls
    /// in flight keep their connection.
    pub(super) fn reconnect(&self, to: NodeId, address: &str, lane: Lane) {
        self.connections.replace(address, to, lane);
    }

    /// Logs a failed vote request, but only if the error changed: openraft retries several times a
    /// second.
    pub(super) fn note_vote<T>(&self, peer: NodeId, vote: &Result<T, PeerCallError>) {
        let mut unasked = self.unasked.lock();
        let Err(error) = vote else {
            unasked.remove(&peer);
            return;
        };
        let why = error.to_string();
        if unasked.get(&peer) != Some(&why) {
            tracing::warn!(peer, why, "a node could not be asked for its vote");
            unasked.insert(peer, why);
        }
    }

    /// The members' addresses.
    pub(crate) fn addresses(&self) -> &Arc<Addresses> {
        &self.addresses
    }

    /// The nodes that the log may be sent to.
    pub(crate) fn admitted(&self) -> &LogRecipients {
        &self.admitted
    }

    /// Returns a member's current peer address. Falls back to `logged`, its address in the log.
    pub(super) fn address(&self, node: NodeId, logged: &str) -> String {
        self.addresses.of(node).map_or_else(|| logged.to_owned(), |member| member.peer_addr)
    }

    /// Adds the headers for node `to` to a message.
    pub(super) fn addressed<T>(&self, message: T, to: NodeId) -> Request<T> {
        let Identity { cluster, node } = self.identity;
        addressed(message, cluster, node, to)
    }

    pub(super) fn raft_client(
        &self,
        to: NodeId,
        address: &str,
        lane: Lane,
    ) -> PeerResult<RaftServiceClient<Channel>> {
        let channel = self.connections.channel(address, Some(to), lane)?;
        Ok(RaftServiceClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    pub(super) fn leader_client(
        &self,
        to: NodeId,
        address: &str,
        lane: Lane,
    ) -> PeerResult<LeaderServiceClient<Channel>> {
        let channel = self.connections.channel(address, Some(to), lane)?;
        Ok(LeaderServiceClient::new(channel)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// Sends a heartbeat to node `to`.
    pub(super) async fn heartbeat(
        &self,
        to: NodeId,
        address: &str,
        append: pb::AppendRequest,
        wait: Duration,
    ) -> PeerResult<StreamAppendResult<TypeConfig>> {
        self.admitted.wait(to, address, wait).await?;
        let mut client = self.raft_client(to, address, Lane::Liveness)?;
        let message = pb::HeartbeatRequest { append: Some(append) };
        let call = client.heartbeat(self.addressed(message, to));
        let response = within(wait, address, call).await?;
        let append = required(response.append, "a heartbeat answer without one");
        append.and_then(append_result_from_pb).map_err(|why| PeerCallError::broken(address, why))
    }

    fn network(&self, target: NodeId, member: &Member, lane: Lane) -> PeerNetwork {
        PeerNetwork::new(self.clone(), target, member.peer_addr.clone(), lane)
    }
}

impl RaftNetworkFactory<TypeConfig> for Peers {
    type Network = PeerNetwork;

    async fn new_client(&mut self, target: NodeId, node: &Member) -> PeerNetwork {
        self.network(target, node, Lane::Log)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Member) -> PeerNetwork {
        self.network(target, node, Lane::Liveness)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, node: &Member) -> PeerNetwork {
        self.network(target, node, Lane::Bulk)
    }
}

/// Peer RPCs other than openraft's. `to` is the peer's id, and `member` holds its addresses.
/// Connections are opened lazily.
impl Peers {
    /// Requests a read index from the leader. The leader skips its quorum check if `counted`
    /// matches its leadership, which the caller has then confirmed with a quorum itself.
    pub async fn read_index(
        &self,
        to: NodeId,
        at: &Member,
        counted: Option<LeadershipId>,
        until: Instant,
    ) -> CallResult<ConfirmedIndex> {
        use pb::read_index_response::Result as Case;
        let address = &self.address(to, &at.peer_addr);
        let left = until.saturating_duration_since(Instant::now());
        let mut client = self.leader_client(to, address, Lane::Log).map_err(named(to))?;
        let counted = counted.map(leadership_to_pb);
        let message = pb::ReadIndexRequest { timeout_ms: millis(left), counted };
        let call = client.read_index(self.addressed(message, to));
        let response = within(left, address, call).await.map_err(named(to))?;
        match response.result {
            Some(Case::Confirmed(confirmed)) => Ok(ConfirmedIndex {
                index: confirmed.index,
                term: confirmed.term,
                stamp: UnixMs(confirmed.stamp_unix_ms),
            }),
            Some(Case::NotLeader(not)) => Err(not_leader_from_pb(not).into()),
            Some(Case::NoQuorum(_)) => Err(refused(to, "no quorum confirmed it in time")),
            Some(Case::Stopping(_)) => Err(refused(to, "it is stopping")),
            None => Err(refused(to, "a read index answer without a result")),
        }
    }

    /// Subscribes to the leader's commit promises. The stream ends at the first error.
    pub async fn promises(
        &self,
        to: NodeId,
        at: &Member,
    ) -> CallResult<impl Stream<Item = LogId> + use<>> {
        let address = &self.address(to, &at.peer_addr);
        let mut client = self.leader_client(to, address, Lane::Log).map_err(named(to))?;
        let call = client.promises(self.addressed(pb::PromisesRequest {}, to));
        let promises = within(PROMISES_TIMEOUT, address, call).await.map_err(named(to))?;
        let entry = |promise: Result<pb::PromisesResponse, _>| promise.ok()?.entry;
        Ok(promises.scan((), move |(), it| std::future::ready(entry(it).map(log_id_from_pb))))
    }

    /// Measures the round-trip time to a member. Returns `None` if it doesn't respond.
    pub async fn round_trip(&self, to: NodeId, at: &Member, until: Instant) -> Option<Duration> {
        let sent = Instant::now();
        let answer = tokio::time::timeout_at(until, self.votes.ask(self, to, &at.peer_addr)).await;
        matches!(answer, Ok(Ok(HeldVote::Vote(_)))).then(|| sent.elapsed())
    }

    /// Relays a client's read to the leader. The response is empty if the leader can't serve it.
    pub async fn read(
        &self,
        to: NodeId,
        at: &Member,
        operation: Bytes,
        until: Instant,
    ) -> CallResult<Bytes> {
        let address = &self.address(to, &at.peer_addr);
        let left = until.saturating_duration_since(Instant::now());
        let mut client = self.leader_client(to, address, Lane::Log).map_err(named(to))?;
        let message = pb::ReadRequest { operation, timeout_ms: millis(left) };
        let call = client.read(self.addressed(message, to));
        Ok(within(left, address, call).await.map_err(named(to))?.result)
    }

    /// Returns whether a member follows the leader of `vote`. Uses a heartbeat, which every release
    /// supports.
    pub async fn follows(
        &self,
        to: NodeId,
        at: &Member,
        vote: &Vote,
        until: Instant,
    ) -> CallResult<bool> {
        let address = &self.address(to, &at.peer_addr);
        let append = pb::AppendRequest { vote: Some(vote_to_pb(vote)), ..Default::default() };
        let left = until.saturating_duration_since(Instant::now());
        let answer = self.heartbeat(to, address, append, left).await.map_err(named(to))?;
        Ok(!matches!(answer, Err(StreamAppendError::HigherVote(_))))
    }

    /// Notifies a member that this node has lost the leadership of the vote `lost`. A member that
    /// misses the notification waits until the lease expires.
    pub async fn release(&self, to: NodeId, at: &Member, lost: Vote, wait: Duration) {
        let mut network = self.network(to, at, Lane::Liveness);
        // A leader that names itself as its successor transfers nothing, but ends its lease.
        let request = TransferLeaderRequest::new(lost, lost.leader_id.node_id, None);
        if let Err(error) = network.transfer_leader(request, RPCOption::new(wait)).await {
            tracing::debug!(peer = to, %error, "a member was not released from its lease");
        }
    }

    /// Returns whether `vote` is at least as new as the member's persisted vote, or `None` if its
    /// release lacks this RPC. The caller must apply a timeout.
    pub async fn upholds(&self, to: NodeId, at: &Member, vote: &Vote) -> CallResult<Option<bool>> {
        match self.votes.ask(self, to, &at.peer_addr).await.map_err(named(to))? {
            HeldVote::Vote(held) => Ok(Some(held.is_none_or(|held| *vote >= held))),
            HeldVote::Unknown => Ok(None),
        }
    }

    /// Sends this member's report to the leader.
    pub async fn report(
        &self,
        to: NodeId,
        at: &Member,
        report: HealthReport,
    ) -> CallResult<ReportAnswer> {
        use pb::report_response::Result as Case;
        let address = &self.address(to, &at.peer_addr);
        let mut client = self.leader_client(to, address, Lane::Liveness).map_err(named(to))?;
        let message = pb::ReportRequest {
            wall_unix_ms: report.wall.0,
            applied_index: report.applied,
            digests: digests_to_pb(&report.digests),
            level: report.level.0,
            disk_full: report.disk_full,
            wants_vote: report.wants_vote,
            clock_unix_ms: report.clock.map(|clock| clock.0),
            incarnation: report.incarnation.map_or_else(Vec::new, |it| it.0.to_vec()).into(),
            troubles: report
                .troubles
                .into_iter()
                .map(|it| trouble_to_pb(report.node, it))
                .collect(),
            release: report.release,
            report: report.report,
            candidacy: report.candidacy,
            chosen_term: report.chosen_term,
            wants_base_turn: report.wants_base_turn,
        };
        let call = client.report(self.addressed(message, to));
        let response = within(REPORT_TIMEOUT, address, call).await.map_err(named(to))?;
        match response.result {
            Some(Case::Accepted(accepted)) => Ok(ReportAnswer {
                median: accepted.median_unix_ms.map(UnixMs),
                clock: accepted.clock_unix_ms.map(UnixMs),
                agreed: digests_from_pb(accepted.agreed)
                    .map_err(|broken| refused(to, &broken.to_string()))?,
                known_address: Some(accepted.known_address).filter(|at| !at.is_empty()),
                cluster: accepted.cluster.map(health_from_pb),
                base_turn_taken: accepted.base_turn_taken,
            }),
            Some(Case::NotLeader(not)) => Err(not_leader_from_pb(not).into()),
            None => Err(refused(to, "a report answer without a result")),
        }
    }

    /// Waits until a member has applied `position`, and returns whether it did before the deadline.
    pub async fn applied(
        &self,
        to: NodeId,
        at: &Member,
        position: Position,
        until: Instant,
    ) -> CallResult<bool> {
        self.waited.begin();
        let address = &self.address(to, &at.peer_addr);
        let left = until.saturating_duration_since(Instant::now());
        let mut client = self.leader_client(to, address, Lane::Liveness).map_err(named(to))?;
        let message = pb::AppliedRequest { position: position.0, timeout_ms: millis(left) };
        let call = client.applied(self.addressed(message, to));
        Ok(within(left, address, call).await.map_err(named(to))?.applied)
    }

    /// Opens the ordered stream of forwarded commands to the leader. Returns at once. If no
    /// connection can be made, it is reported through [`ForwardAnswers::broken`].
    pub fn forward(
        &self,
        to: NodeId,
        at: &Member,
        answers: Arc<dyn ForwardAnswers>,
    ) -> ForwardLink {
        forward::open(self.clone(), to, self.address(to, &at.peer_addr), answers)
    }
}

/// The calls that need no cluster: for bootstrap and for adding a node.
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
    pub(crate) async fn probe(&self, address: &str, wait: Duration) -> PeerResult<ProbeAnswer> {
        let mut client = self.client(address)?;
        let response = within(wait, address, client.probe(pb::ProbeRequest {})).await?;
        probe_answer_from_pb(response).map_err(|why| PeerCallError::broken(address, why))
    }

    /// Sends the caller's identity and address to the node at an address.
    pub(crate) async fn introduce(
        &self,
        address: &str,
        caller: &Introduction,
        wait: Duration,
    ) -> PeerResult<IntroductionAnswer> {
        let mut client = self.client(address)?;
        let message = pb::IntroduceRequest { caller: Some(introduction_to_pb(caller)) };
        let response = within(wait, address, client.introduce(message)).await?;
        introduced_from_pb(response).map_err(|why| PeerCallError::broken(address, why))
    }

    /// Offers a node membership in a cluster.
    pub(crate) async fn offer(&self, offer: &Offer, wait: Duration) -> PeerResult<OfferAnswer> {
        use pb::offer_response::Result as Case;
        let address = &offer.address;
        let mut client = self.client(address)?;
        let response = within(wait, address, client.offer(offer_to_pb(offer))).await?;
        match response.result {
            Some(Case::Accepted(_)) => Ok(OfferAnswer::Accepted),
            Some(Case::Refused(why)) => Ok(OfferAnswer::Refused(why)),
            Some(Case::Later(why)) => Ok(OfferAnswer::Later(why)),
            None => Err(PeerCallError::broken(address, "an offer was answered without a result")),
        }
    }
}

/// Awaits the response to `call`, and fails after `rpc_timeout`.
pub(super) async fn within<T>(
    wait: Duration,
    address: &str,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> PeerResult<T> {
    match timeout(wait, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(PeerCallError::from_status(address, &status)),
        Err(_) => Err(PeerCallError::timeout(address, wait)),
    }
}

fn named(node: NodeId) -> impl FnOnce(PeerCallError) -> CallError {
    move |error| match error {
        PeerCallError::Unreachable { address: addr, why } => {
            CallError::Unreachable { node, addr, why }
        }
        PeerCallError::Closed { address: addr } => CallError::Closed { node, addr },
        other => CallError::Refused { node, why: other.to_string() },
    }
}

fn refused(node: NodeId, why: &str) -> CallError {
    CallError::Refused { node, why: why.to_owned() }
}
