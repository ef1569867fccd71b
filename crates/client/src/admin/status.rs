//! The cluster's status, as one node sees it.

use std::collections::BTreeMap;
use std::time::Duration;

use jeton_types::ids::{ClusterId, DurationMs, Position, UnixMs};
use jeton_wire::pb::admin_v1 as pb;

pub use jeton_wire::pb::admin_v1::{MemberChecks, MemberReport};

use crate::error::Error;

/// The cluster's status, as the responding node sees it.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The cluster's id; `None` before it is formed.
    pub cluster: Option<ClusterId>,
    /// The id of the responding node.
    pub node_id: u64,
    /// The leader's id, as far as the node knows it.
    pub leader_id: Option<u64>,
    /// The node's current Raft term.
    pub term: u64,
    /// Last index in the node's log.
    pub last_log_index: u64,
    /// Last index that the node has applied.
    pub applied_index: u64,
    /// The log position of the last command that the node has applied. A log entry can hold a batch
    /// of commands, so this differs from the log index.
    pub position: Position,
    /// All members, including the node.
    pub members: Vec<Member>,
    /// Hashes of the node's whole state at recent positions, newest last. Two nodes must have the
    /// same hash for the same position.
    pub digests: Vec<(Position, String)>,
    /// The number of fsyncs of the node's log since it started.
    pub log_syncs: u64,
    /// Entries appended to the node's log since it started.
    pub log_entries: u64,
    /// Commands that the node applied since it started.
    pub commands_applied: u64,
    /// The last log index in the node's newest checkpoint, which stores recent state changes.
    pub checkpoint_index: u64,
    /// The last log index in the node's newest full snapshot (base file), if it has one.
    pub base_index: Option<u64>,
    /// The node's lifecycle state.
    pub state: NodeState,
    /// If the node is still waiting for its cluster, the peer addresses of the expected members
    /// that don't respond.
    pub missing_members: Vec<String>,
    /// The reason why the node is not ready, or `None` if it is ready.
    pub not_ready: Option<String>,
    /// The node's problems, and the cluster's problems that the node knows of. The most severe
    /// problem comes first.
    pub problems: Vec<Problem>,
    /// How many more voters can fail before the cluster stops. `None` if the node is not ready, has
    /// no leader, or runs a release before 0.4.
    pub failure_tolerance: Option<u32>,
    /// Version of the node's binary.
    pub version: String,
    /// When the node started.
    pub started_at: UnixMs,
    /// The cluster's time according to this node's copy of the replicated state, in Unix
    /// milliseconds.
    pub clock: UnixMs,
    /// The cluster's current feature level. It rises automatically once all members run a release
    /// that supports a higher level, and never falls.
    pub level: u32,
    /// How far the cluster's clock is ahead of the median of the voters' clocks, in milliseconds;
    /// negative if it is behind. `None` if the node doesn't know.
    pub clock_ahead_ms: Option<i64>,
    /// The amount by which the cluster's clock jumped when the whole cluster was restarted. Zero if
    /// there was no such jump in the last ten minutes.
    /// [`Admin::set_clock_back`](super::Admin::set_clock_back) reverts the jump.
    pub clock_jump: DurationMs,
    /// Warnings about the node's insecure configuration. Each describes something that anyone with
    /// network access to the node can do or read.
    pub unprotected: Vec<String>,
    /// The record kinds that a node may check without contacting the leader, or `None` if such
    /// local checks are off.
    pub local_checks: Option<Vec<String>>,
}

/// The state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// The node is opening its data directory, or applying committed log entries.
    Starting,
    /// The node has no cluster, or its cluster is not formed yet.
    Waiting,
    /// The node takes part in its cluster.
    Running,
}

