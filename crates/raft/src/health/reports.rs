//! The health reports that every member sends to its leader once a second.
//!
//! `run_reports` is the sender's loop, and `evaluate_report` is the leader's handler. The leader
//! passes its own report to that handler, too. One exchange serves several purposes:
//!
//! - Clocks: a member reports its time, and receives the median of the voters' clocks.
//! - Divergence: a member reports *digests* (hashes of its whole state), and receives the digests
//!   on which a majority agrees. If they differ, the member *fences* itself: it stops serving.
//! - Compaction: members take turns at building *base files* (snapshots of the state). A member
//!   requests the turn, and learns whether another member has it.
//! - Leader placement: a member reports its *candidacy* (how suitable it is as leader), and the
//!   *chosen term* (the term whose leader an operator has chosen, or 0).
//! - Status: a member reports its disk state, its *alarms* (problems that it has detected), and
//!   the highest feature *level* that it allows. It receives the health of all members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jeton_core::release;
use tokio::time::Instant;

use super::HealthMonitor;
use super::problem::HealthProblem;
use super::round_trips::RoundTrips;
use crate::peer::handler::{HealthReport, LevelHold, ReportResponse};
use crate::replica::digests::first_mismatch;
use crate::replica::peer_table::SILENCE_TIMEOUT;
use crate::types::NodeId;
use crate::types::leadership::Role;

/// Interval of a member's reports to the leader.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before retrying a failed report. It is short, because a new leader can't determine the
/// cluster's time until a majority has reported its clocks.
const REPORT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum number of digests in one report.
const DIGESTS_PER_REPORT: usize = 16;

/// The members that the leader has logged as unreachable, so that it logs each of them only once.
#[derive(Default)]
struct AbsentMembers {
    /// Since when each member has had to report to this leader: its election, or the member's join.
    expected_since: BTreeMap<NodeId, Instant>,
    nodes: BTreeSet<NodeId>,
}

impl AbsentMembers {
    /// Returns whether the report of `node` is overdue. The first call for a node starts its time.
    fn is_overdue(&mut self, node: NodeId, reported_at: Option<Instant>, now: Instant) -> bool {
        let expected_since = *self.expected_since.entry(node).or_insert(now);
        let silent_since = reported_at.map_or(expected_since, |at| at.max(expected_since));
        now.saturating_duration_since(silent_since) >= SILENCE_TIMEOUT
    }
}

