//! Computes the failure tolerance: how many more voters can fail before the cluster stops.

use std::collections::BTreeSet;

use super::problem::HealthProblem;
use super::status::NodeStatus;
use crate::types::NodeId;
use crate::types::alarm::AlarmKind;

/// Derives from the problems in `status` which members are healthy, and the failure tolerance.
pub(super) fn assess(status: &mut NodeStatus, voter_sets: &[BTreeSet<NodeId>]) {
    let mut unhealthy = BTreeSet::new();
    for problem in &status.problems {
        if makes_member_unhealthy(problem) {
            // A problem that names no member concerns this node.
            unhealthy.insert(problem.node().unwrap_or(status.node));
        }
    }

    for member in &mut status.members {
        member.healthy = Some(!unhealthy.contains(&member.id));
    }
    status.failure_tolerance = failure_tolerance(voter_sets, &unhealthy);
}

/// Returns a problem that would keep the remaining voters from committing once the voter `removed`
/// is gone. The voters with these problems respond to heartbeats, so a quorum check misses them.
pub(crate) fn find_obstacle_to_removal(
    status: &NodeStatus,
    removed: NodeId,
) -> Option<&HealthProblem> {
    let voters = status.members.iter().filter(|member| member.voter);
    let mut remaining: BTreeSet<NodeId> = voters.map(|member| member.id).collect();
    if !remaining.remove(&removed) {
        return None;
    }

    let mut usable = remaining.clone();
    let mut obstacle = None;
    for problem in &status.problems {
        let unusable = match problem {
            HealthProblem::MemberBehind { node, .. } => node,
            HealthProblem::SelfReported { node, alarm } if alarm.kind == AlarmKind::DiskSlow => {
                node.as_ref().unwrap_or(&status.node)
            }
            // The current leader reaches both ends of the link, but its successor may not.
            HealthProblem::MemberCutOff { node, peer }
                if status.leader == Some(removed) && remaining.contains(peer) =>
            {
                node
            }
            _ => continue,
        };
        if usable.remove(unusable) {
            obstacle = Some(problem);
        }
    }
    obstacle.filter(|_| usable.len() <= remaining.len() / 2)
}

/// Whether the cluster can't rely on the member with this problem when another member fails.
fn makes_member_unhealthy(problem: &HealthProblem) -> bool {
    match problem {
        HealthProblem::MemberSilent { .. }
        | HealthProblem::MemberBehind { .. }
        | HealthProblem::MemberNotReady(_)
        | HealthProblem::MemberCutOff { .. }
        | HealthProblem::MemberClock { .. }
        | HealthProblem::DiskFull(_)
        | HealthProblem::WritesRefused(_) => true,
        HealthProblem::SelfReported { alarm, .. } => match alarm.kind {
            AlarmKind::AuditFails | AlarmKind::DiskSlow | AlarmKind::DiskFull => true,
            // Open connections still work, but a change of leader needs new ones.
            AlarmKind::CertificateExpired
            | AlarmKind::CertificateRefused
            | AlarmKind::ConnectionsFail => true,
            _ => false,
        },
        _ => false,
    }
}

/// Returns the number of healthy voters beyond a majority. Joint consensus has two voter sets, and
/// the lower number applies.
fn failure_tolerance(voter_sets: &[BTreeSet<NodeId>], unhealthy: &BTreeSet<NodeId>) -> Option<u32> {
    let spare_voters = |voters: &BTreeSet<NodeId>| {
        let majority = voters.len() / 2 + 1;
        voters.difference(unhealthy).count().saturating_sub(majority) as u32
    };
    voter_sets.iter().map(spare_voters).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_tolerance_is_the_number_of_healthy_voters_beyond_a_majority() {
        let voters = |count| BTreeSet::from_iter(1..=count);
        for (count, expected) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2)] {
            assert_eq!(failure_tolerance(&[voters(count)], &[].into()), Some(expected));
        }
        assert_eq!(failure_tolerance(&[voters(5)], &[2].into()), Some(1));
        assert_eq!(failure_tolerance(&[voters(3)], &[2, 3].into()), Some(0));
        assert_eq!(failure_tolerance(&[voters(3)], &[9].into()), Some(1), "9 is a learner");
        assert_eq!(failure_tolerance(&[voters(3), voters(2)], &[].into()), Some(0));
    }
}
