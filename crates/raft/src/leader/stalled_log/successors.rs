//! Finds the voters that could replace a stalled leader.
//!
//! Old health reports count too, because a network that loses large packets may lose the new ones.

use std::cmp::Reverse;

use openraft::async_runtime::instant::Instant as _;

use super::Metrics;
use crate::peer::handler::Candidacy;
use crate::replica::Replica;
use crate::types::NodeId;
use crate::types::leadership::is_majority;

/// Returns the voters that could commit without this leader: they respond to it, and reach a
/// majority of voters with working disks. That majority may include voters that the leader doesn't
/// reach. Returns none if this node doesn't lead.
pub(super) fn find_all(replica: &Replica, metrics: &Metrics) -> Vec<NodeId> {
    let leadership = replica.leadership();
    if !leadership.is_leader() {
        return Vec::new();
    }
    let mut working_voters = leadership.voters();
    working_voters.retain(|node| *node != replica.id() && has_working_disk(replica, *node));

    let mut successors = Vec::new();
    for &node in &working_voters {
        if !responds_to_heartbeats(replica, metrics, node) {
            continue;
        }
        let is_supporter =
            |voter: &NodeId| working_voters.contains(voter) && reaches(replica, node, *voter);
        if leadership.voter_sets.iter().all(|voters| is_majority(voters, is_supporter)) {
            successors.push(node);
        }
    }
    successors
}

/// Returns the best-ranked of the `successors` with the longest log. Only those are sure to win an
/// election.
pub(super) fn choose(
    replica: &Replica,
    metrics: &Metrics,
    successors: &[NodeId],
) -> Option<NodeId> {
    let candidates = replica.candidates();
    let sort_key =
        |node: &NodeId| (Reverse(last_log_index(replica, metrics, *node)), candidates.rank(*node));
    successors.iter().copied().min_by_key(sort_key)
}

fn responds_to_heartbeats(replica: &Replica, metrics: &Metrics, node: NodeId) -> bool {
    let Some(heartbeats) = &metrics.heartbeat else { return false };
    let Some(Some(acknowledged_at)) = heartbeats.get(&node) else { return false };
    acknowledged_at.elapsed() < replica.config().timers.election_max * 2
}

/// Whether `node` has reported neither a full nor a hanging disk.
fn has_working_disk(replica: &Replica, node: NodeId) -> bool {
    let is_disk_full =
        replica.liveness().last_report(node, |report| report.disk_full) == Some(true);
    let is_disk_hung = last_candidacy(replica, node).is_some_and(|report| report.sync_stalled);
    !is_disk_full && !is_disk_hung
}

/// Whether `from` has a working link to `to`. Without a report, all links are assumed to work.
fn reaches(replica: &Replica, from: NodeId, to: NodeId) -> bool {
    let Some(report) = last_candidacy(replica, from) else { return true };
    from == to || report.round_trips.iter().any(|link| link.node_id == to)
}

/// Returns the index of the last entry that `node` has acknowledged or reported. A new leader may
/// have no acknowledgement yet.
fn last_log_index(replica: &Replica, metrics: &Metrics, node: NodeId) -> u64 {
    let acknowledged = replica.peers().acknowledgements().newest(node, metrics.vote);
    let reported = last_candidacy(replica, node).map_or(0, |report| report.last_log_index);
    reported.max(acknowledged.map_or(0, |id| id.index()))
}

/// Returns what `node` has last reported about its suitability as leader.
fn last_candidacy(replica: &Replica, node: NodeId) -> Option<Candidacy> {
    replica.liveness().last_report(node, |report| report.candidacy.clone())?
}