impl HealthMonitor {
    /// Sends this node's health report to the leader once a second, and immediately when the leader
    /// changes or the disk fills up.
    pub(crate) async fn run_reports(&self) {
        let mut leadership = self.replica.watch_leadership();
        let mut log_full = self.disk_space.watch_log_full();
        let mut absent = AbsentMembers::default();
        let mut lagging = BTreeSet::new();
        let mut round_trips = RoundTrips::default();
        loop {
            self.replica.timestamp_source().keep_running();
            let role = leadership.borrow_and_update().role.clone();
            if role != Role::Leader {
                absent = AbsentMembers::default();
            }

            let succeeded = match role {
                Role::Leader => {
                    let response = self.evaluate_report(self.own_report());
                    self.compaction.permit.record_response(response.base_turn_taken);
                    self.observe_members();
                    self.log_absent_members(&mut absent);
                    self.log_lagging_members(&mut lagging);
                    true
                }
                Role::Follower { leader, member } => {
                    let sent_at = Instant::now();
                    let report =
                        self.replica.peers().send_report(leader, &member, self.own_report());
                    let response = tokio::select! {
                        biased;
                        // If the leader changes, abandon this report and send one to the new leader
                        // at once. The old leader may never respond, and the new leader can't
                        // determine the cluster's time until a majority has reported its clocks.
                        changed = leadership.changed() => {
                            if changed.is_err() {
                                return;
                            }
                            continue;
                        }
                        response = report => response,
                    };

                    match &response {
                        Ok(response) => {
                            self.adopt_leader_time(response);
                            round_trips.record(sent_at, &self.replica.config().timers);
                            self.handle_leader_response(leader, response);
                        }
                        Err(error) => {
                            tracing::debug!(%error, "the leader did not accept this node's report")
                        }
                    }

                    self.introductions.record_report_response(&response);
                    response.is_ok()
                }
                // Without a leader, there is no node to which the report could be resent. The loop
                // wakes up as soon as a leader is known.
                Role::Nobody => true,
            };

            let delay = if succeeded { REPORT_INTERVAL } else { REPORT_RETRY_DELAY };
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                // Report a full disk at once, so that the leader refuses commands that add data
                // before the remaining log space is used up.
                changed = log_full.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(delay) => {}
            }
        }
    }

    /// Updates this follower's estimate of the cluster's time, if the leader knows that time yet.
    fn adopt_leader_time(&self, response: &ReportResponse) {
        if let Some(median) = response.median {
            self.replica.timestamp_source().update_from_leader(median, response.clock);
        }
    }

    /// Records the leader's view of the cluster, and checks this follower against the majority.
    fn handle_leader_response(&self, leader: NodeId, response: &ReportResponse) {
        let cluster = response.cluster.clone();
        self.replica.peer_table().record_leader_response(leader, cluster, Instant::now());
        self.observe_members();
        self.compare_with_majority(response);
        self.compaction.permit.record_response(response.base_turn_taken);
    }

    /// Logs a warning when a member stops sending health reports, and a notice when it resumes.
    fn log_absent_members(&self, absent: &mut AbsentMembers) {
        let now = Instant::now();
        let leadership = self.replica.leadership();
        absent.nodes.retain(|node| leadership.has_member(*node));
        absent.expected_since.retain(|node, _| leadership.has_member(*node));

        for (node, member) in leadership.members.iter().filter(|(id, _)| *id != self.replica.id()) {
            let reported_at = self.replica.timestamp_source().reported_at(*node);
            let is_absent = absent.is_overdue(*node, reported_at, now);
            let was_absent = absent.nodes.contains(node);

            let peer = member.peer_addr.as_str();
            if is_absent && !was_absent {
                absent.nodes.insert(*node);
                tracing::warn!(node, peer, "a member does not answer: it is down or cut off");
            } else if was_absent && !is_absent {
                absent.nodes.remove(node);
                tracing::info!(node, peer, "a member answers again");
            }
        }
    }

    /// Logs a warning when a member falls behind. `logged` holds the lagging members that have
    /// already been logged.
    fn log_lagging_members(&self, logged: &mut BTreeSet<NodeId>) {
        let mut lagging = BTreeSet::new();
        for problem in self.status().problems {
            let HealthProblem::MemberBehind { node, .. } = problem else { continue };
            if !logged.contains(&node) {
                tracing::warn!(
                    problem = problem.kind().name(),
                    todo = problem.advice(),
                    "{problem}"
                );
            }
            lagging.insert(node);
        }
        *logged = lagging;
    }

    /// Builds this node's report for the leader.
    pub(crate) fn own_report(&self) -> HealthReport {
        // Collect everything else before locking the digests. Status requests need that lock too,
        // so it must not be held while reading a clock or waiting for another lock.
        let status = self.status();
        let candidacy = Some(self.replica.candidacy(status.ready()));
        let chosen_term =
            self.replica.chosen_leader().chosen_term(self.replica.id(), &self.replica.leadership());
        let own_status = status.members.into_iter().find(|member| member.id == self.replica.id());
        let server_details = own_status.map(|member| member.health.report).unwrap_or_default();
        let wall_time = self.replica.wall_clock();
        let alarms = self.own_alarms();
        let applied_index = self.replica.applied_index();
        let levels = &self.replica.progress().levels;
        let supported = levels.highest_supported.0;

        let digests = self.replica.progress().digests.lock();
        let older_digest_count = digests.len().saturating_sub(DIGESTS_PER_REPORT);
        HealthReport {
            node: self.replica.id(),
            wall: wall_time,
            clock: self.replica.timestamp_source().certain_cluster_time(),
            applied: applied_index,
            digests: digests.iter().skip(older_digest_count).copied().collect(),
            level: levels.highest_allowed(),
            level_hold: levels.held_at().map(|level| LevelHold { level_max: level.0, supported }),
            disk_full: self.disk_space.is_out_of_space(),
            wants_vote: self.membership.wants_vote(),
            incarnation: Some(self.introductions.incarnation()),
            certificate: None,
            release: release::name().to_owned(),
            alarms,
            report: server_details,
            candidacy,
            chosen_term: chosen_term.unwrap_or(0),
            wants_base_turn: self.compaction.permit.is_wanted(),
        }
    }

    /// Processes a member's report on the leader, and returns the response.
    pub(crate) fn evaluate_report(&self, report: HealthReport) -> ReportResponse {
        let now = Instant::now();
        let node = report.node;
        let leadership = self.replica.leadership();
        let voter_sets = Arc::clone(&leadership.voter_sets);

        self.replica.timestamp_source().record_clocks(node, report.wall, report.clock, now);
        self.record_certificate_names(&report);

        let (agreed, disputed_position) = self.replica.record_digests(&report, &voter_sets);
        self.replica.chosen_leader().record_report(
            self.replica.id(),
            &leadership,
            report.chosen_term,
        );

        let base_turn_taken = self.compaction.permit.record_report(node, report.wants_base_turn);
        self.replica.peer_table().record_report(report, now);
        let disk_full_by_node =
            self.replica.peer_table().recent_reports(now, |report| report.disk_full);
        self.disk_space.record_reports(&disk_full_by_node, &voter_sets);
        self.replica.progress().levels.level_reported.notify_one();

        // The leader adjusts the cluster's clock only when it takes a timestamp. So take one even
        // without traffic.
        self.replica.leader_timestamp(now);

        let median_wall_time = self.replica.timestamp_source().median_wall_time(&voter_sets);
        let known_address =
            self.replica.peers().addresses().get(node).map(|member| member.peer_addr);
        let is_own_report = node == self.replica.id();
        let cluster = if is_own_report { None } else { Some(self.cluster_health(&leadership)) };
        let cluster_time = self.replica.timestamp_source().certain_cluster_time();
        let response = ReportResponse {
            median: median_wall_time,
            clock: cluster_time,
            agreed,
            known_address,
            cluster,
            base_turn_taken,
        };

        // The leader checks its own state and clock, just as a follower does with this response.
        if let Some(position) = disputed_position {
            self.replica.fence(format!("no majority agrees on the state at position {position}"));
        }
        self.compare_with_majority(&response);

        // Queued writes may be waiting for a timestamp, which needs the clocks of a majority.
        self.writes.wake_batcher();
        response
    }

    /// Records the names in the sender's TLS certificate, unless the report's `incarnation` (the
    /// random id of a data directory) conflicts with the one on record for that member.
    fn record_certificate_names(&self, report: &HealthReport) {
        let Some(incarnation) = report.incarnation else { return };
        let Some(names) = &report.certificate else { return };
        if self.introductions.accepts_incarnation(report.node, incarnation) {
            self.member_names.record_presented(report.node, names.clone());
        }
    }

    /// Compares this node's clock and state digests with the majority's. Records the clock skew,
    /// and stops the node from serving if a digest differs.
    fn compare_with_majority(&self, response: &ReportResponse) {
        if response.median.is_some()
            && let Some(skew_ms) = self.replica.timestamp_source().local_skew()
        {
            self.replica.record_clock_skew(skew_ms);
        }

        let local_digests: Vec<_> =
            self.replica.progress().digests.lock().iter().copied().collect();
        if let Some(position) = first_mismatch(local_digests, &response.agreed) {
            self.replica
                .fence(format!("its state at position {position} differs from a majority's"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_member_gets_the_whole_timeout_for_its_first_report() {
        let mut absent = AbsentMembers::default();
        let elected_at = Instant::now();
        assert!(!absent.is_overdue(2, None, elected_at));

        let joined_at = elected_at + Duration::from_secs(60);
        assert!(absent.is_overdue(2, None, joined_at));
        assert!(!absent.is_overdue(3, None, joined_at));

        let due_at = joined_at + SILENCE_TIMEOUT;
        assert!(absent.is_overdue(3, None, due_at));
        assert!(!absent.is_overdue(3, Some(joined_at + REPORT_INTERVAL), due_at));
    }
}
