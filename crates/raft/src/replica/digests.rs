//! On the leader, compares the replicas' digests of the whole state, at equal log positions.
//!
//! A digest is *agreed* if a majority of the voters report it. A node with a different digest at
//! that position has diverged, and stops serving (it *fences* itself). If all voters have reported
//! and no majority agrees, no node can know which state is correct. That is a *dispute*, and the
//! leader stops serving.

use std::collections::{BTreeMap, BTreeSet};

use jeton_core::ids::Position;
use jeton_core::reply::StateDigest;

use super::Replica;
use crate::peer::handler::HealthReport;
use crate::types::NodeId;
use crate::types::leadership::is_majority;

/// Number of recent positions for which the reported digests are kept.
const POSITIONS_MAX: usize = 16;

/// The digests of the whole state that the voters have reported, by position. The leader compares
/// them to detect a node whose state has diverged.
#[derive(Debug, Default)]
pub(crate) struct ReportedDigests {
    by_position: BTreeMap<Position, BTreeMap<NodeId, StateDigest>>,
}

impl ReportedDigests {
    pub(crate) fn record(&mut self, node: NodeId, digests: &[(Position, StateDigest)]) {
        for (position, digest) in digests {
            self.by_position.entry(*position).or_default().insert(node, *digest);
        }
        while self.by_position.len() > POSITIONS_MAX {
            self.by_position.pop_first();
        }
    }

    /// Returns each position at which a majority has reported the same state digest, with that
    /// digest, oldest first. A majority is required in each of the `voter_sets`, of which there are
    /// two during joint consensus.
    pub(crate) fn agreed_digests(
        &self,
        voter_sets: &[BTreeSet<NodeId>],
    ) -> Vec<(Position, StateDigest)> {
        let majority_digest = |reported: &BTreeMap<NodeId, StateDigest>| {
            reported.values().copied().find(|digest| {
                let has_same_digest = |node: &NodeId| reported.get(node) == Some(digest);
                !voter_sets.is_empty()
                    && voter_sets.iter().all(|config| is_majority(config, has_same_digest))
            })
        };

        self.by_position
            .iter()
            .filter_map(|(position, reported)| Some((*position, majority_digest(reported)?)))
            .collect()
    }

    /// Returns the newest position at which every voter has reported a digest of its state, but no
    /// majority has reported the same digest.
    pub(crate) fn disputed_position(&self, voter_sets: &[BTreeSet<NodeId>]) -> Option<Position> {
        let agreed_positions: BTreeSet<Position> =
            self.agreed_digests(voter_sets).into_iter().map(|(position, _)| position).collect();
        self.by_position
            .iter()
            .filter(|(position, reported)| {
                !agreed_positions.contains(position)
                    && voter_sets.iter().flatten().all(|node| reported.contains_key(node))
            })
            .map(|(position, _)| *position)
            .next_back()
    }
}

impl Replica {
    /// Records a member's state digests. Returns the digests on which a majority agrees. Also
    /// returns the newest position, if any, for which all voters have reported digests but no
    /// majority agrees.
    pub(crate) fn record_digests(
        &self,
        report: &HealthReport,
        voter_sets: &[BTreeSet<NodeId>],
    ) -> (Vec<(Position, StateDigest)>, Option<Position>) {
        let mut digests = self.digests.lock();
        digests.record(report.node, &report.digests);
        (digests.agreed_digests(voter_sets), digests.disputed_position(voter_sets))
    }

    /// Discards all state digests that the members have reported, so that reports from an earlier
    /// term are not compared.
    pub(crate) fn forget_digests(&self) {
        self.digests.lock().by_position.clear();
    }
}

/// Returns the first position at which the digest of this node's state differs from the digest on
/// which the majority has `agreed`.
pub(crate) fn first_mismatch(
    local_digests: impl IntoIterator<Item = (Position, StateDigest)>,
    agreed: &[(Position, StateDigest)],
) -> Option<Position> {
    local_digests
        .into_iter()
        .find(|(position, digest)| {
            agreed.iter().any(|(other, theirs)| other == position && theirs != digest)
        })
        .map(|(position, _)| position)
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: StateDigest = StateDigest(1);
    const B: StateDigest = StateDigest(2);
    const C: StateDigest = StateDigest(3);

    fn three_voters() -> Vec<BTreeSet<NodeId>> {
        vec![[1, 2, 3].into_iter().collect()]
    }

    #[test]
    fn state_digest_is_a_mismatch_only_if_it_differs_from_that_of_the_majority() {
        let mut digests = ReportedDigests::default();
        digests.record(1, &[(Position(10), A)]);
        assert!(digests.agreed_digests(&three_voters()).is_empty(), "one voter is not a majority");

        digests.record(2, &[(Position(10), A)]);
        digests.record(3, &[(Position(10), B)]);
        let agreed_digests = digests.agreed_digests(&three_voters());
        assert_eq!(agreed_digests, [(Position(10), A)]);
        assert_eq!(first_mismatch([(Position(10), B)], &agreed_digests), Some(Position(10)));
        assert_eq!(first_mismatch([(Position(10), A), (Position(11), B)], &agreed_digests), None);
        assert_eq!(digests.disputed_position(&three_voters()), None);
    }

    #[test]
    fn position_is_disputed_when_three_voters_report_three_different_state_digests() {
        let mut digests = ReportedDigests::default();
        digests.record(1, &[(Position(10), A)]);
        digests.record(2, &[(Position(10), B)]);
        assert_eq!(
            digests.disputed_position(&three_voters()),
            None,
            "node 3 may still form a majority"
        );
        digests.record(3, &[(Position(10), C)]);
        assert_eq!(digests.disputed_position(&three_voters()), Some(Position(10)));
    }

    #[test]
    fn learner_digest_does_not_count_towards_majority() {
        let mut digests = ReportedDigests::default();
        digests.record(1, &[(Position(10), A)]);
        digests.record(9, &[(Position(10), A)]);
        assert!(digests.agreed_digests(&three_voters()).is_empty());
    }
}
