//! Ranks voters as leaders: first by the number of voters that they reach now, then by recent
//! stalls, then by priority, and last by network latency.
//!
//! A candidate's latency is the mean time that a call would take if it led, over all reachable
//! voters. That doesn't depend on where the clients are, so shifting traffic doesn't make the
//! leadership flap.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::Replica;
use crate::config::LEADER_PRIORITY_DEFAULT;
use crate::peer::handler::Candidacy;
use crate::types::NodeId;

/// Latency differences below this threshold are ignored.
const LATENCY_GAIN_MIN: Duration = Duration::from_millis(5);

/// The reachable voters, with the priority, readiness and round-trip times that each has reported.
#[derive(Clone)]
pub(crate) struct LeaderCandidates {
    /// Each voter's report on its suitability as leader, or `None` if it runs an older release.
    reports: BTreeMap<NodeId, Option<Candidacy>>,
    /// The total number of voters, including unreachable voters.
    voter_count: usize,
    /// The voters that a leader should reach, including those that the current leader doesn't.
    voters_to_reach: BTreeSet<NodeId>,
}

impl LeaderCandidates {
    /// Ranks those of the `voters` that have a recent report.
    pub(crate) fn new(
        mut reports: BTreeMap<NodeId, Option<Candidacy>>,
        voters: BTreeSet<NodeId>,
    ) -> Self {
        reports.retain(|node, _| voters.contains(node));
        Self { reports, voter_count: voters.len(), voters_to_reach: voters }
    }

    /// Excludes a voter that is down or about to stop.
    pub(crate) fn without(mut self, node: NodeId) -> Self {
        self.reports.remove(&node);
        self.voters_to_reach.remove(&node);
        self
    }

    /// Returns a sort key that puts the best leader first. Latencies are rounded, so that voters in
    /// the same data centre rank equally.
    pub(crate) fn rank(&self, node: NodeId) -> impl Ord + use<> {
        let latency = self
            .mean_latency(node)
            .map(|latency| latency.as_micros() / LATENCY_GAIN_MIN.as_micros());
        // The smallest key wins, and `false` sorts before `true`. An unknown latency sorts last.
        (
            Reverse(self.reach(node)),
            self.has_stalled(node),
            Reverse(self.priority(node)),
            latency.unwrap_or(u128::MAX),
        )
    }

    /// Returns the number of voters that `node` reaches now, including itself. A link must work in
    /// both directions. A voter that doesn't report its links is assumed to reach the same voters
    /// as the current leader.
    pub(crate) fn reach(&self, node: NodeId) -> usize {
        let Some(report) = self.report(node) else { return self.reports.len() };
        let links = report.round_trips.iter();
        let links = links.filter(|link| self.voters_to_reach.contains(&link.node_id));
        1 + links.filter(|link| !self.reports_no_link(link.node_id, node)).count()
    }

    fn reports_no_link(&self, from: NodeId, to: NodeId) -> bool {
        let Some(report) = self.report(from) else { return false };
        report.round_trips.iter().all(|link| link.node_id != to)
    }

    /// Whether `node` has reported that it serves, and that its disk keeps up.
    pub(crate) fn is_ready(&self, node: NodeId) -> bool {
        self.report(node).is_some_and(|report| report.ready && !report.sync_stalled)
    }

    /// Whether the disk of `node` hangs, or it recently gave up the leadership because its log made
    /// no progress.
    fn has_stalled(&self, node: NodeId) -> bool {
        self.report(node).is_some_and(|report| report.sync_stalled || report.backing_off)
    }

    fn report(&self, node: NodeId) -> Option<&Candidacy> {
        self.reports.get(&node)?.as_ref()
    }

    /// Returns the ready voters that would be clearly better leaders than `leader`.
    pub(crate) fn better_than(&self, leader: NodeId) -> impl Iterator<Item = NodeId> {
        self.reports.keys().copied().filter(move |node| {
            self.is_ready(*node) && !self.has_stalled(*node) && self.is_better(*node, leader)
        })
    }

