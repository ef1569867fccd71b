//! Decides whether a leader hands over, and to whom. All functions are pure.
//!
//! | reason | successor |
//! |---|---|
//! | writes stand still | of the voters that could commit without the leader, the longest log |
//! | the leader is unfit | the best voter that responds now, and has no trouble of the same kind |
//! | a voter is clearly better | that voter, once it has been better for a while |
//!
//! Heartbeats are small and need no disk. So a leader keeps its lease even if its network loses all
//! large packets, its disk hangs, or its peer port is blocked. Three rules keep a busy leader from
//! counting as stalled:
//!
//! - Any progress restarts a timer, however long the queue is.
//! - A leader hands over only if the other voters could commit without it.
//! - A leader waits for voters that are catching up, because its successor would have to, too.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use jeton_core::health::WorkingVoters;
use jeton_core::planted::PlantedFault;

use super::situation::{OwnState, Situation, VoterState};
use crate::types::NodeId;
use crate::types::leadership::is_majority;

/// The maximum replication lag, in entries, of a voter that is to become the leader. A voter that
/// lags more might not catch up before the transfer times out.
const SUCCESSOR_LAG_MAX: u64 = 256;
/// How long another voter must be better suited to lead, before it gets the leadership.
pub(super) const PLACEMENT_DELAY: Duration = Duration::from_secs(30);
/// A stall is reported once it has lasted this long. If all disks hang, the followers' reports must
/// reach the leader before it would hand over.
pub(super) const STALL_REPORT_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HandOver {
    pub(super) to: NodeId,
    pub(super) reason: Reason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Stalled(Stall),
    Unfit,
    /// Another voter has more links, a lower latency or a higher priority.
    Misplaced,
}

/// Why writes stand still, although the leader's heartbeats get through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stall {
    /// The leader's fsyncs don't complete.
    HungDisk,
    /// The leader's entries reach no majority.
    NoCommits,
    /// Large packets pass to no majority and back. If only incoming packets are lost, the leader
    /// still commits, but its followers can't forward their writes.
    LostPackets,
    /// No majority can call the leader. It still commits, but no follower serves.
    NoIncomingCalls,
}

/// Returns the hand-over that is due, if any.
pub(super) fn decide(situation: &Situation) -> Option<HandOver> {
    stalled(situation).or_else(|| unfit(situation)).or_else(|| misplaced(situation))
}

impl OwnState {
    /// Whether the leader's entries reach no majority. A normal transfer would then fail.
    pub(super) fn is_commit_stalled(&self) -> bool {
        self.commits_stalled_for >= STALL_REPORT_DELAY
    }

    /// Whether the leader should look for a successor among the voters that respond now.
    pub(super) fn should_step_down(&self) -> bool {
        self.is_unfit && !self.is_backing_off && !self.is_commit_stalled()
    }
}

impl VoterState {
    fn is_caught_up(&self) -> bool {
        self.lag.is_some_and(|lag| lag <= SUCCESSOR_LAG_MAX)
    }
}

fn stalled(situation: &Situation) -> Option<HandOver> {
    if situation.own.is_backing_off {
        return None;
    }
    let stall = find_stall(situation)?;
    // Only the voters with the longest log are sure to win an election.
    let to = independent_voters(situation).into_iter().min_by_key(|node| {
        (Reverse(situation.voters[node].last_log_index), situation.ranking.rank(*node))
    })?;
    Some(HandOver { to, reason: Reason::Stalled(stall) })
}

