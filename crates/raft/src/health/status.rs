//! The status of a node, for operators, health checks and metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use jeton_core::ids::{ClusterId, DurationMs, Position};
use jeton_core::level::Level;
use jeton_core::reply::StateDigest;
use jeton_storage::log::LogStats;
use openraft::async_runtime::watch::WatchReceiver;

use super::HealthMonitor;
use super::backlog::Backlog;
use super::problem::{self, HealthProblem};
use super::tolerance;
use crate::peer::handler::MemberHealth;
use crate::read::local_checks::LocalCheckStatus;
use crate::types::alarm::Alarm;
use crate::types::durations::StageLatencies;
use crate::types::node_health::NodeHealth;
use crate::types::{Member, NodeId};

/// The status of a node, and of its cluster as this node sees it.
#[derive(Debug, Clone)]
pub struct NodeStatus {
    /// The node's cluster.
    pub cluster: ClusterId,
    /// The node's id.
    pub node: NodeId,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// Raft's term.
    pub term: u64,
    /// Index of the first entry in the log.
    pub first_log: u64,
    /// Index of the last entry in the log.
    pub last_log: u64,
    /// The index of the last entry that this node knows to be committed.
    pub committed: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Log position of the last applied command.
    pub position: Position,
    /// All members, ordered by id.
    pub members: Vec<MemberStatus>,
    /// Whether the cluster is in joint consensus, which needs majorities of both the old and the
    /// new voters.
    pub changing: bool,
    /// The active feature level, according to this node's applied state.
    pub level: Level,
    /// The most recent digests of the whole state, in ascending order of position.
    pub digests: Vec<(Position, StateDigest)>,
    /// Whether the node may serve.
    pub health: NodeHealth,
    /// Problems of the node and its cluster, the most severe first.
    pub problems: Vec<HealthProblem>,
    /// How many more voters can fail before the cluster stops. `None` if this node is not ready, or
    /// has no recent information from a leader.
    pub failure_tolerance: Option<u32>,
    /// Problems that members have reported about themselves, this node's first.
    pub alarms: Vec<(NodeId, Alarm)>,
    /// How long this process has been running the node.
    pub uptime: Duration,
    /// The time since this node was last able to serve a linearizable read, or `None` if it has not
    /// been able to since it started.
    pub read_proof_age: Option<Duration>,
    /// The time since this node last learned that a majority had confirmed the leader. Unlike
    /// `read_proof_age`, it doesn't require the node to have applied all committed entries.
    pub leader_confirmation_age: Option<Duration>,
    /// Time since a leader last responded to this node's report. Set only on followers.
    pub leader_response_age: Option<Duration>,
    /// The difference between this node's clock and the median of the voters' clocks, in
    /// milliseconds. Positive if this node's clock is ahead.
    pub clock_skew_ms: Option<i64>,
    /// The id of a node whose disk is full, if any. This is either the node itself or, on the
    /// leader, a voter without which there is no majority. While this is set on the leader, the
    /// leader refuses all writes except revocations.
    pub disk_full: Option<NodeId>,
    /// The node whose full disk makes the leader refuse all writes except revocations, as far as
    /// this node knows.
    pub writes_refused: Option<NodeId>,
    /// Whether the log has space for more entries. A follower with a full disk eventually runs out
    /// of log space, and then falls behind.
    pub log_has_capacity: bool,
    /// Difference between the cluster's clock and the median of the voters' clocks, in
    /// milliseconds. Positive if the cluster's clock is ahead.
    pub cluster_clock_ahead_ms: Option<i64>,
    /// The size of the jump, if the cluster's clock has jumped within the last ten minutes, and
    /// zero otherwise. For ten minutes after a jump, the sweep doesn't remove the rows that expired
    /// because of it.
    pub clock_jump: DurationMs,
    /// Statistics of the log since the start.
    pub log: LogStats,
    /// Free bytes on the node's disk, if known.
    pub disk_free: Option<u64>,
    /// Whether the node encrypts the files that it writes.
    pub encrypted: bool,
    /// The number of files that must be rewritten to match the encryption settings. With encryption
    /// on, these are the plaintext files and the files encrypted with an earlier key. With
    /// encryption off, they are the files that are still encrypted.
    pub files_to_replace: usize,
    /// The size in bytes of the applied changes that no checkpoint contains yet.
    pub overlay_bytes: usize,
    /// Index of the last checkpoint; 0 before the first one.
    pub checkpoint: u64,
    /// The last log index in the snapshot (base) file and the file's size in bytes, if there is
    /// one.
    pub base: Option<(u64, u64)>,
    /// The lag of the background sweeps. It is `None` unless this node is the leader.
    pub backlog: Option<Backlog>,
    /// Commands that wait on this node to be proposed or forwarded.
    pub waiting: usize,
    /// Number of batches that this node has proposed as leader since it started.
    pub batches: u64,
    /// Number of commands that this node has proposed as leader since it started.
    pub commands: u64,
    /// Number of commands applied since this node started, from all proposers.
    pub commands_applied: u64,
    /// Number of rotations coalesced with an identical rotation since this node started.
    pub collapsed: u64,
    /// Number of base files built since this node started.
    pub bases: u64,
    /// Total time spent building base files since this node started.
    pub base_time: Duration,
    /// Number of read-index rounds since this node started. A round serves all waiting reads.
    pub read_rounds: u64,
    /// Latencies of the stages of operations since this node started.
    pub stages: StageLatencies,
    /// The status of local checks, which this node serves from its own state without first
    /// requesting a read index.
    pub local_checks: LocalCheckStatus,
}

