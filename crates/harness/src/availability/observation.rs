//! Collects the writes and statuses that an [`AvailabilityProbe`](super::AvailabilityProbe) sees
//! while the faults stay the same, and checks the [invariants](super) against them.
//!
//! "The check" is `jeton cluster check`. A *hand-over* moves the leadership away from a working
//! leader, whereas a *failover* replaces a broken one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use anyhow::Result;
use jeton_client::admin::ClusterStatus;
use tokio::time::Instant;

use super::{TimeLimits, Topology};
use crate::invariant::{Invariant, Violation};
use crate::{uphold, violate};

/// A change of the leader this soon after a fault is a failover, and is not judged as a hand-over.
const FAILOVER_PERIOD: Duration = Duration::from_secs(10);
/// A node counts as serving before a hand-over if it has completed a write within this time.
const SERVING_PERIOD: Duration = Duration::from_secs(5);
/// A broken node that has lost the leadership must not get it back within this time.
const RETURN_DELAY_MIN: Duration = Duration::from_secs(60);

/// What a cluster did during one period of faults.
#[derive(Debug)]
pub struct Observation {
    /// The longest time for which writes succeeded at no node.
    longest_write_gap: Duration,
    /// Whether `jeton cluster check` would have printed OK at some node, once the cluster has had
    /// [`TimeLimits::notice`] to detect the faults.
    check_says_ok: bool,
    /// The number of times that a leader was elected.
    elections: usize,
    critical_problems: BTreeSet<String>,

    topology: Topology,
    limits: TimeLimits,
    started_at: Instant,
    /// The start of the first write since the last successful one.
    waiting_since: Option<Instant>,
    /// For each working node, the start of its last successful write.
    served_at: BTreeMap<usize, Instant>,
    leader: Option<Leader>,
    /// The time at which each broken node lost the leadership.
    deposed_at: BTreeMap<usize, Instant>,
    /// A hand-over after which the number of serving nodes has not recovered yet.
    pending_hand_over: Option<HandOver>,
}

#[derive(Debug, Clone, Copy)]
struct Leader {
    node: usize,
    term: u64,
}

#[derive(Debug, Clone, Copy)]
struct HandOver {
    successor: usize,
    seen_at: Instant,
    /// The number of nodes that served just before the hand-over.
    serving_before: usize,
}

impl fmt::Display for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let gap_ms = self.longest_write_gap.as_millis();
        let verdict = if self.check_says_ok { "OK" } else { "not OK" };
        write!(
            f,
            "longest wait for a write {gap_ms} ms, elections {}, check {verdict}",
            self.elections
        )
    }
}

impl Observation {
    pub(super) fn new(topology: Topology, limits: TimeLimits) -> Self {
        Self {
            longest_write_gap: Duration::ZERO,
            check_says_ok: false,
            elections: 0,
            critical_problems: BTreeSet::new(),
            topology,
            limits,
            started_at: Instant::now(),
            waiting_since: None,
            served_at: BTreeMap::new(),
            leader: None,
            deposed_at: BTreeMap::new(),
            pending_hand_over: None,
        }
    }

    /// Returns the nodes of which a test may stop one and still expect writes to succeed. Normally
    /// these are the nodes that the majority can spare. If the check reports OK although some nodes
    /// seem indispensable, returns those nodes instead, to put the OK to the test.
    pub fn nodes_to_stop(&self) -> Vec<usize> {
        if self.check_contradicts_topology() {
            return self.topology.indispensable_nodes();
        }
        let mut nodes = self.topology.working_nodes();
        nodes.retain(|node| self.topology.can_lose(*node));
        nodes
    }

    /// Describes the violation that writes have failed after `node` was stopped.
    pub fn describe_failed_stop(&self, node: usize) -> Violation {
        let (invariant, premise) = if self.check_says_ok {
            (Invariant::HonestCheck, "the check says OK")
        } else {
            (Invariant::Availability, "a majority works")
        };
        invariant.violation(format!("{premise}, but writes fail without node {}", node + 1))
    }

