//! Derives the problems of a node and its cluster from its status, in one place for all interfaces.
//!
//! `/readyz`, `grpc.health.v1`, the status, the metrics and `jeton cluster check` all report these
//! problems, and have no health logic of their own. A node is ready as long as it serves
//! linearizable reads and revocations. It verifies this by performing such reads (see
//! [`crate::read`]), and stops being ready when the last successful one is older than an ordinary
//! election takes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::health::{ProblemKind, Severity};
use jeton_core::ids::{DurationMs, millis};
use jeton_core::level::Level;
use jeton_core::planted::PlantedFault;

use super::new_connections;
use super::status::{MemberStatus, NodeStatus};
use crate::config::NodeConfig;
use crate::types::NodeId;
use crate::types::alarm::Alarm;
use crate::types::node_health::NodeHealth;

/// A member's lag or broken link is a problem once it has lasted this many readiness timeouts. That
/// is longer than a failover, a reconnection or a slow fsync takes.
const SYMPTOM_READINESS_TIMEOUTS: u32 = 3;
/// Offset between the hosts' clocks and the cluster's clock at which a problem is reported.
const CLOCK_OFFSET_THRESHOLD_MS: u64 = 10_000;

/// The minimum number of voters with which a cluster survives the failure of one voter.
const VOTERS_MIN: usize = 3;

/// The longest time for which a whole cluster is expected to be stopped on purpose. At a restart,
/// the cluster's clock jumps forward by the downtime, so a jump is reported as a problem only if it
/// exceeds this duration.
const PLANNED_STOP_MAX: DurationMs = DurationMs::from_secs(24 * 3_600);

