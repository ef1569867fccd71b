//! The interface through which the peer server calls its node, without protobuf types.
//! [`super::client`] is the other direction: the calls from a node to its peers.
//!
//! ```text
//!  node: batcher, reads, clock ──► peer::client ══ gRPC ══► peer::server ──► PeerHandler (node)
//! ```

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;
use jeton_core::ids::{ClusterId, Position, UnixMs};
use jeton_core::level::Level;
use jeton_core::reply::{Reply, StateDigest};
use jeton_storage::data_dir::Incarnation;
use jeton_tls::SubjectAltNames;
use tokio::time::Instant;

use super::applied_floor::AppliedFloor;
use super::boot_ids::BootIds;
/// How well a member is suited to lead. `peer.proto` describes the fields.
pub use super::pb::Candidacy;
/// One forwarded command. `peer.proto` describes the fields.
pub use super::pb::ForwardedCommand as Forwarded;
/// The setting `level_max` of a member, and the level that its release supports.
pub use super::pb::LevelHold;
/// The leader's information about one member. `peer.proto` describes the fields.
pub use super::pb::MemberHealth;
/// The round trip to a member. `peer.proto` describes the fields.
pub use super::pb::RoundTrip;
/// The signs of a member's partial failure. `peer.proto` describes the fields.
pub use super::pb::{BrokenLink, Symptoms};
use crate::store::{Raft, Snapshot};
use crate::types::alarm::Alarm;
use crate::types::errors::ProposeError;
use crate::types::leadership::{ConfirmedIndex, LeadershipId, NotLeader};
use crate::types::reply_sink::{CommandLocation, ReplySink};
use crate::types::{LogId, Member, NodeId, Vote};

/// The operations that the peer server needs from its node in order to serve RPCs.
#[tonic::async_trait]
pub trait PeerHandler: Send + Sync + 'static {
    /// Returns this node's cluster id and node id. Every peer RPC is checked against them.
    fn identity(&self) -> (ClusterId, NodeId);

    /// Returns the peer address at which this node knows the member `node`, if any.
    fn member_address(&self, _node: NodeId) -> Option<String> {
        None
    }

    /// Returns the boot ids by which elections recognize an old copy of a data directory.
    fn boot_ids(&self) -> Arc<BootIds> {
        Arc::default()
    }

    /// Returns the shortest log that this node helps to elect.
    fn applied_floor(&self) -> AppliedFloor {
        AppliedFloor::default()
    }

    /// Returns the openraft instance, which handles appends, votes, pre-votes, snapshots and
    /// leadership transfers.
    fn raft(&self) -> &Raft;

    /// Returns this node's persisted vote. A newer vote is visible here before it counts in any
    /// election. Fails if the node is stopping.
    fn persisted_vote(&self) -> Result<Option<Vote>, ReadIndexError>;

    /// Returns the current leader's Raft vote if this node must itself reject other candidates'
    /// pre-votes, and `None` otherwise.
    ///
    /// openraft normally rejects pre-votes while the leader is reachable. But it stops doing so
    /// once this node has treated the leader as failed, even if the leader becomes reachable again.
    fn protected_vote(&self) -> Option<Vote> {
        None
    }

    /// Records the vote in a leader's heartbeat, before openraft processes the heartbeat.
    fn record_heartbeat(&self, _vote: Vote) {}

    /// Checks that a leader's log, which contains `log_ids`, has this node's committed entries.
    ///
    /// # Errors
    /// Returns why the leader's request must be dropped.
    fn check_leader_log(&self, _vote: Vote, _log_ids: &[LogId]) -> Result<(), String> {
        Ok(())
    }

    /// Called when a leader has found that this node lacks log entries that it had acknowledged.
    fn handle_lost_entries(&self) {}

    /// Handles a follower's forwarded commands in order. Each command gets exactly one reply
    /// through `replies`, and the replies may come in any order. If this node is not the leader,
    /// the reply is [`ProposeError::NotProposed`].
    fn handle_forwarded(&self, from: NodeId, commands: Vec<Forwarded>, replies: Arc<dyn ReplySink>);

    /// Returns a read index, once a quorum has confirmed this node's leadership after this call
    /// began. Concurrent calls share one confirmation.
    ///
    /// A calling node that obtains the confirmation itself passes the leadership that it is
    /// confirming as `confirmed_by_caller`. If that is this node's current leadership, this node
    /// skips its own confirmation.
    async fn read_index(
        &self,
        confirmed_by_caller: Option<LeadershipId>,
        deadline: Instant,
    ) -> Result<ConfirmedIndex, ReadIndexError>;

    /// Streams the ids of the log entries that lack only the fsync of member `to` to be committed.
    /// The stream ends when this node loses the leadership.
    fn promises(&self, to: NodeId) -> BoxStream<'static, LogId>;

    /// Serves a read that a lagging member relays, see [`crate::read::relay`]. Returns `None` if
    /// this node can't serve it.
    async fn serve_relayed_read(&self, operation: Bytes, deadline: Instant) -> Option<Bytes>;

    /// Waits until this node has applied `position`. Returns `false` if the deadline passes first.
    async fn wait_applied(&self, position: Position, deadline: Instant) -> bool;

    /// Returns whether the log has space for entries with a total size of `bytes`. If not, the peer
    /// server refuses the entries before they reach openraft, because openraft would block all
    /// calls while it waits for disk space.
    fn has_log_space(&self, bytes: usize) -> bool;

    /// Handles a member's health report. Returns the cluster's time and the state digests that a
    /// majority agrees on. Fails if this node is not the leader.
    fn health_report(&self, report: HealthReport) -> Result<ReportResponse, NotLeader>;

    /// The directory for snapshots that are being received. It is the state's directory, so that
    /// installing one takes no extra space. Its files survive restarts, so that a transfer can be
    /// resumed.
    fn incoming_dir(&self) -> std::path::PathBuf;

    /// This node's disk: snapshot (base) files are read and written through it.
    fn disk(&self) -> Arc<dyn jeton_storage::disk::Disk>;

    /// Verifies the checksums, the digest and the position of a received base file, before the file
    /// is passed to openraft. On failure, returns the reason. The peer server then deletes the
    /// file, and the leader sends it again.
    async fn verify_snapshot(&self, received: &Snapshot) -> Result<(), String>;

    /// Returns the chunks of a base file that covers the log up to `_index_min`, with which member
    /// `_to` repairs its state.
    async fn stream_base(
        &self,
        _to: NodeId,
        _index_min: u64,
    ) -> std::io::Result<BoxStream<'static, std::io::Result<Bytes>>> {
        Err(std::io::ErrorKind::Unsupported.into())
    }

    /// Returns all members, including learners, and the leader if known, for a probe response.
    fn cluster_view(&self) -> ClusterView;

    /// Handles a member's introduction, which contains its identity and address.
    async fn handle_introduction(&self, caller: Introduction) -> IntroductionResponse;
}