/// A member as this node sees it.
#[derive(Debug, Clone)]
pub struct MemberStatus {
    /// The member's node id.
    pub id: NodeId,
    /// The member's addresses.
    pub member: Member,
    /// The member's name in its certificate, if the members speak TLS.
    pub name: Option<Arc<str>>,
    /// Whether the member is a voter rather than a learner.
    pub voter: bool,
    /// Whether the member has been in contact recently, or `None` if this node doesn't know.
    pub reachable: Option<bool>,
    /// The member's health as the leader knows it, including how long it has been unreachable.
    pub health: MemberHealth,
    /// Whether the cluster can rely on the member when another one fails. It is known whenever
    /// [`NodeStatus::failure_tolerance`] is.
    pub healthy: Option<bool>,
}

impl MemberStatus {
    /// Returns the age of the oldest entry that the member has not synced, if it is known.
    #[must_use]
    pub fn lag(&self) -> Option<Duration> {
        self.health.symptoms.as_ref().map(|symptoms| Duration::from_millis(symptoms.lag_ms))
    }
}

impl NodeStatus {
    /// Returns the problem that makes the node unready, or `None` while the node serves
    /// linearizable reads and revocations.
    #[must_use]
    pub fn why_not_ready(&self) -> Option<&HealthProblem> {
        self.problems.iter().find(|problem| problem.makes_unready())
    }

    /// Whether the node serves linearizable reads and revocations, and all other writes as long as
    /// no disk is full.
    #[must_use]
    pub fn ready(&self) -> bool {
        self.why_not_ready().is_none()
    }
}

impl HealthMonitor {
    pub(crate) fn status(&self) -> NodeStatus {
        let leadership = self.replica.leadership();
        let (last_log, committed) = {
            let metrics = self.replica.raft().metrics();
            let metrics = metrics.borrow_watched();
            // Either commit index may be missing or behind, for example on a follower, so use the
            // higher one.
            let committed_log_id = metrics.cluster_committed.max(metrics.local_committed);
            let committed_index = committed_log_id.map_or(0, |id| id.index());
            (metrics.last_log_index.unwrap_or(0), committed_index)
        };
        let members = self.member_statuses(&leadership);

        // Take each lock in a separate statement. A temporary guard inside the struct literal below
        // would be held until the literal ends, and could deadlock with the threads that apply
        // entries and send reports.
        let applied_index = self.replica.applied_index();
        let digests = self.replica.progress().digests.lock().iter().copied().collect();
        let health = self.replica.health();
        let clock_jump = self.replica.clock_jump().map_or(DurationMs(0), |jump| jump.span());
        let log_first = self.replica.log().state().first;
        let base_index_and_size =
            self.replica.state().base().map(|base| (base.marker.index, base.bytes));
        let (last_read_at, leader_confirmed_at) = self.reads.readiness_times();
        let key_state = self.replica.disk().encryption().and_then(|encrypted| encrypted.change());
        let pending_key_change = key_state.filter(|change| !change.is_complete());
        let [batches, commands, collapsed] = self.writes.proposal_counts();
        let (bases, base_time) = self.compaction.bases_built();
        let local_checks = self.writes.local_checks().status();

        let mut status = NodeStatus {
            cluster: self.replica.cluster(),
            node: self.replica.id(),
            leader: leadership.role.leader(self.replica.id()),
            term: leadership.term,
            first_log: log_first.unwrap_or(last_log + 1),
            last_log,
            committed,
            applied: applied_index,
            position: Position(self.replica.progress().position.load(Ordering::Acquire)),
            members,
            changing: leadership.is_membership_changing(),
            level: self.replica.progress().levels.in_force(),
            digests,
            health,
            problems: Vec::new(),
            failure_tolerance: None,
            alarms: self.alarms(&leadership),
            uptime: self.replica.peer_table().uptime(),
            read_proof_age: last_read_at.map(|instant| instant.elapsed()),
            leader_confirmation_age: leader_confirmed_at.map(|instant| instant.elapsed()),
            leader_response_age: self.replica.peer_table().leader_response_age(),
            writes_refused: self.node_blocking_writes(&leadership),
            disk_full: self.disk_space.full_disk_node(),
            log_has_capacity: self.replica.log().has_capacity(0),
            clock_skew_ms: self.replica.timestamp_source().local_skew(),
            cluster_clock_ahead_ms: self.replica.timestamp_source().cluster_ahead_ms(),
            clock_jump,
            log: self.replica.log().stats(),
            disk_free: self.disk_space.free_bytes(),
            encrypted: key_state.is_some_and(|change| change.operator_key().is_some()),
            // A change of encryption keys is complete only when the old keys have been deleted,
            // which happens after the last file is rewritten. Until then, report at least one
            // remaining file.
            files_to_replace: pending_key_change.map_or(0, |change| change.outdated().max(1)),
            overlay_bytes: self.replica.state().overlay_bytes(),
            checkpoint: self.replica.state().checkpointed(),
            base: base_index_and_size,
            backlog: self.backlog.latest(),
            waiting: self.writes.queued_count(),
            batches,
            commands,
            commands_applied: self.replica.progress().applied_command_count.load(Ordering::Relaxed),
            collapsed,
            bases,
            base_time,
            read_rounds: self.reads.round_count(),
            stages: self.replica.stage_latencies().clone(),
            local_checks,
        };

        // The problems and the server's description are derived from the rest of the status.
        status.problems = problem::find_problems(&status, self.replica.config());
        let knows_members =
            leadership.is_leader() || self.replica.peer_table().leader_report().is_some();
        if status.ready() && knows_members {
            tolerance::assess(&mut status, &leadership.voter_sets);
        }
        let report = self.describe_node.get().map(|describe| describe(&status));
        let own_status = status.members.iter_mut().find(|member| member.id == self.replica.id());
        if let (Some(own_status), Some(report)) = (own_status, report) {
            own_status.health.report = report;
        }
        status
    }
}