/// A problem of this node or its cluster. Its `Display` describes it from the node's point of view.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HealthProblem {
    /// The node is shutting down.
    #[error("it is stopping")]
    Stopping,
    /// The node's disk or log failed.
    #[error("{0}")]
    Failed(Arc<str>),
    /// The node has stopped serving, because its state differs from the majority's.
    #[error("{0}")]
    Fenced(Arc<str>),
    /// The node was removed from its cluster.
    #[error("it was removed from the cluster")]
    Removed,
    /// The node knows no leader.
    #[error("there is no leader")]
    NoLeader,
    /// The node is the leader, but has lost its quorum.
    #[error("it leads, but no majority of the voters answers it")]
    NoMajority,
    /// The leader doesn't respond to this node.
    #[error("the leader, node {0}, does not answer it")]
    LeaderSilent(NodeId),
    /// The leader responds to this node, but has lost its quorum.
    #[error("the leader, node {0}, gets no answer from a majority of the voters")]
    LeaderAlone(NodeId),
    /// The node has just started and is catching up.
    #[error("it has not caught up with the leader yet")]
    CatchingUp,
    /// The node lags in applying committed entries. `disk_full` is set if the log is out of space.
    #[error("{}it falls behind the leader", if *disk_full { "its disk is full, and " } else { "" })]
    Behind { disk_full: bool },
    /// The node's clock is too far from the median of the voters' clocks. `skew_ms` is positive if
    /// it is ahead.
    #[error("its clock is {skew_ms} ms from the median of the voters'")]
    ClockSkewed { skew_ms: i64 },
    /// All writes except revocations are refused, because the given node's disk is full and no
    /// majority can be formed without that node.
    #[error("all writes but revocations are refused: the disk of node {0} is full")]
    WritesRefused(NodeId),
    /// A majority of the voters responds, but no majority syncs new log entries.
    #[error("no write can commit: a majority of the voters responds, but doesn't sync the log")]
    CommitsStalled,
    /// A member has been down or unreachable for the duration `silent`. `has_majority` is set if a
    /// majority of the voters is still reachable.
    #[error("node {node} at {addr} is unreachable for {} s", silent.as_secs())]
    MemberSilent { node: NodeId, addr: String, silent: Duration, has_majority: bool },
    /// A member's disk is full.
    #[error("the disk of node {0} is full")]
    DiskFull(NodeId),
    /// A member has not synced an entry that the leader wrote `lag` ago.
    #[error("the log on the disk of node {node} is {} s behind", lag.as_secs())]
    MemberBehind { node: NodeId, lag: Duration },
    /// A member responds to the leader, but reports that it is not ready.
    #[error("node {0} runs, but doesn't serve")]
    MemberNotReady(NodeId),
    /// A voter can't reach the voter `peer`, although the leader reaches both.
    #[error("node {node} can't reach node {peer}")]
    MemberCutOff { node: NodeId, peer: NodeId },
    /// A member's clock is too far from the median of the voters' clocks. `skew_ms` is positive if
    /// it is ahead.
    #[error("the clock of node {node} is {skew_ms} ms from the voters' median")]
    MemberClock { node: NodeId, skew_ms: i64 },
    /// The cluster has several members but fewer than three voters, so it stops if one voter fails.
    #[error("the cluster has only {voters} of the 3 voters that it needs to survive a failure")]
    FewVoters { voters: usize, members: usize },
    /// The setting `level_max` of `nodes` keeps the cluster's level from rising.
    #[error(
        "the setting level_max = {level_max} on {} holds the upgrade open, so the features and \
         corrected rules of higher levels stay off",
        list_nodes(nodes)
    )]
    LevelHeld { level_max: Level, nodes: Vec<NodeId> },
    /// The setting `level_max` of `nodes` is below the level in force.
    #[error(
        "the setting level_max = {level_max} on {} keeps no way back open: level {in_force} is \
         already in force",
        list_nodes(nodes)
    )]
    LevelPassed { level_max: Level, nodes: Vec<NodeId>, in_force: Level },
    /// The members differ in a setting on which they must agree. `values` describes who has which
    /// value. The server layer reports this problem, because this crate doesn't know its settings.
    #[error("the members differ in the setting {setting}: {values}")]
    SettingsDiffer { setting: String, values: String },
    /// The node has reached its limit of client connections. The server layer reports this problem,
    /// because this crate doesn't see client connections.
    #[error("all {connections_max} client connections are in use, and more clients wait")]
    ConnectionsExhausted { connections_max: usize },
    /// A problem that a node has reported about itself. `node` is `None` for this node.
    #[error("{}{alarm}", node.map(|node| format!("node {node}: ")).unwrap_or_default())]
    SelfReported { node: Option<NodeId>, alarm: Alarm },
    /// The clocks of all hosts have jumped, but the cluster's clock has not. `ahead_ms` is the
    /// cluster's time minus the hosts' time, so it is negative if the cluster's clock is behind.
    #[error(
        "the hosts' clocks are {} s {} the cluster's, which does not follow their jumps",
        ahead_ms.unsigned_abs() / 1_000,
        if *ahead_ms > 0 { "behind" } else { "ahead of" }
    )]
    ClocksApart { ahead_ms: i64 },
    /// The cluster's clock jumped when the cluster was started.
    #[error(
        "the cluster's clock jumped ahead by {} s when it started; expired data is kept for ten \
         minutes",
        .0.0 / 1_000
    )]
    ClockJumped(DurationMs),
}

fn list_nodes(nodes: &[NodeId]) -> String {
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    let ids: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    format!("{noun} {}", ids.join(", "))
}

impl HealthProblem {
    /// Returns the problem's kind, whose row has its name, severity and effects.
    #[must_use]
    pub fn kind(&self) -> ProblemKind {
        match self {
            Self::Stopping => ProblemKind::Stopping,
            Self::Failed(_) => ProblemKind::Failed,
            Self::Fenced(_) => ProblemKind::Fenced,
            Self::Removed => ProblemKind::Removed,
            Self::NoLeader => ProblemKind::NoLeader,
            Self::NoMajority => ProblemKind::NoMajority,
            Self::LeaderSilent(_) => ProblemKind::LeaderSilent,
            Self::LeaderAlone(_) => ProblemKind::LeaderAlone,
            Self::CatchingUp => ProblemKind::CatchingUp,
            Self::Behind { .. } => ProblemKind::Behind,
            Self::ClockSkewed { .. } => ProblemKind::ClockSkewed,
            Self::WritesRefused(_) => ProblemKind::WritesRefused,
            Self::CommitsStalled => ProblemKind::CommitsStalled,
            Self::MemberSilent { .. } => ProblemKind::MemberSilent,
            Self::DiskFull(_) => ProblemKind::DiskFull,
            Self::MemberBehind { .. } => ProblemKind::MemberBehind,
            Self::MemberNotReady(_) => ProblemKind::MemberNotReady,
            Self::MemberCutOff { .. } => ProblemKind::MemberCutOff,
            Self::MemberClock { .. } => ProblemKind::MemberClock,
            Self::FewVoters { .. } => ProblemKind::FewVoters,
            Self::LevelHeld { .. } => ProblemKind::LevelHeld,
            Self::LevelPassed { .. } => ProblemKind::LevelPassed,
            Self::SettingsDiffer { .. } => ProblemKind::SettingsDiffer,
            Self::ConnectionsExhausted { .. } => ProblemKind::ConnectionsExhausted,
            Self::ClocksApart { .. } => ProblemKind::ClocksApart,
            Self::ClockJumped(_) => ProblemKind::ClockJumped,
            Self::SelfReported { alarm, .. } => alarm.kind,
        }
    }