/// A member's identity and its current address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Introduction {
    /// The node's id and its cluster.
    pub identity: NodeIdentity,
    /// The random id that the member's data directory received when the node first used it.
    pub incarnation: Incarnation,
    /// The random ids of the process starts that the data directory has recorded. The last id is
    /// that of the running process.
    pub boot_ids: Vec<u64>,
    /// The member's addresses.
    pub member: Member,
}

/// A node's response to a member that has announced its identity and address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IntroductionResponse {
    /// Whether the responding node has accepted the calling node as the member that it claims to
    /// be.
    pub result: IntroductionResult,
    /// Peer addresses of all members that the responding node knows.
    pub members: Vec<String>,
}

/// A node's decision about a caller that has announced itself as a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IntroductionResult {
    /// The calling node is accepted as a member. Contains the identity and the address of the
    /// responding node.
    Accepted(Introduction),
    /// The caller is no longer a member.
    Removed,
    /// The caller uses a member's node id, but not that member's data directory. Contains the
    /// reason.
    Impostor(String),
    /// The responding node can't decide yet, so the caller should retry. Contains the reason.
    RetryLater(String),
}

/// A node's id and its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node's id in the cluster.
    pub node: NodeId,
}

/// A node's information about its cluster.
#[derive(Debug, Clone, Default)]
pub struct ClusterView {
    /// All members, including learners.
    pub members: Vec<(NodeId, Member)>,
    /// The leader.
    pub leader: Option<NodeId>,
    /// The offset from which the cluster counts its log positions. It helps to decide which of two
    /// clusters is older: see [`crate::health::other_clusters`]. `None` if the node runs an older
    /// release or is still starting.
    pub begins_at: Option<u64>,
    /// Whether the node's cluster has at least one tenant and the node is serving calls. A node can
    /// serve only while its cluster has a quorum.
    pub serves: bool,
    /// Whether the cluster stores any refresh token family, session, record or Redis key.
    pub has_logins: bool,
    /// Set if this node's cluster was formed by accident while an older cluster already existed.
    /// Contains the older cluster's id. The node then refuses all calls.
    pub yielded_to: Option<ClusterId>,
    /// The other clusters that this node finds at the addresses of its `--join` and its members.
    pub clusters_seen: Vec<ClusterId>,
    /// When some of the cluster's tenants were created. A restore or a recovery keeps these times,
    /// so they reveal that two clusters hold copies of the same data.
    pub tenants_created_at: Vec<UnixMs>,
}

/// The reason why a node can't provide a read index.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReadIndexError {
    /// This node does not lead.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// No quorum answered in time.
    #[error("no quorum confirmed the leader in time")]
    NoQuorum,
    /// The node is shutting down or has failed.
    #[error("the node is stopping")]
    Stopping,
}