impl NodeState {
    fn from_pb(state: i32) -> Self {
        match pb::NodeState::try_from(state) {
            Ok(pb::NodeState::Starting) => Self::Starting,
            Ok(pb::NodeState::Waiting) => Self::Waiting,
            _ => Self::Running,
        }
    }
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct Member {
    /// The member's id. It is never used again after the member is removed.
    pub node_id: u64,
    /// The address at which other nodes connect to the member.
    pub peer_address: String,
    /// The address at which clients connect to the member.
    pub client_address: String,
    /// Whether the member votes. Learners don't.
    pub voter: bool,
    /// Whether the member is the leader.
    pub leader: bool,
    /// The member's replication lag in log entries. `None` if no leader has reported it.
    pub lag_entries: Option<u64>,
    /// The age of the oldest log entry that the member has not synced, if it is known.
    pub lag: Option<Duration>,
    /// Whether the cluster can rely on the member when another one fails. It is known whenever
    /// [`ClusterStatus::failure_tolerance`] is.
    pub healthy: Option<bool>,
    /// The offset of the member's wall clock from the cluster's median, in milliseconds. `None` if
    /// no leader has reported it.
    pub clock_skew_ms: Option<i64>,
    /// The highest feature level that the member's release supports. `None` if no leader has
    /// reported it.
    pub level: Option<u32>,
    /// Whether the member was reachable recently. `None` if that is unknown.
    pub reachable: Option<bool>,
    /// How long the member has been unreachable.
    pub silent: Option<Duration>,
    /// Whether the member's disk is full. `None` if no leader has reported it.
    pub disk_full: Option<bool>,
    /// The name in the member's certificate, if it has presented one.
    pub name: Option<String>,
    /// The version of the member's binary. `None` if no leader has reported it.
    pub version: Option<String>,
    /// The member's self-reported status. Unset fields are unknown.
    pub report: MemberReport,
    /// The member's own report on local checks, with which it checks tokens and sessions without
    /// contacting the leader.
    pub checks: MemberChecks,
    /// The member's setting `leader_priority`, if it is known.
    pub leader_priority: Option<u32>,
    /// The round-trip time from this member to each other member, keyed by node id.
    pub round_trips: BTreeMap<u64, Duration>,
}

/// A problem of the node or the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// Whether the problem already causes an outage: the node is not serving, or the cluster
    /// rejects writes. A non-critical problem has no impact yet, but the next fault may cause an
    /// outage.
    pub critical: bool,
    /// The machine-readable name of the problem.
    pub kind: String,
    /// A human-readable description.
    pub what: String,
    /// The recommended action for the operator.
    pub advice: String,
    /// The id of the member that has the problem, if that member isn't the responding node.
    pub node_id: Option<u64>,
}

impl Problem {
    fn decode(problem: pb::Problem) -> Self {
        Self {
            critical: problem.severity() == pb::Severity::Critical,
            kind: problem.kind,
            what: problem.what,
            advice: problem.advice,
            node_id: non_zero(problem.node_id),
        }
    }
}

impl ClusterStatus {
    /// Whether the node serves, has a leader, and knows of no problem. `jeton cluster check` prints
    /// `OK` for such a status.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.not_ready.is_none() && self.leader_id.is_some() && self.problems.is_empty()
    }

    pub(super) fn decode(status: pb::GetStatusResponse) -> Result<Self, Error> {
        let cluster = match &status.cluster_id[..] {
            [] => None,
            bytes => Some(ClusterId::from_slice(bytes).map_err(Error::protocol)?),
        };
        let digests =
            status.digests.into_iter().map(|digest| (Position(digest.position), digest.digest));

        Ok(Self {
            cluster,
            node_id: status.node_id,
            leader_id: non_zero(status.leader_id),
            term: status.term,
            last_log_index: status.last_log_index,
            applied_index: status.applied_index,
            position: Position(status.position),
            members: status.members.into_iter().map(Member::decode).collect(),
            digests: digests.collect(),
            log_syncs: status.log_syncs,
            log_entries: status.log_entries,
            commands_applied: status.commands_applied,
            checkpoint_index: status.checkpoint_index,
            base_index: non_zero(status.base_index),
            state: NodeState::from_pb(status.state),
            missing_members: status.missing_members,
            problems: status.problems.into_iter().map(Problem::decode).collect(),
            failure_tolerance: status.failure_tolerance,
            not_ready: if status.ready { None } else { Some(status.why_not_ready) },
            version: status.version,
            started_at: UnixMs(status.started_at_unix_ms),
            clock: UnixMs(status.clock_unix_ms),
            level: status.level,
            clock_ahead_ms: status.cluster_clock_ahead_ms,
            clock_jump: DurationMs(status.clock_jump_ms),
            unprotected: status.unprotected,
            local_checks: status.local_checks.map(|checks| checks.record_kinds),
        })
    }
}

impl Member {
    fn decode(member: pb::Member) -> Self {
        let decode_round_trip = |round_trip: pb::RoundTrip| {
            (round_trip.node_id, Duration::from_micros(round_trip.micros.into()))
        };

        Self {
            node_id: member.node_id,
            peer_address: member.peer_address,
            client_address: member.client_address,
            voter: member.voter,
            leader: member.leader,
            lag_entries: member.lag_entries,
            lag: member.lag_ms.map(Duration::from_millis),
            healthy: member.healthy,
            clock_skew_ms: member.clock_skew_ms,
            level: member.level,
            reachable: member.reachable,
            silent: member.silent_ms.map(Duration::from_millis),
            disk_full: member.disk_full,
            name: Some(member.name).filter(|name| !name.is_empty()),
            version: Some(member.version).filter(|version| !version.is_empty()),
            report: member.report.unwrap_or_default(),
            checks: member.checks.unwrap_or_default(),
            leader_priority: member.leader_priority,
            round_trips: member.round_trips.into_iter().map(decode_round_trip).collect(),
        }
    }
}

/// Decodes a protobuf field in which 0 means "not set".
fn non_zero(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}