    /// Fails if the cluster has elected a leader, or has reported a critical problem.
    pub fn expect_no_alarm(&self) -> Result<()> {
        let Self { elections, critical_problems, .. } = self;
        uphold!(
            Stability,
            *elections == 0 && critical_problems.is_empty(),
            "false alarm: {elections} elections, and the critical problems {critical_problems:?}"
        );
        Ok(())
    }

    pub(super) fn record_attempt(&mut self) {
        self.waiting_since.get_or_insert_with(Instant::now);
    }

    pub(super) fn record_write(&mut self, node: usize, started_at: Instant) {
        self.update_write_gap();
        self.waiting_since = None;
        self.served_at.insert(node, started_at);
    }

    pub(super) fn record_status(&mut self, node: usize, status: &ClusterStatus) -> Result<()> {
        if self.started_at.elapsed() >= self.limits.notice && status.is_healthy() {
            self.check_says_ok = true;
        }
        for problem in status.problems.iter().filter(|problem| problem.critical) {
            self.critical_problems.insert(problem.kind.clone());
        }

        let is_new_term = self.leader.is_none_or(|leader| leader.term < status.term);
        if is_new_term && status.leader_id == Some(status.node_id) {
            self.record_leader(Leader { node, term: status.term })?;
        }
        Ok(())
    }

    /// Records a new leader. Fails if a hand-over returns to a broken node too early.
    fn record_leader(&mut self, leader: Leader) -> Result<()> {
        let Some(previous) = self.leader.replace(leader) else { return Ok(()) };
        self.elections += 1;
        let now = Instant::now();

        // Replacing a broken leader is a failover, which may leave fewer nodes serving.
        if self.topology.broken_nodes.contains(&previous.node) {
            self.deposed_at.insert(previous.node, now);
            return Ok(());
        }
        if self.started_at.elapsed() < FAILOVER_PERIOD || !self.topology.has_working_majority() {
            return Ok(());
        }

        if let Some(time_since_deposed) = self.deposed_at.get(&leader.node).map(Instant::elapsed) {
            uphold!(
                HandOvers,
                time_since_deposed >= RETURN_DELAY_MIN,
                "a hand-over returns to the broken node {} after {time_since_deposed:.1?}",
                leader.node + 1
            );
        }
        let serving_before = self.count_serving_nodes(now - SERVING_PERIOD);
        let hand_over = HandOver { successor: leader.node, seen_at: now, serving_before };
        self.pending_hand_over.get_or_insert(hand_over);
        Ok(())
    }

    /// Fails if writes have paused for too long, at all nodes or after a hand-over.
    pub(super) fn check_invariants(&mut self) -> Result<()> {
        self.update_write_gap();
        let gap = self.longest_write_gap;
        if gap > self.limits.write_gap && self.topology.has_working_majority() {
            violate!(Availability, "a majority works, but no write succeeds for {gap:.1?}");
        }

        if let Some(HandOver { successor, seen_at, serving_before }) = self.pending_hand_over {
            let serving = self.count_serving_nodes(seen_at);
            if serving >= serving_before {
                self.pending_hand_over = None;
            } else if seen_at.elapsed() > self.limits.notice {
                violate!(
                    HandOvers,
                    "after a hand-over to node {}, {serving} nodes serve instead of \
                     {serving_before}",
                    successor + 1
                );
            }
        }
        Ok(())
    }

    /// Returns whether the observation can end: no hand-over is pending, and either `duration` has
    /// passed or the check has reported a doubtful OK.
    pub(super) fn is_complete(&self, duration: Duration) -> bool {
        self.pending_hand_over.is_none()
            && (self.started_at.elapsed() >= duration || self.check_contradicts_topology())
    }

    /// Returns whether the check says OK although the injected faults leave no node to spare.
    fn check_contradicts_topology(&self) -> bool {
        self.check_says_ok && !self.topology.indispensable_nodes().is_empty()
    }

    fn update_write_gap(&mut self) {
        if let Some(since) = self.waiting_since {
            self.longest_write_gap = self.longest_write_gap.max(since.elapsed());
        }
    }

    /// Counts the nodes at which a successful write has started at or after `since`.
    fn count_serving_nodes(&self, since: Instant) -> usize {
        self.served_at.values().filter(|served_at| **served_at >= since).count()
    }
}