/// A member's status, which it sends to the leader once a second, and immediately after a change of
/// leader.
#[derive(Debug, Clone, Default)]
pub struct HealthReport {
    /// The member that reports.
    pub node: NodeId,
    /// The member's wall clock when it sent the report.
    pub wall: UnixMs,
    /// The cluster's time when the report was sent. `None` if the member has not learned that time
    /// from a leader since it started.
    pub clock: Option<UnixMs>,
    /// The member's applied index.
    pub applied: u64,
    /// The member's latest digests of its whole state, oldest first. There are at most 16.
    pub digests: Vec<(Position, StateDigest)>,
    /// The highest feature level that the member supports and allows.
    pub level: Level,
    /// Set if the member's `level_max` is below the level that its release supports.
    pub level_hold: Option<LevelHold>,
    /// Whether the member's disk is full.
    pub disk_full: bool,
    /// Whether the member is a learner that should be promoted once it has caught up.
    pub wants_vote: bool,
    /// The random id of the member's data directory. `None` if the member runs an older release.
    pub incarnation: Option<Incarnation>,
    /// The names in the TLS certificate that the member presented, if it presented one.
    pub certificate: Option<SubjectAltNames>,
    /// The version of Jeton that the member runs. Empty if that release is too old to report it.
    pub release: String,
    /// Problems that only the member itself can detect.
    pub alarms: Vec<Alarm>,
    /// The member's status for operators: see [`crate::RelayHandler::report`].
    pub report: Bytes,
    /// The data that determines how well the member is suited to lead. `None` if the member's
    /// release is too old to report it.
    pub candidacy: Option<Candidacy>,
    /// The Raft term in which the leader is a node that an operator has chosen by a leadership
    /// transfer. It is 0 if the member knows of no such transfer.
    pub chosen_term: u64,
    /// Whether the member wants to write a large snapshot (base) file, or is writing one. Members
    /// take turns at that.
    pub wants_base_turn: bool,
}

impl HealthReport {
    /// Returns the highest feature level that the member's release supports.
    pub(crate) fn supported_level(&self) -> Level {
        self.level_hold.map_or(self.level, |hold| Level(hold.supported))
    }
}

/// The leader's response to a health report.
#[derive(Debug, Clone)]
pub struct ReportResponse {
    /// The median of the voters' wall clocks. `None` unless a majority of the voters has reported
    /// its clock recently.
    pub median: Option<UnixMs>,
    /// The current time on the cluster's clock. `None` if the leader is not yet certain of that
    /// time and may still correct it, or if the leader's release is too old to send it.
    pub clock: Option<UnixMs>,
    /// Digests that a majority of voters agree on, oldest first, at most 16.
    pub agreed: Vec<(Position, StateDigest)>,
    /// The peer address that the leader has on record for the reporting member. `None` if the
    /// leader's release is too old to send it.
    pub known_address: Option<String>,
    /// The health of all members, as the leader knows it. `None` if the leader's release is too old
    /// to send it.
    pub cluster: Option<ClusterHealth>,
    /// Whether another member is writing a large base file.
    pub base_turn_taken: bool,
}

/// The leader's information about the cluster.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ClusterHealth {
    /// The node whose full disk makes the leader refuse all writes but revocations.
    pub writes_refused: Option<NodeId>,
    /// All members.
    pub members: Vec<MemberHealth>,
    /// Problems that members have reported about themselves.
    pub alarms: Vec<(NodeId, Alarm)>,
}

/// Receives the replies to commands that were forwarded to the leader. Its methods must not block.
///
/// The commands are sent with [`super::ForwardLink::send`], which preserves their order and waits
/// while too many bytes are in flight. If that call fails, none of its commands was sent. Dropping
/// the link closes the stream.
pub trait ForwardSink: Send + Sync {
    /// Delivers the reply to the command with `tag`. An error indicates whether the command may
    /// have been appended to a log.
    fn reply(&self, tag: u64, result: Result<Reply, ProposeError>);

    /// Reports where in its log the leader has appended the command with `tag`.
    fn on_appended(self: Arc<Self>, _tag: u64, _location: CommandLocation) {}

    /// Reports that the stream has ended. Called exactly once, after the last reply. The outcome of
    /// all pending commands is unknown, unless `sent_anything` is `false`: then no command left
    /// this node, so none was proposed.
    fn on_closed(&self, sent_anything: bool);
}

/// Why a call to a peer failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The peer does not lead.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// The peer can't be reached, or did not answer in time.
    #[error("peer {node} at {addr} can't be reached: {reason}")]
    Unreachable { node: NodeId, addr: String, reason: String },
    /// The peer's host refused the connection, so the node has stopped.
    #[error("peer {node} is down: no process listens at {addr}")]
    Closed { node: NodeId, addr: String },
    /// The peer answered with an error.
    #[error("peer {node} refused: {reason}")]
    Refused { node: NodeId, reason: String },
}