    /// Returns whether `candidate` reaches more voters than `leader`. If both reach equally many,
    /// the higher priority decides, and then a clearly lower latency.
    fn is_better(&self, candidate: NodeId, leader: NodeId) -> bool {
        if self.reach(candidate) != self.reach(leader) {
            return self.reach(candidate) > self.reach(leader);
        }
        if self.priority(candidate) != self.priority(leader) {
            return self.priority(candidate) > self.priority(leader);
        }
        let Some(candidate_latency) = self.mean_latency(candidate) else { return false };
        let Some(leader_latency) = self.mean_latency(leader) else { return false };
        candidate_latency + LATENCY_GAIN_MIN < leader_latency
    }

    fn priority(&self, node: NodeId) -> u32 {
        self.report(node).map_or(LEADER_PRIORITY_DEFAULT, |report| report.priority)
    }

    /// Returns the network latency that a call would have if `leader` led, averaged over calls at
    /// all reachable voters.
    fn mean_latency(&self, leader: NodeId) -> Option<Duration> {
        let trips = self.reports.keys().map(|node| self.round_trip_between(leader, *node));
        let mut trips = trips.collect::<Option<Vec<Duration>>>()?;
        trips.sort_unstable();

        // A call takes the round trip to the leader, or the leader's round trip to a majority if
        // that is longer.
        let majority_round_trip = *trips.get(self.voter_count / 2)?;
        let sum: Duration = trips.iter().map(|trip| majority_round_trip.max(*trip)).sum();
        Some(sum / trips.len() as u32)
    }

    /// Returns the round-trip time between two voters. If both have measured it, returns the
    /// shorter time.
    fn round_trip_between(&self, a: NodeId, b: NodeId) -> Option<Duration> {
        if a == b {
            return Some(Duration::ZERO);
        }

        let measured_round_trip = |from: NodeId, to: NodeId| {
            let trips = &self.report(from)?.round_trips;
            trips.iter().find(|trip| trip.node_id == to).map(|trip| trip.micros)
        };
        let micros = [measured_round_trip(a, b), measured_round_trip(b, a)];
        micros.into_iter().flatten().min().map(|micros| Duration::from_micros(micros.into()))
    }
}

