//! Computes the failure tolerance: how many more voters can fail before the cluster stops.

use std::collections::BTreeSet;

use jeton_core::health::Tolerance;

use super::problem::HealthProblem;
use super::status::NodeStatus;
use crate::types::NodeId;

/// Derives from the problems in `status` which members are healthy, and the failure tolerance.
pub(super) fn assess(status: &mut NodeStatus, voter_sets: &[BTreeSet<NodeId>]) {
    let mut unhealthy = BTreeSet::new();
    for problem in &status.problems {
        if problem.kind().row().tolerance != Tolerance::Unaffected {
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
            _ if problem.kind().row().tolerance == Tolerance::CannotCommit => {
                &problem.node().unwrap_or(status.node)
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