    /// Whether a node with this problem should receive no traffic.
    #[must_use]
    pub fn makes_unready(&self) -> bool {
        !self.kind().row().ready
    }

    /// How severe the problem is.
    #[must_use]
    pub fn severity(&self) -> Severity {
        self.kind().row().severity
    }

    /// Returns the member that the problem concerns, if the problem names one.
    #[must_use]
    pub fn node(&self) -> Option<NodeId> {
        match self {
            Self::LeaderSilent(node)
            | Self::LeaderAlone(node)
            | Self::WritesRefused(node)
            | Self::DiskFull(node)
            | Self::MemberSilent { node, .. }
            | Self::MemberBehind { node, .. }
            | Self::MemberNotReady(node)
            | Self::MemberCutOff { node, .. }
            | Self::MemberClock { node, .. } => Some(*node),
            Self::SelfReported { node, .. } => *node,
            _ => None,
        }
    }

    /// Returns advice for the operator of a cluster that nodes join only by invitation.
    #[must_use]
    pub fn advice_with_invitations(&self) -> String {
        let advice = match self {
            Self::Removed => {
                "stop it; to have it back, invite it (jeton invite), move its data and keys aside, \
                 and run jeton join"
            }
            Self::FewVoters { members, .. } if *members < VOTERS_MIN => "add a node (jeton invite)",
            Self::NoLeader | Self::LeaderSilent(_) => {
                return format!(
                    "{}; if all members have new addresses, list their peer addresses in the \
                     setting join",
                    self.advice()
                );
            }
            Self::MemberSilent { node, has_majority: true, .. } => {
                return format!(
                    "{}; if its host is lost for good, replace it (jeton invite --replace {node})",
                    self.kind().row().advice
                );
            }
            _ => return self.advice(),
        };
        advice.to_owned()
    }

    /// Returns advice for the operator.
    #[must_use]
    pub fn advice(&self) -> String {
        let usual_advice = self.kind().row().advice;
        match self {
            Self::SelfReported { alarm, .. } => alarm.advice.clone(),
            Self::Behind { disk_full: true } => ProblemKind::WritesRefused.row().advice.to_owned(),
            Self::MemberSilent { has_majority: false, .. } => format!(
                "{usual_advice}; if the disks of a majority are lost for good, use jeton recover"
            ),
            Self::MemberSilent { node, .. } => format!(
                "{usual_advice}; if its host is lost for good, remove it (jeton cluster remove \
                 {node})"
            ),
            Self::FewVoters { members, .. } if *members < VOTERS_MIN => {
                "add a node (jeton cluster add --voter)".to_owned()
            }
            _ => usual_advice.to_owned(),
        }
    }
}