impl Replica {
    /// Returns the voters that could become leader, as the leader sees them. Followers use the data
    /// from the leader's last response, so that they all prefer the same successor.
    pub(crate) fn candidates(&self) -> LeaderCandidates {
        let leadership = self.leadership();
        let reports = if leadership.is_leader() {
            self.peer_table.recent_reports(Instant::now(), |report| report.candidacy.clone())
        } else {
            let members = self
                .peer_table
                .leader_report()
                .into_iter()
                .flat_map(|(_, cluster)| cluster.members);
            // `silent_ms` is set only for members that the leader can't reach.
            let reachable = members.filter(|member| member.silent_ms.is_none());
            reachable.map(|member| (member.node_id, member.candidacy)).collect()
        };
        LeaderCandidates::new(reports, leadership.voters())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::handler::RoundTrip;

    /// Builds voters 1, 2, … in the given `regions`, which are numbered 0 to 2. `a`, `b` and `c`
    /// are the round-trip times in microseconds between regions 0 and 1, 0 and 2, and 1 and 2.
    fn candidates(regions: &[usize], [a, b, c]: [u32; 3], priorities: &[u32]) -> LeaderCandidates {
        let round_trip_matrix = [[300, a, b], [a, 300, c], [b, c, 300]];
        let build_report = |(region, priority): (&usize, &u32)| {
            let round_trip_to = |(node_id, other): (NodeId, &usize)| RoundTrip {
                node_id,
                micros: round_trip_matrix[*region][*other],
            };
            let round_trips = (1..).zip(regions).map(round_trip_to).collect();
            Some(Candidacy {
                priority: *priority,
                ready: true,
                round_trips,
                ..Candidacy::default()
            })
        };

        let reports = (1..).zip(regions.iter().zip(priorities).map(build_report)).collect();
        let voters_to_reach = (1..).take(regions.len()).collect();
        LeaderCandidates { reports, voter_count: regions.len(), voters_to_reach }
    }

    const GLOBAL_ROUND_TRIPS: [u32; 3] = [65_000, 80_000, 140_000];

    fn better_leaders(candidates: &LeaderCandidates, leader: NodeId) -> Vec<NodeId> {
        candidates.better_than(leader).collect()
    }

    #[test]
    fn voter_in_lower_latency_region_is_preferred_as_leader() {
        let three_voters = candidates(&[0, 1, 2], GLOBAL_ROUND_TRIPS, &[1; 3]);
        assert_eq!(
            [1, 2, 3].map(|leader| better_leaders(&three_voters, leader)),
            [vec![], vec![1], vec![1, 2]]
        );

        let five_voters = candidates(&[0, 0, 1, 1, 2], GLOBAL_ROUND_TRIPS, &[1; 5]);
        assert_eq!(
            [1, 2, 3].map(|leader| better_leaders(&five_voters, leader)),
            [vec![], vec![], vec![1, 2]]
        );
    }

    #[test]
    fn leader_choice_ranks_priority_above_latency() {
        let nearby_voters = candidates(&[0, 1, 2], [200, 900, 3_000], &[1; 3]);
        assert!(
            better_leaders(&nearby_voters, 3).is_empty()
                && nearby_voters.rank(1) == nearby_voters.rank(3)
        );

        let prioritized_voters = candidates(&[0, 1, 2], GLOBAL_ROUND_TRIPS, &[0, 1, 2]);
        assert_eq!(
            [1, 2, 3].map(|leader| better_leaders(&prioritized_voters, leader)),
            [vec![2, 3], vec![3], vec![]]
        );
    }

    fn report_mut(candidates: &mut LeaderCandidates, node: NodeId) -> &mut Candidacy {
        candidates.reports.get_mut(&node).unwrap().as_mut().unwrap()
    }

    #[test]
    fn fully_connected_voter_is_preferred_as_leader_to_a_faster_one_with_a_broken_link() {
        let mut voters = candidates(&[0, 1, 2], GLOBAL_ROUND_TRIPS, &[2, 1, 1]);
        report_mut(&mut voters, 1).round_trips.retain(|link| link.node_id != 3);
        report_mut(&mut voters, 3).round_trips.retain(|link| link.node_id != 1);
        assert!(better_leaders(&voters, 2).is_empty());
        assert!(voters.rank(2) < voters.rank(1));

        // As the leader, the centre has no report of voter 3.
        voters.reports.remove(&3);
        assert_eq!(better_leaders(&voters, 1), [2]);
    }

    #[test]
    fn voter_that_stalled_as_leader_is_not_preferred_as_the_next_leader() {
        let mut voters = candidates(&[0, 1, 2], GLOBAL_ROUND_TRIPS, &[2, 1, 1]);
        report_mut(&mut voters, 1).backing_off = true;
        assert!(better_leaders(&voters, 2).is_empty());
        assert!(voters.rank(3) < voters.rank(1));
    }

    #[test]
    fn neither_voter_is_preferred_as_leader_when_only_two_remain() {
        let two_voters = candidates(&[0, 1, 2], GLOBAL_ROUND_TRIPS, &[1; 3]).without(1);
        assert!(
            better_leaders(&two_voters, 3).is_empty() && two_voters.rank(2) == two_voters.rank(3)
        );
    }

    #[test]
    fn unready_or_outdated_voter_is_not_preferred_as_leader() {
        let mut three_voters = candidates(&[0, 1, 2], GLOBAL_ROUND_TRIPS, &[1; 3]);
        three_voters.reports.insert(1, None);
        three_voters.reports.get_mut(&2).unwrap().as_mut().unwrap().ready = false;
        assert!(better_leaders(&three_voters, 3).is_empty());
    }
}
