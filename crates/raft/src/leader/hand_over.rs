//! The task that moves the leadership. It measures, asks [`decide`], and carries the decision out.
//!
//! Each transfer delays calls for a moment. So a healthy leader stays if an operator has chosen it,
//! or while the voters run different releases. After a transfer that failed or didn't last, the
//! leader backs off.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep};

use super::decision::{
    HandOver, PLACEMENT_DELAY, Reason, STALL_REPORT_DELAY, Stall, better_voters, decide,
    independent_voters,
};
use super::situation::{OwnState, Situation};
use super::transfer::LeaderTransfer;
use crate::health::reports::REPORT_INTERVAL;
use crate::replica::Replica;
use crate::time::backoff::Backoff;
use crate::time::stall_timer::StallTimer;
use crate::types::NodeId;
use crate::types::node_health::NodeHealth;

/// Interval between two samples of the log's progress, each with a decision.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The longest pause between two attempts of a stalled or unfit leader to step down.
const STEP_DOWN_BACKOFF_MAX: Duration = Duration::from_secs(16);
/// The longest pause after moves to a better voter that failed or didn't last.
const PLACEMENT_BACKOFF_MAX: Duration = Duration::from_secs(16 * 60);

/// Hands the leadership over whenever that is due, for as long as the node runs.
pub(crate) async fn run(replica: &Replica, transfer: &LeaderTransfer) {
    let mut task = HandOverTask {
        replica,
        transfer,
        syncs: StallTimer::default(),
        commits: StallTimer::default(),
        term: None,
        step_down_backoff: Backoff::new(REPORT_INTERVAL, STEP_DOWN_BACKOFF_MAX),
        placement_backoff: Backoff::new(PLACEMENT_DELAY, PLACEMENT_BACKOFF_MAX),
        last_placement: None,
    };
    let mut sampled_at = Instant::now();
    loop {
        sleep(SAMPLE_INTERVAL).await;
        let elapsed = std::mem::replace(&mut sampled_at, Instant::now()).elapsed();
        task.sample_syncs(elapsed);
        task.review_placement();

        let Some(time_as_leader) = task.time_as_leader() else { continue };
        task.sample_voters(elapsed);
        let situation = transfer.situation(task.own_state(time_as_leader)).await;
        if let Some(hand_over) = decide(&situation) {
            task.carry_out(hand_over, &situation.own).await;
        }
    }
}

struct HandOverTask<'a> {
    replica: &'a Replica,
    transfer: &'a LeaderTransfer,
    syncs: StallTimer,
    commits: StallTimer,
    /// The term in which this node leads, and when it noticed that.
    term: Option<(u64, Instant)>,
    /// Keeps the leadership from swinging if stepping down fails, or the successor is unfit too.
    step_down_backoff: Backoff,
    placement_backoff: Backoff,
    /// The last move to a better voter and its time, until it is clear whether the move has lasted.
    last_placement: Option<(NodeId, Instant)>,
}

