//! Derives from a status which voters work, and so how many can fail or be removed.

use std::collections::BTreeSet;

use jeton_core::health::{Tolerance, WorkingVoters};

use super::problem::HealthProblem;
use super::status::NodeStatus;
use crate::types::NodeId;

/// Derives from the problems in `status` which members are healthy, and the failure tolerance.
pub(super) fn assess(status: &mut NodeStatus, voter_sets: &[BTreeSet<NodeId>]) {
    let unhealthy = affected_members(status, |effect| effect != Tolerance::Unaffected);
    for member in &mut status.members {
        member.healthy = Some(!unhealthy.contains(&member.id));
    }

    let is_unreliable = |effect| matches!(effect, Tolerance::Unreliable | Tolerance::CannotCommit);
    let working = working_voters(status, &affected_members(status, is_unreliable));
    status.failure_tolerance =
        (!voter_sets.is_empty()).then(|| working.failure_tolerance(voter_sets));
}

/// Returns a problem that would keep the remaining voters from committing once the voter `removed`
/// is gone. The voters with these problems respond to heartbeats, so a quorum check misses them.
pub(crate) fn find_obstacle_to_removal(
    status: &NodeStatus,
    removed: NodeId,
) -> Option<&HealthProblem> {
    let mut remaining = voters(status);
    if !remaining.remove(&removed) {
        return None;
    }

    let failed = affected_members(status, |effect| effect == Tolerance::CannotCommit);
    let remaining = [remaining];
    if working_voters(status, &failed).without(removed).reach_majority(&remaining) {
        return None;
    }
    status.problems.iter().find(|problem| {
        matches!(problem.kind().row().tolerance, Tolerance::CannotCommit | Tolerance::CutLink)
            && remaining[0].contains(&concerned_member(status, problem))
    })
}

fn voters(status: &NodeStatus) -> BTreeSet<NodeId> {
    status.members.iter().filter(|member| member.voter).map(|member| member.id).collect()
}

/// A problem that names no member concerns this node.
fn concerned_member(status: &NodeStatus, problem: &HealthProblem) -> NodeId {
    problem.node().unwrap_or(status.node)
}

/// Returns the members with a problem whose effect on the tolerance `counts`.
fn affected_members(status: &NodeStatus, counts: impl Fn(Tolerance) -> bool) -> BTreeSet<NodeId> {
    let problems = status.problems.iter().filter(|problem| counts(problem.kind().row().tolerance));
    problems.map(|problem| concerned_member(status, problem)).collect()
}

/// Returns all voters except the `failed` ones, with their links.
fn working_voters(status: &NodeStatus, failed: &BTreeSet<NodeId>) -> WorkingVoters {
    // Links break for a moment at each restart, so they count only once one of them is reported.
    let mut broken_links = BTreeSet::new();
    if !affected_members(status, |effect| effect == Tolerance::CutLink).is_empty() {
        for member in &status.members {
            let links = member.health.symptoms.iter().flat_map(|symptoms| &symptoms.broken_links);
            broken_links.extend(links.map(|link| (member.id, link.node_id)));
        }
    }
    WorkingVoters::new(&(&voters(status) - failed), |from, to| {
        !broken_links.contains(&(from, to)) && !broken_links.contains(&(to, from))
    })
}
