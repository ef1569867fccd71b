//! openraft's generic types with our parameters. The modules below contain the other plain data
//! that all layers share.

pub(crate) mod alarm;
pub(crate) mod cluster_age;
pub(crate) mod command_id;
pub(crate) mod durations;
pub(crate) mod encoding;
pub(crate) mod errors;
pub(crate) mod leadership;
pub(crate) mod level_limit;
pub(crate) mod node_health;
pub(crate) mod reply_sink;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::command::Entry as CoreEntry;
use jeton_core::reply::Reply;
use openraft::vote::RaftLeaderId as _;
use serde::{Deserialize, Serialize};

/// The id of a node, starting at 1. An id is never reused with another data directory.
pub type NodeId = u64;

/// The parameters of openraft's generic types.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = Proposal;
    type R = AppliedReplies;
    type NodeId = NodeId;
    type Node = Member;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = RaftMembership;
    type MembershipEdit = openraft::ChangeMembers<NodeId, Member>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = openraft_rt_tokio::TokioRuntime;
    type Responder<T>
        = Callback<T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

/// The leader of a term.
pub type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, NodeId>;
/// Identifies a log entry: leader and index.
pub type LogId = openraft::LogId<LeaderId>;
/// A Raft vote: a term, a candidate, and whether a quorum has granted the vote.
pub type Vote = openraft::Vote<LeaderId>;
/// The content of a log entry.
pub type Payload = openraft::EntryPayload<Proposal, RaftMembership>;
/// An entry of the log as openraft sees it.
pub type Entry = openraft::Entry<LeaderId, Payload>;
/// The voters and learners of a cluster.
pub type RaftMembership = openraft::Membership<NodeId, Member>;
/// A membership with the log entry that set it.
pub type StoredMembership = openraft::StoredMembership<LeaderId, RaftMembership>;
/// A snapshot's metadata: the id of the last log entry that it includes, and the membership at that
/// entry.
pub type SnapshotMeta = openraft::SnapshotMeta<LeaderId, RaftMembership>;

/// Raft's `AppendEntries` request. It carries entries for a follower's log, or none as a heartbeat.
pub type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
/// The response to an [`AppendRequest`]: the last entry at which the follower's log matches the
/// leader's, or the reason for a rejection.
pub type AppendResult = openraft::raft::AppendResult<TypeConfig>;
/// A candidate's request for a vote.
pub type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
/// Whether the vote was granted.
pub type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;
/// A leader's request to transfer leadership to another node.
pub type TransferRequest = openraft::raft::TransferLeaderRequest<TypeConfig>;
/// Whether the target of a leadership transfer starts an election.
pub type TransferResponse = openraft::raft::TransferLeaderResponse<TypeConfig>;

/// A member's addresses.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Member {
    /// The address at which peers reach the member, `host:port`.
    pub peer_addr: String,
    /// The address at which clients reach the member, `host:port`.
    pub client_addr: String,
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.peer_addr)
    }
}

/// The application data of a Raft log entry: an encoded batch of commands for the state machine.
/// The leader also keeps the decoded batch, so that it need not decode what it has just encoded.
#[derive(Clone)]
pub struct Proposal {
    /// The entry, as `jeton_core::codec::encode_entry` wrote it.
    pub bytes: Bytes,
    /// The decoded entry; `None` if it came from disk or from a peer.
    pub entry: Option<Arc<CoreEntry>>,
    /// Called with the entry's id when the leader appends it to its log.
    pub appended: Option<Arc<dyn Fn(LogId) + Send + Sync>>,
}

impl Proposal {
    /// Returns a placeholder for a proposal that must be read from the log before it is applied.
    pub(crate) fn placeholder() -> Self {
        Self::from(Bytes::new())
    }

    /// Whether this is a [placeholder](Self::placeholder). An encoded batch is never empty.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.bytes.is_empty()
    }
}

impl From<Bytes> for Proposal {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, entry: None, appended: None }
    }
}

impl From<Arc<CoreEntry>> for Proposal {
    fn from(entry: Arc<CoreEntry>) -> Self {
        Self { bytes: jeton_core::codec::encode_entry(&entry), entry: Some(entry), appended: None }
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proposal({} bytes)", self.bytes.len())
    }
}

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}

/// The result of an applied entry: one reply for each applied command, if a caller waits for them.
#[derive(Debug, Default)]
pub struct AppliedReplies {
    /// Replies in the order of the commands.
    pub replies: Vec<Reply>,
    /// For each command that was costly to apply, its offset in the entry and the work that it
    /// took, ordered by offset.
    pub costly: Vec<(usize, jeton_core::budget::Work)>,
    /// Time spent applying the entry's commands.
    pub elapsed: std::time::Duration,
}

/// A closure that receives the outcome of a write from openraft, on the thread that applies
/// entries. If the outcome will never be known, openraft drops the closure without calling it.
pub struct Callback<T>(pub Box<dyn FnOnce(T) + Send>);

impl<T: openraft::OptionalSend + 'static> openraft::raft::responder::Responder<TypeConfig, T>
    for Callback<T>
{
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

/// Makes a log id from its parts.
pub fn log_id(term: u64, node: NodeId, index: u64) -> LogId {
    LogId::new(LeaderId::new(term, node), index)
}

/// Makes a vote from its parts.
pub fn vote(term: u64, node: NodeId, committed: bool) -> Vote {
    Vote { leader_id: LeaderId::new(term, node), committed }
}