impl HandOverTask<'_> {
    /// Samples the fsyncs. Followers do so too, so that no leader hands over to a hung disk.
    fn sample_syncs(&mut self, elapsed: Duration) {
        let appends = self.replica.append_counts();
        let started = appends.started.load(Ordering::Relaxed);
        let finished = appends.finished.load(Ordering::Relaxed);
        self.syncs.sample(finished < started, finished, elapsed);
        self.replica.fitness().set_sync_stalled(self.syncs.stalled_for >= STALL_REPORT_DELAY);
    }

    /// Backs off if the last move to a better voter has failed, or has not lasted.
    fn review_placement(&mut self) {
        let due = self.last_placement.take_if(|(_, at)| at.elapsed() >= PLACEMENT_DELAY);
        if due.is_some_and(|(successor, _)| !self.replica.leadership().follows(successor)) {
            self.placement_backoff.start();
        }
    }

    /// Returns for how long this node has led, or `None` if it doesn't. Each term is measured anew.
    fn time_as_leader(&mut self) -> Option<Duration> {
        let term = self.replica.leader_term();
        if term != self.term.map(|(term, _)| term) {
            self.term = term.map(|term| (term, Instant::now()));
            self.commits = StallTimer::default();
            self.replica.peer_table().forget_followers();
        }
        self.term.map(|(_, since)| since.elapsed())
    }

    /// Samples the commit index, and the progress, the reports and the rank of each other voter.
    fn sample_voters(&mut self, elapsed: Duration) {
        let replica = self.replica;
        let (vote, last_index, commit_index) = {
            let metrics = replica.raft().metrics();
            let metrics = metrics.borrow_watched();
            let commit_index = metrics.local_committed.map_or(0, |id| id.index());
            (metrics.vote, metrics.last_log_index.unwrap_or(0), commit_index)
        };
        let situation = Situation::new(replica, OwnState::default(), &BTreeSet::new());
        let better = if self.may_move() { better_voters(&situation) } else { Vec::new() };

        // While no other voter could take over, a stall is not the leader's, and doesn't count.
        let is_replaceable = !independent_voters(&situation).is_empty();
        self.commits.sample(is_replaceable && commit_index < last_index, commit_index, elapsed);

        let now = Instant::now();
        let acknowledgements = replica.peers().acknowledgements();
        for &node in situation.voters.keys() {
            let index = acknowledgements.newest(node, vote).map_or(0, |id| id.index());
            let progress = index + acknowledgements.snapshot_steps(node);
            let reported_at = replica.timestamp_source().reported_at(node);
            replica.peer_table().update_follower(node, |follower| {
                follower.log.sample(is_replaceable && index < last_index, progress, elapsed);
                if is_replaceable {
                    follower.reports.sample_silence(reported_at, elapsed);
                } else {
                    follower.reports = StallTimer::default();
                }
                follower.better_since =
                    better.contains(&node).then(|| follower.better_since.unwrap_or(now));
            });
        }
    }

    /// Whether the leadership may move to a better voter, although this leader works.
    fn may_move(&self) -> bool {
        let replica = self.replica;
        let leadership = replica.leadership();
        if self.last_placement.is_some()
            || self.placement_backoff.is_active()
            || leadership.is_membership_changing()
            || replica.chosen_leader().chosen_term(replica.id(), &leadership).is_some()
        {
            return false;
        }

        // All voters that have reported must run the same release.
        let release =
            |node| replica.peer_table().last_report(node, |report| report.release.clone());
        leadership.voters().into_iter().filter_map(release).collect::<BTreeSet<_>>().len() == 1
    }

    fn own_state(&self, time_as_leader: Duration) -> OwnState {
        // A new leader's health data is outdated at first. No node was ready during the election,
        // and the last clock skew was measured by the previous leader.
        let is_unhealthy = match self.replica.health() {
            NodeHealth::Fenced(_) => true,
            NodeHealth::ClockSkewed { .. } => time_as_leader >= REPORT_INTERVAL,
            _ => {
                time_as_leader >= self.replica.config().timers.readiness_timeout()
                    && self.transfer.has_lost_readiness()
            }
        };
        let own = self.transfer.own_state();
        OwnState {
            syncs_stalled_for: self.syncs.stalled_for,
            commits_stalled_for: self.commits.stalled_for,
            is_unfit: is_unhealthy || own.is_disk_full,
            is_backing_off: self.step_down_backoff.is_active(),
            ..own
        }
    }

    async fn carry_out(&mut self, HandOver { to, reason }: HandOver, own: &OwnState) {
        match reason {
            Reason::Stalled(stall) => {
                tracing::warn!(heir = to, "{}", describe(stall));
                self.step_down_backoff.start();
                self.replica.fitness().record_stalled_leadership();
                if own.is_commit_stalled() {
                    self.transfer.request_takeover(to).await;
                } else {
                    self.transfer.hand_over_to(to).await;
                }
                self.commits = StallTimer::default();
            }
            Reason::Unfit => {
                self.step_down_backoff.start();
                self.transfer.hand_over_to(to).await;
            }
            Reason::Misplaced => {
                tracing::info!(
                    heir = to,
                    "the leader hands over to a voter with more links, lower latency or higher \
                     priority"
                );
                self.transfer.hand_over_to(to).await;
                self.last_placement = Some((to, Instant::now()));
            }
        }
    }
}

fn describe(stall: Stall) -> &'static str {
    match stall {
        Stall::HungDisk => "the leader's disk hangs: it hands over to another voter",
        Stall::NoCommits => {
            "the leader can't commit, although its followers respond: it hands over. Check whether \
             this host's network loses large packets"
        }
        Stall::LostPackets => {
            "the leader's links lose large packets: it hands over. Check the MTU of this host's \
             network"
        }
        Stall::NoIncomingCalls => {
            "the followers respond to the leader, but their own calls don't arrive: it hands over. \
             Check the firewall of its peer port, and the MTU"
        }
    }
}