/// Returns all problems, the most severe first.
pub(crate) fn find_problems(status: &NodeStatus, config: &NodeConfig) -> Vec<HealthProblem> {
    let not_ready_problem = readiness_problem(status, config.timers.readiness_timeout());
    if let Some(
        fatal @ (HealthProblem::Removed | HealthProblem::Failed(_) | HealthProblem::Fenced(_)),
    ) = not_ready_problem
    {
        // The node no longer takes part in the cluster, so its data on other members is stale.
        return vec![fatal];
    }

    let mut problems = Vec::new();
    let is_ready = not_ready_problem.is_none();
    problems.extend(not_ready_problem);
    problems.extend(status.writes_refused.map(HealthProblem::WritesRefused));
    problems.extend(member_problems(status, config));
    // To a node that doesn't serve, its own failure can look like that of the other members.
    if is_ready && !PlantedFault::UnnoticedStall.is_planted() {
        add_partial_failures(&mut problems, status, config);
    }

    for (node, alarm) in new_connections::assign_causes(&status.alarms) {
        let node = (node != status.node).then_some(node);
        problems.push(HealthProblem::SelfReported { node, alarm });
    }

    if let Some(ahead_ms) = status.cluster_clock_ahead_ms
        && ahead_ms.unsigned_abs() >= CLOCK_OFFSET_THRESHOLD_MS
    {
        problems.push(HealthProblem::ClocksApart { ahead_ms });
    }
    if status.clock_jump > PLANNED_STOP_MAX {
        problems.push(HealthProblem::ClockJumped(status.clock_jump));
    }

    problems.extend(level_problems(status));

    // Problems that make the node unready come first. The sort is stable.
    problems.sort_by_key(|problem| (!problem.makes_unready(), Reverse(problem.severity())));
    problems
}

/// Returns the problems that the list of members shows.
fn member_problems(status: &NodeStatus, config: &NodeConfig) -> Vec<HealthProblem> {
    let voters = || status.members.iter().filter(|member| member.voter);
    let voter_count = voters().count();
    let reachable_voters = voters().filter(|member| member.health.silent_ms.is_none());
    let has_majority = reachable_voters.count() * 2 > voter_count;

    let mut problems = Vec::new();
    for member in status.members.iter().filter(|member| member.id != status.node) {
        let node = member.id;
        if let Some(silent_ms) = member.health.silent_ms {
            let addr = member.member.peer_addr.clone();
            let silent = Duration::from_millis(silent_ms);
            problems.push(HealthProblem::MemberSilent { node, addr, silent, has_majority });
        } else if let Some(skew_ms) = member.health.clock_skew_ms
            && skew_ms.unsigned_abs() > millis(config.clock_skew_max)
        {
            problems.push(HealthProblem::MemberClock { node, skew_ms });
        }
    }

    for member in &status.members {
        // A full disk that blocks writes is already reported as `WritesRefused`.
        if member.health.disk_full == Some(true) && status.writes_refused != Some(member.id) {
            problems.push(HealthProblem::DiskFull(member.id));
        }
    }

    let member_count = status.members.len();
    if member_count > 1 && voter_count < VOTERS_MIN {
        problems.push(HealthProblem::FewVoters { voters: voter_count, members: member_count });
    }
    problems
}

/// Returns one problem for each value of `level_max` that members have reported.
fn level_problems(status: &NodeStatus) -> impl Iterator<Item = HealthProblem> {
    let mut nodes_by_limit: BTreeMap<Level, Vec<NodeId>> = BTreeMap::new();
    for member in &status.members {
        if let Some(level_max) = member.health.level_max {
            nodes_by_limit.entry(Level(level_max)).or_default().push(member.id);
        }
    }

    let in_force = status.level;
    nodes_by_limit.into_iter().map(move |(level_max, nodes)| {
        if level_max < in_force {
            HealthProblem::LevelPassed { level_max, nodes, in_force }
        } else {
            HealthProblem::LevelHeld { level_max, nodes }
        }
    })
}

