//! Answers whether a working voter still reaches a majority.
//!
//! The failure tolerance, `jeton cluster check --can-stop`, the removal of a voter and the
//! hand-over of a stalled leader all ask that question. They differ only in what they know.

use std::collections::{BTreeMap, BTreeSet};

/// The voters that work, each with the working voters that it reaches, including itself.
///
/// The methods take `voter_sets`: normally one set of node ids, or the old and the new set during a
/// change of members. A leader needs a majority of each.
#[derive(Debug, Clone)]
pub struct WorkingVoters(BTreeMap<u64, BTreeSet<u64>>);

impl WorkingVoters {
    /// Records for each pair of the `working` voters whether the first `reaches` the second.
    pub fn new(working: &BTreeSet<u64>, reaches: impl Fn(u64, u64) -> bool) -> Self {
        let reached_from =
            |from| working.iter().copied().filter(|to| from == *to || reaches(from, *to)).collect();
        Self(working.iter().map(|from| (*from, reached_from(*from))).collect())
    }

    /// Returns the number of working voters.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns these voters after `node` has stopped.
    #[must_use]
    pub fn without(&self, node: u64) -> Self {
        let mut links = self.0.clone();
        links.remove(&node);
        for reached in links.values_mut() {
            reached.remove(&node);
        }
        Self(links)
    }

    /// Returns the voters that reach a majority, and so could lead.
    pub fn possible_leaders(&self, voter_sets: &[BTreeSet<u64>]) -> impl Iterator<Item = u64> {
        let has_majorities = |reached: &BTreeSet<u64>| {
            voter_sets.iter().all(|voters| voters.intersection(reached).count() > voters.len() / 2)
        };
        self.0.iter().filter(move |(_, reached)| has_majorities(reached)).map(|(node, _)| *node)
    }

    /// Returns whether any voter reaches a majority.
    #[must_use]
    pub fn reach_majority(&self, voter_sets: &[BTreeSet<u64>]) -> bool {
        self.possible_leaders(voter_sets).next().is_some()
    }

    /// Returns how many voters can stop, whichever they are, while one still reaches a majority.
    #[must_use]
    pub fn failure_tolerance(&self, voter_sets: &[BTreeSet<u64>]) -> u32 {
        let spare_voters = |voters: &BTreeSet<u64>| {
            let working_count = voters.iter().filter(|node| self.0.contains_key(node)).count();
            working_count.saturating_sub(voters.len() / 2 + 1) as u32
        };
        let tolerance_max = voter_sets.iter().map(spare_voters).min().unwrap_or(0);
        if self.0.values().all(|reached| reached.len() == self.count()) {
            return tolerance_max;
        }
        (1..=tolerance_max).take_while(|count| self.survive(*count, 0, voter_sets)).count() as u32
    }

    /// Returns whether a majority remains after any `count` of the voters from `id_min` on stop.
    fn survive(&self, count: u32, id_min: u64, voter_sets: &[BTreeSet<u64>]) -> bool {
        if count == 0 {
            return self.reach_majority(voter_sets);
        }
        let mut stopped_next = self.0.range(id_min..).map(|(node, _)| *node);
        stopped_next.all(|node| self.without(node).survive(count - 1, node, voter_sets))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(count: u64) -> BTreeSet<u64> {
        (1..=count).collect()
    }

    fn working(count: u64, failed: &[u64], cut_links: &[(u64, u64)]) -> WorkingVoters {
        let working = (1..=count).filter(|node| !failed.contains(node)).collect();
        WorkingVoters::new(&working, |from, to| !cut_links.contains(&(from.min(to), from.max(to))))
    }

    #[test]
    fn failure_tolerance_is_the_number_of_working_voters_beyond_a_majority() {
        let cases: [(u64, &[u64], u32); 7] = [
            (1, &[], 0),
            (2, &[], 0),
            (3, &[], 1),
            (4, &[], 1),
            (5, &[], 2),
            (5, &[2], 1),
            (3, &[2, 3], 0),
        ];
        for (count, failed, expected) in cases {
            assert_eq!(working(count, failed, &[]).failure_tolerance(&[voters(count)]), expected);
        }
        assert_eq!(working(3, &[], &[]).failure_tolerance(&[voters(3), voters(2)]), 0);
    }

    #[test]
    fn cut_link_forbids_only_the_stop_of_the_voter_that_reaches_both_ends() {
        let three = working(3, &[], &[(2, 3)]);
        let can_stop = [1, 2, 3].map(|node| three.without(node).reach_majority(&[voters(3)]));
        assert_eq!(can_stop, [false, true, true]);
        assert_eq!(three.failure_tolerance(&[voters(3)]), 0);
    }

    #[test]
    fn cut_links_lower_the_tolerance_once_some_failures_leave_no_possible_leader() {
        let tolerance = |cut_links| working(5, &[], cut_links).failure_tolerance(&[voters(5)]);
        assert_eq!(tolerance(&[(4, 5)]), 2);
        assert_eq!(tolerance(&[(3, 5), (4, 5)]), 1);
        // A star around voter 1.
        assert_eq!(tolerance(&[(2, 3), (2, 4), (2, 5), (3, 4), (3, 5), (4, 5)]), 0);
    }
}
