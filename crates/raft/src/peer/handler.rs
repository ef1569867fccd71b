//! The seam between the peer protocol and the node: the calls of the peer server to its node, in
//! plain types. [`super::client`] is the other direction, the calls from a node to its peers.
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
use jeton_tls::Names;
use tokio::time::Instant;

/// How well a member is suited to lead. `peer.proto` describes the fields.
pub use super::pb::Candidacy;
/// One forwarded command. `peer.proto` describes the fields.
pub use super::pb::ForwardedCommand as Forwarded;
/// The leader's information about one member. `peer.proto` describes the fields.
pub use super::pb::MemberHealth;
/// The round trip to a member. `peer.proto` describes the fields.
pub use super::pb::RoundTrip;
use crate::store::{Raft, Snapshot};
use crate::types::errors::ProposeError;
use crate::types::leadership::{ConfirmedIndex, LeadershipId, NotLeader};
use crate::types::reply_sink::{CommandPlace, ReplySink};
use crate::types::trouble::Trouble;
use crate::types::{LogId, Member, NodeId, Vote};

/// The calls of the peer server. Implemented by the node.
#[tonic::async_trait]
pub trait PeerHandler: Send + Sync + 'static {
    /// This node's cluster and number. Every peer RPC is compared with them.
    fn identity(&self) -> (ClusterId, NodeId);

    /// The consensus module: append, vote, pre-vote, snapshot, transfer of leadership.
    fn raft(&self) -> &Raft;

    /// The vote that this node has on disk. A newer vote is reported here before it can count
    /// anywhere. A stopping node returns an error.
    fn held_vote(&self) -> Result<Option<Vote>, ReadIndexError>;

    /// The vote of a healthy leader that openraft no longer protects from pre-votes.
    fn protected_vote(&self) -> Option<Vote> {
        None
    }

    /// Takes commands that a follower forwards, in its order. Each is answered exactly once through
    /// `replies`, in any order: [`ProposeError::NotProposed`] if this node does not lead.
    fn forwarded(&self, from: NodeId, commands: Vec<Forwarded>, replies: Arc<dyn ReplySink>);

    /// Waits for a read index that a quorum confirmed after this call began. Many calls share one
    /// round. If the caller has `counted` the votes for this node's leadership, there is no round.
    async fn read_index(
        &self,
        counted: Option<LeadershipId>,
        deadline: Instant,
    ) -> Result<ConfirmedIndex, ReadIndexError>;

    /// The entries that are committed as soon as the member `to` has synced them, for as long as
    /// this node leads.
    fn promises(&self, to: NodeId) -> BoxStream<'static, LogId>;

    /// Answers a client's read for a member that lags, see [`crate::read::relay`]. `None`: this
    /// node can't.
    async fn read_for_another(&self, operation: Bytes, deadline: Instant) -> Option<Bytes>;

    /// Waits until this node has applied a position. `false`: not before the deadline.
    async fn applied(&self, position: Position, deadline: Instant) -> bool;

    /// Whether the log has room for entries of this many bytes. If not, they are refused before
    /// openraft receives them: it would wait for the disk, and answer no call meanwhile.
    fn has_room(&self, bytes: usize) -> bool;

    /// Takes a member's clock and digests, and returns the leader's evaluation.
    fn health_report(&self, report: HealthReport) -> Result<ReportAnswer, NotLeader>;

    /// The directory for snapshots that are being received. It is the state's directory, so that
    /// installing one takes no more room. Its files survive restarts, so that a transfer can be
    /// resumed.
    fn incoming_dir(&self) -> std::path::PathBuf;

    /// This node's disk: base files are read and written through it.
    fn disk(&self) -> Arc<dyn jeton_storage::disk::Disk>;

    /// Verifies a received base file before openraft learns of it: checksums, digest, position. The
    /// error contains the reason; the file is then deleted and sent again.
    async fn verify_snapshot(&self, received: &Snapshot) -> Result<(), String>;

    /// Waits until the log is on disk up to an index. A base file that this node doesn't need is
    /// acknowledged as if its log contained the same, so the log must be durable.
    async fn synced(&self, index: u64) -> Result<(), String>;

    /// All members, including learners, and the leader if known: the answer to a probe.
    fn known(&self) -> ClusterView;

    /// Takes a member's introduction: its identity and address.
    async fn introduced(&self, caller: Introduction) -> IntroductionAnswer;
}

/// A member's identity and its current address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Introduction {
    /// The node's id and its cluster.
    pub identity: Identity,
    /// The incarnation of its directory.
    pub incarnation: Incarnation,
    /// The lives of that directory, the present one last.
    pub lives: Vec<u64>,
    /// Its addresses.
    pub place: Member,
}

/// The answer to an introduction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IntroductionAnswer {
    /// The result.
    pub answer: IntroductionResult,
    /// Peer addresses of all members that the answering node knows.
    pub members: Vec<String>,
}