/// Adds the problems of members that respond, but whose symptoms have lasted too long. Skips the
/// members that `problems` already names, because their symptoms are only consequences.
fn add_partial_failures(
    problems: &mut Vec<HealthProblem>,
    status: &NodeStatus,
    config: &NodeConfig,
) {
    let readiness_timeout = config.timers.readiness_timeout();
    let symptom_timeout = readiness_timeout * SYMPTOM_READINESS_TIMEOUTS;
    let has_problem = |problems: &[HealthProblem], node: NodeId| {
        problems.iter().any(|problem| problem.node() == Some(node))
    };

    for member in &status.members {
        let node = member.id;
        let Some(symptoms) = &member.health.symptoms else { continue };
        if has_problem(problems, node) {
            continue;
        }

        let lag = Duration::from_millis(symptoms.lag_ms);
        if lag >= symptom_timeout {
            problems.push(HealthProblem::MemberBehind { node, lag });
        } else if node != status.node && symptoms.unready_ms >= millis(readiness_timeout) {
            problems.push(HealthProblem::MemberNotReady(node));
        }
    }

    // A broken link counts against only one of its ends, because the other end can still form a
    // majority with the remaining voters. The end with more broken links is the likelier cause.
    let voters = || status.members.iter().filter(|member| member.voter);
    let mut suspects: Vec<_> = voters().collect();
    suspects.sort_by_key(|voter| {
        Reverse(voter.health.symptoms.as_ref().map(|symptoms| symptoms.broken_links.len()))
    });
    for voter in suspects {
        let Some(symptoms) = &voter.health.symptoms else { continue };
        for link in &symptoms.broken_links {
            let is_explained =
                has_problem(problems, voter.id) || has_problem(problems, link.node_id);
            if link.broken_ms >= millis(symptom_timeout) && !is_explained {
                problems.push(HealthProblem::MemberCutOff { node: voter.id, peer: link.node_id });
            }
        }
    }

    // If half of the voters or more are behind, the rest can't form a majority to commit.
    let is_behind = |voter: &MemberStatus| voter.lag().is_some_and(|lag| lag >= symptom_timeout);
    let behind_count = voters().filter(|voter| is_behind(voter)).count();
    if behind_count > 0 && behind_count * 2 >= voters().count() {
        problems.push(HealthProblem::CommitsStalled);
    }
}

/// Returns why the node is not ready, or `None` if it is ready. The node must have served a
/// linearizable read within `timeout`, which must be longer than a normal election.
fn readiness_problem(status: &NodeStatus, timeout: Duration) -> Option<HealthProblem> {
    match &status.health {
        NodeHealth::Serving => {}
        NodeHealth::ClockSkewed { skew_ms } => {
            return Some(HealthProblem::ClockSkewed { skew_ms: *skew_ms });
        }
        NodeHealth::Fenced(reason) => return Some(HealthProblem::Fenced(Arc::clone(reason))),
        NodeHealth::Failed(reason) => return Some(HealthProblem::Failed(Arc::clone(reason))),
        NodeHealth::Stopping => return Some(HealthProblem::Stopping),
        NodeHealth::Removed(_) => return Some(HealthProblem::Removed),
    }

    let is_recent = |age: Option<Duration>| age.is_some_and(|age| age < timeout);
    if is_recent(status.read_proof_age) {
        return None;
    }

    // No linearizable read has succeeded recently. Find out which step of the read fails.
    let Some(leader) = status.leader else { return Some(HealthProblem::NoLeader) };
    let has_served = status.read_proof_age.is_some();
    let problem = if !has_served && status.uptime < timeout {
        HealthProblem::CatchingUp
    } else if is_recent(status.leader_confirmation_age) {
        // A majority confirms the leader, so this node is the one that lags.
        if has_served {
            HealthProblem::Behind { disk_full: !status.log_has_capacity }
        } else {
            HealthProblem::CatchingUp
        }
    } else if leader == status.node {
        HealthProblem::NoMajority
    } else if is_recent(status.leader_response_age) {
        HealthProblem::LeaderAlone(leader)
    } else {
        HealthProblem::LeaderSilent(leader)
    };
    Some(problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_for_health_problems_never_suggests_deleting_data() {
        let addr = String::new();
        let silent = Duration::ZERO;
        let specific_problems = [
            HealthProblem::Behind { disk_full: true },
            HealthProblem::MemberSilent { node: 1, addr: addr.clone(), silent, has_majority: true },
            HealthProblem::MemberSilent { node: 1, addr, silent, has_majority: false },
            HealthProblem::FewVoters { voters: 1, members: 1 },
        ];
        // Old backups are the only thing that an operator should delete.
        let kinds = ProblemKind::ALL.iter().filter(|kind| **kind != ProblemKind::BackupNotDeleted);
        let usual_advice = kinds.map(|kind| kind.row().advice.to_owned());
        for advice in usual_advice.chain(specific_problems.iter().map(HealthProblem::advice)) {
            for verb in ["empty", "delete", "erase", "wipe"] {
                assert!(!advice.contains(verb), "{advice}");
            }
        }
    }
}
