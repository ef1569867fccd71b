//! The table of hand-overs. Node 1 leads. Each row changes a healthy cluster, and names the result.

use std::sync::Arc;

use super::*;
use crate::peer::handler::{Candidacy, RoundTrip};
use crate::replica::candidates::LeaderCandidates;

const TIMEOUT: Duration = Duration::from_secs(3);

type Row = (&'static str, fn(&mut Situation), Option<(NodeId, Reason)>);

/// Ranks voters 1 to `count`. The last has the highest priority.
fn ranking(count: u64, cut_links: &[(NodeId, NodeId)]) -> LeaderCandidates {
    let report = |node: NodeId| {
        let is_linked = |other: &NodeId| {
            *other != node && !cut_links.contains(&(node.min(*other), node.max(*other)))
        };
        let links = (1..=count).filter(is_linked);
        let round_trips = links.map(|node_id| RoundTrip { node_id, micros: 300 }).collect();
        let priority = if node == count { 2 } else { 1 };
        (node, Some(Candidacy { priority, ready: true, round_trips, ..Candidacy::default() }))
    };
    LeaderCandidates::new((1..=count).map(report).collect(), (1..=count).collect())
}

fn healthy(count: u64) -> Situation {
    let voter = VoterState {
        has_just_responded: true,
        follows: true,
        responds_to_probes: true,
        has_correct_clock: true,
        has_space: true,
        has_working_disk: true,
        lag: Some(0),
        last_log_index: 100,
        ..VoterState::default()
    };
    Situation {
        id: 1,
        own: OwnState { serves: true, ..OwnState::default() },
        voters: (2..=count).map(|node| (node, voter.clone())).collect(),
        voter_sets: Arc::new(vec![(1..=count).collect()]),
        ranking: ranking(count, &[]),
        stall_timeout: TIMEOUT,
    }
}

impl Situation {
    fn voter(&mut self, node: NodeId) -> &mut VoterState {
        self.voters.get_mut(&node).unwrap()
    }

    fn all(&mut self, change: fn(&mut VoterState)) {
        self.voters.values_mut().for_each(change);
    }
}

/// Checks each row on a cluster of `count` voters, after the common change `setup`.
fn check(count: u64, setup: fn(&mut Situation), rows: &[Row]) {
    for (case, change, expected) in rows {
        let mut situation = healthy(count);
        setup(&mut situation);
        change(&mut situation);
        let decision = decide(&situation).map(|HandOver { to, reason }| (to, reason));
        assert_eq!(decision, *expected, "{case}");
    }
}

fn stalled_to(node: NodeId, stall: Stall) -> Option<(NodeId, Reason)> {
    Some((node, Reason::Stalled(stall)))
}

#[test]
fn leader_hands_over_for_each_kind_of_stall() {
    let rows: &[Row] = &[
        ("healthy", |_| {}, None),
        ("slow fsync", |now| now.own.syncs_stalled_for = TIMEOUT / 2, None),
        ("hung disk", |now| now.own.syncs_stalled_for = TIMEOUT, stalled_to(3, Stall::HungDisk)),
        ("one link loses packets", |now| now.voter(2).loses_large_packets = true, None),
        (
            "all links lose packets",
            |now| now.all(|voter| voter.loses_large_packets = true),
            stalled_to(3, Stall::LostPackets),
        ),
        ("no link responds", |now| now.all(|voter| voter.responds_to_probes = false), None),
        ("one voter is silent", |now| now.voter(3).silent_for = TIMEOUT, None),
        (
            "all voters are silent",
            |now| now.all(|voter| voter.silent_for = TIMEOUT),
            stalled_to(3, Stall::NoIncomingCalls),
        ),
    ];
    check(3, |_| {}, rows);
}

#[test]
fn leader_that_cannot_commit_waits_only_while_a_majority_makes_progress() {
    let two_voters_receive_nothing = |now: &mut Situation| {
        now.own.commits_stalled_for = TIMEOUT;
        now.voter(4).log_stalled_for = TIMEOUT;
        now.voter(5).log_stalled_for = TIMEOUT;
    };
    let rows: &[Row] = &[
        ("the others catch up", |_| {}, None),
        ("a third", |now| now.voter(3).log_stalled_for = TIMEOUT, stalled_to(5, Stall::NoCommits)),
        (
            "the new voters of a change lack a majority",
            |now| now.voter_sets = Arc::new(vec![(1..=5).collect(), [1, 4, 5].into()]),
            stalled_to(5, Stall::NoCommits),
        ),
    ];
    check(5, two_voters_receive_nothing, rows);
}

#[test]
fn stalled_leader_chooses_the_longest_log_that_could_commit_without_it() {
    let to = |node| stalled_to(node, Stall::HungDisk);
    let rows: &[Row] = &[
        ("a longer log beats the rank", |now| now.voter(2).last_log_index = 101, to(2)),
        ("the best voter doesn't follow", |now| now.voter(3).follows = false, to(2)),
        ("clocks don't matter", |now| now.all(|voter| voter.has_correct_clock = false), to(3)),
        ("another disk is bad", |now| now.voter(2).has_working_disk = false, None),
        ("one voter reports no link", |now| now.voter(3).links = Some(vec![1]), to(2)),
        ("the link is cut", |now| now.all(|voter| voter.links = Some(vec![1])), None),
        ("it has just tried", |now| now.own.is_backing_off = true, None),
        ("it is unfit, too", |now| now.own.is_unfit = true, to(3)),
    ];
    check(3, |now| now.own.syncs_stalled_for = TIMEOUT, rows);
}

#[test]
fn unfit_leader_chooses_a_responding_voter_without_the_same_trouble() {
    let to = |node| Some((node, Reason::Unfit));
    let rows: &[Row] = &[
        ("the rank decides", |_| {}, to(3)),
        ("no response", |now| now.voter(3).has_just_responded = false, to(2)),
        ("a wrong clock", |now| now.voter(3).has_correct_clock = false, to(2)),
        ("only wrong clocks", |now| now.all(|voter| voter.has_correct_clock = false), None),
        ("space beats the rank", |now| now.voter(3).has_space = false, to(2)),
        ("only full disks", |now| now.all(|voter| voter.has_space = false), to(3)),
        (
            "all disks are full",
            |now| {
                now.own.is_disk_full = true;
                now.all(|voter| voter.has_space = false);
            },
            None,
        ),
        ("a small lag", |now| now.voter(3).lag = Some(SUCCESSOR_LAG_MAX), to(3)),
        ("a large lag", |now| now.voter(3).lag = Some(SUCCESSOR_LAG_MAX + 1), to(2)),
        ("it serves, and has more links", |now| now.ranking = ranking(3, &[(2, 3)]), None),
        (
            "it has more links, but doesn't serve",
            |now| {
                now.own.serves = false;
                now.ranking = ranking(3, &[(2, 3)]);
            },
            to(3),
        ),
        ("it can't commit", |now| now.own.commits_stalled_for = STALL_REPORT_DELAY, None),
        ("it has just tried", |now| now.own.is_backing_off = true, None),
    ];
    check(3, |now| now.own.is_unfit = true, rows);
}

#[test]
fn stopping_leader_takes_any_voter_that_responds() {
    let mut situation = healthy(3);
    situation.all(|voter| voter.has_correct_clock = false);
    assert_eq!(best_successor(&situation), None);
    situation.own.is_stopping = true;
    assert_eq!(best_successor(&situation), Some(3));
}

#[test]
fn leadership_moves_to_the_best_voter_once_that_has_been_better_for_a_while() {
    let to = |node| Some((node, Reason::Misplaced));
    let rows: &[Row] = &[
        ("one better voter", |_| {}, to(2)),
        ("the best is new", |now| now.voter(3).better_for = Some(PLACEMENT_DELAY / 2), None),
        ("both are better", |now| now.voter(3).better_for = Some(PLACEMENT_DELAY), to(3)),
    ];
    check(3, |now| now.voter(2).better_for = Some(PLACEMENT_DELAY * 2), rows);
}

#[test]
fn better_voter_needs_free_space_and_a_recent_log() {
    let better_after = |change: fn(&mut VoterState)| {
        let mut situation = healthy(3);
        situation.all(change);
        better_voters(&situation)
    };
    assert_eq!(better_after(|_| {}), [3]);
    assert!(better_after(|voter| voter.has_space = false).is_empty());
    assert!(better_after(|voter| voter.lag = None).is_empty());
    assert!(better_after(|voter| voter.lag = Some(SUCCESSOR_LAG_MAX + 1)).is_empty());
}