/// The result of an introduction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum IntroductionResult {
    /// The caller is accepted. Contains the introduction of the answering node.
    Met(Introduction),
    /// The caller is no longer a member.
    Removed,
    /// The caller's directory is not the member's. Contains the reason.
    Impostor(String),
    /// Undecided for now. Contains the reason.
    Later(String),
}

/// A node's id and its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node's number in the cluster.
    pub node: NodeId,
}

/// A node's information about its cluster.
#[derive(Debug, Clone, Default)]
pub struct ClusterView {
    /// All members, including learners.
    pub members: Vec<(NodeId, Member)>,
    /// The leader.
    pub leader: Option<NodeId>,
    /// Where the cluster's positions begin, see [`crate::health::other_clusters`]. `None` from an
    /// older release, or a node that doesn't run yet.
    pub begins_at: Option<u64>,
    /// Whether the node serves, so that there is a majority, and has tenants.
    pub serves: bool,
    /// Whether the cluster has a family, a session, a record or a Redis key.
    pub has_logins: bool,
    /// The older cluster because of which the node refuses all calls.
    pub yielded_to: Option<ClusterId>,
}

/// Why there is no read index.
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

/// Every member sends this to the leader once a second, and at once when the leader changes.
#[derive(Debug, Clone, Default)]
pub struct HealthReport {
    /// The member that reports.
    pub node: NodeId,
    /// The member's wall clock when it sent the report.
    pub wall: UnixMs,
    /// The cluster's clock at that time, if a leader has sent it since the member's start.
    pub clock: Option<UnixMs>,
    /// Index of the last entry that it has applied.
    pub applied: u64,
    /// Its newest digests, oldest first, at most 16.
    pub digests: Vec<(Position, StateDigest)>,
    /// The highest level that its release knows.
    pub level: Level,
    /// Whether its disk is full.
    pub disk_full: bool,
    /// Whether it is a learner that is to vote once it has caught up.
    pub wants_vote: bool,
    /// The incarnation of its directory. `None` from an older release.
    pub incarnation: Option<Incarnation>,
    /// The names in the certificate of the connection, if it had one.
    pub certificate: Option<Names>,
    /// Its release. Empty from older releases.
    pub release: String,
    /// Troubles that only the member itself can see.
    pub troubles: Vec<Trouble>,
    /// What it reports about itself to operators: see [`crate::RelayHandler::report`].
    pub report: Bytes,
    /// How well it is suited to lead. `None` from an older release.
    pub candidacy: Option<Candidacy>,
    /// The term whose leader an operator has chosen, as far as the member knows. 0: none.
    pub chosen_term: u64,
    /// Whether it wants to write a large base file, or is writing one.
    pub wants_base_turn: bool,
}

/// The leader's answer to a report.
#[derive(Debug, Clone)]
pub struct ReportAnswer {
    /// Median of the voters' clocks, if a majority has reported lately.
    pub median: Option<UnixMs>,
    /// The cluster's clock, if it is certain. `None` from an older release.
    pub clock: Option<UnixMs>,
    /// Digests that a majority of voters agree on, oldest first, at most 16.
    pub agreed: Vec<(Position, StateDigest)>,
    /// The address at which the leader reaches the member. `None` from an older release.
    pub known_address: Option<String>,
    /// Information about all members. `None` from an older release.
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
    /// Troubles that members report of themselves.
    pub troubles: Vec<(NodeId, Trouble)>,
}

/// Receives the answers of a forward stream. Must not block.
///
/// [`super::ForwardLink`] has
/// `async fn send(&self, commands: Vec<Forwarded>) -> Result<(), LinkBroken>`. It keeps the order,
/// and waits while too many bytes are under way. An error means that nothing of this call was sent.
/// Dropping the link closes the stream.
pub trait ForwardAnswers: Send + Sync {
    /// Delivers the answer to the command under `tag`. An error says whether the command may have
    /// entered a log.
    fn reply(&self, tag: u64, result: Result<Reply, ProposeError>);

    /// Reports where the command under `tag` is in the leader's log.
    fn placed(self: Arc<Self>, _tag: u64, _place: CommandPlace) {}

    /// The stream has ended. Called exactly once, and no answer follows: the outcome of all
    /// commands without an answer is unknown. `sent_anything` is `false` if no byte of any command
    /// left this node (no connection). Then none of them was proposed.
    fn broken(&self, sent_anything: bool);
}

/// Why a call to a peer failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The peer does not lead.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// The peer can't be reached, or did not answer in time.
    #[error("peer {node} at {addr} can't be reached: {why}")]
    Unreachable { node: NodeId, addr: String, why: String },
    /// The peer's machine answers, but its port is closed: the node has stopped.
    #[error("peer {node} is down: no process listens at {addr}")]
    Closed { node: NodeId, addr: String },
    /// The peer answered with an error.
    #[error("peer {node} refused: {why}")]
    Refused { node: NodeId, why: String },
}