fn find_stall(situation: &Situation) -> Option<Stall> {
    let Situation { own, voters, stall_timeout: timeout, .. } = situation;
    if own.syncs_stalled_for >= *timeout {
        return Some(Stall::HungDisk);
    }

    for voter_set in situation.voter_sets.iter() {
        // The leader has no row, and is part of each majority.
        let holds_for_majority = |holds: &dyn Fn(&VoterState) -> bool| {
            is_majority(voter_set, |node| voters.get(node).is_none_or(holds))
        };
        if own.commits_stalled_for >= *timeout
            && !holds_for_majority(&|voter| voter.log_stalled_for < *timeout)
        {
            return Some(Stall::NoCommits);
        }
        if voter_set
            .iter()
            .filter_map(|node| voters.get(node))
            .any(|voter| voter.loses_large_packets)
            && !holds_for_majority(&|voter| voter.responds_to_probes && !voter.loses_large_packets)
        {
            return Some(Stall::LostPackets);
        }
        if !holds_for_majority(&|voter| voter.silent_for < *timeout) {
            return Some(Stall::NoIncomingCalls);
        }
    }
    None
}

/// Returns the voters that follow the leader, and could commit without it. Their majority may
/// include voters that the leader doesn't reach.
pub(super) fn independent_voters(situation: &Situation) -> Vec<NodeId> {
    if PlantedFault::StuckLeader.is_planted() {
        return Vec::new();
    }
    let voters = &situation.voters;
    let working: BTreeSet<NodeId> =
        voters.keys().copied().filter(|node| voters[node].has_working_disk).collect();
    let reaches = |from, to| voters[&from].links.as_ref().is_none_or(|links| links.contains(&to));
    let working = WorkingVoters::new(&working, reaches);
    working.possible_leaders(&situation.voter_sets).filter(|node| voters[node].follows).collect()
}

fn unfit(situation: &Situation) -> Option<HandOver> {
    if !situation.own.should_step_down() {
        return None;
    }
    let to = best_successor(situation)?;
    // A leader that still serves stays if its successor would cut a voter off.
    let ranking = &situation.ranking;
    let is_worse = situation.own.serves && ranking.reach(to) < ranking.reach(situation.id);
    (!is_worse).then_some(HandOver { to, reason: Reason::Unfit })
}

/// Returns the best of the voters that have just responded. Prefers voters with free disk space,
/// then those that have caught up, then those that are ready, then those that
/// [rank](crate::replica::candidates) best, then those with the smallest lag.
///
/// A voter qualifies only if its clock is correct. If the leader's disk is full, the voter must
/// also have free space. Neither condition applies if the leader is shutting down: a leader with a
/// skewed clock is better than no leader, because timestamps are derived from a majority's clocks.
pub(super) fn best_successor(situation: &Situation) -> Option<NodeId> {
    let own = &situation.own;
    let qualifies = |voter: &VoterState| {
        own.is_stopping || (voter.has_correct_clock && (voter.has_space || !own.is_disk_full))
    };
    let ranking = situation.ranking.clone().without(situation.id);
    let voters = situation.voters.iter();
    let best = voters.filter(|(_, voter)| voter.has_just_responded && qualifies(voter)).min_by_key(
        |(node, voter)| {
            // The smallest key wins, and `false` sorts before `true`.
            let drawbacks = (!voter.has_space, !voter.is_caught_up(), !ranking.is_ready(**node));
            (drawbacks, ranking.rank(**node), voter.lag.unwrap_or(u64::MAX))
        },
    );
    best.map(|(node, _)| *node)
}

fn misplaced(situation: &Situation) -> Option<HandOver> {
    let better =
        situation.voters.iter().filter_map(|(node, voter)| Some((*node, voter.better_for?)));
    let (to, better_for) = better
        .min_by_key(|(node, better_for)| (situation.ranking.rank(*node), Reverse(*better_for)))?;
    (better_for >= PLACEMENT_DELAY).then_some(HandOver { to, reason: Reason::Misplaced })
}

/// Returns the voters that are clearly better suited to lead now, and could take over.
pub(super) fn better_voters(situation: &Situation) -> Vec<NodeId> {
    let can_take_over = |node: &NodeId| {
        situation.voters.get(node).is_some_and(|voter| voter.has_space && voter.is_caught_up())
    };
    situation.ranking.better_than(situation.id).filter(can_take_over).collect()
}
