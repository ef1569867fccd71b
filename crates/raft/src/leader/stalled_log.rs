//! Makes a leader hand over if its log stands still, although its heartbeats get through.
//!
//! Heartbeats are small and need no disk. So a leader keeps its lease even if its network loses all
//! large packets, or its disk hangs. This module watches the commit index and the fsyncs instead.
//!
//! Four rules prevent false alarms:
//!
//! - Any progress restarts a timer, so a busy leader has not stalled, however long its queue is.
//! - A pause of the whole process counts for at most [`SAMPLE_GAP_MAX`].
//! - A leader hands over only if the other voters could commit without it.
//! - A leader waits for voters that are catching up, because its successor would have to, too.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use jeton_core::planted::Fault;
use openraft::RaftMetrics;
use openraft::async_runtime::instant::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep};

use super::transfer::LeaderTransfer;
use crate::peer::handler::Candidacy;
use crate::replica::Replica;
use crate::types::leadership::is_majority;
use crate::types::{NodeId, TypeConfig};

/// Interval between two samples of the log's progress.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The most time that one sample adds to a stall, however late the sample is.
const SAMPLE_GAP_MAX: Duration = Duration::from_millis(500);
/// A stall is reported once it has lasted this long. If all disks hang, the followers' reports must
/// reach the leader before it would hand over.
const STALL_REPORT_DELAY: Duration = Duration::from_secs(1);

type Metrics = RaftMetrics<TypeConfig>;

/// Measures how long a counter has stood still while work was waiting.
#[derive(Default)]
struct StallTimer {
    finished: u64,
    stalled_for: Duration,
}

impl StallTimer {
    fn sample(&mut self, started: u64, finished: u64, elapsed: Duration) {
        if finished < started && finished == self.finished {
            self.stalled_for += elapsed.min(SAMPLE_GAP_MAX);
        } else {
            *self = Self { finished, stalled_for: Duration::ZERO };
        }
    }
}

/// Measures for each follower how long it has lacked entries without catching up.
#[derive(Default)]
struct FollowerTimers(BTreeMap<NodeId, StallTimer>);

impl FollowerTimers {
    /// `progress` is a counter that changes whenever `node` receives entries or a part of a base.
    fn sample(&mut self, node: NodeId, is_behind: bool, progress: u64, elapsed: Duration) {
        self.0.entry(node).or_default().sample(progress + u64::from(is_behind), progress, elapsed);
    }

    /// Whether a majority of `voters` has the whole log or is catching up. The leader, which has
    /// no timer, is part of that majority.
    fn has_advancing_majority(&self, voters: &BTreeSet<NodeId>, timeout: Duration) -> bool {
        is_majority(voters, |voter: &NodeId| {
            self.0.get(voter).is_none_or(|timer| timer.stalled_for < timeout)
        })
    }
}

/// Watches the progress of this node's log for as long as the node runs.
pub(crate) async fn run(replica: &Replica, transfer: &LeaderTransfer) {
    let timeout = replica.config().timers.readiness_timeout();
    let mut syncs = StallTimer::default();
    let mut commits = StallTimer::default();
    let mut followers = FollowerTimers::default();
    loop {
        transfer
            .is_commit_stalled
            .store(commits.stalled_for >= STALL_REPORT_DELAY, Ordering::Relaxed);
        let slept_at = Instant::now();
        sleep(SAMPLE_INTERVAL).await;
        let elapsed = slept_at.elapsed();

        let appends = replica.append_counts();
        let started_appends = appends.started.load(Ordering::Relaxed);
        syncs.sample(started_appends, appends.finished.load(Ordering::Relaxed), elapsed);
        replica.fitness().set_sync_stalled(syncs.stalled_for >= STALL_REPORT_DELAY);

        let metrics = replica.raft().metrics().borrow_watched().clone();
        let successors = possible_successors(replica, &metrics);
        if successors.is_empty() || Fault::StuckLeader.is_planted() {
            commits = StallTimer::default();
            followers = FollowerTimers::default();
            continue;
        }
        let commit_index = metrics.local_committed.map_or(0, |id| id.index());
        commits.sample(metrics.last_log_index.unwrap_or(0), commit_index, elapsed);

        let voter_sets = replica.leadership().voter_sets.clone();
        let voters: BTreeSet<NodeId> = voter_sets.iter().flatten().copied().collect();
        let acknowledgements = replica.peers().acknowledgements();
        for node in voters.into_iter().filter(|node| *node != replica.id()) {
            let index = acknowledgements.newest(node, metrics.vote).map_or(0, |id| id.index());
            let progress = index + acknowledgements.snapshot_steps(node);
            followers.sample(node, index < metrics.last_log_index.unwrap_or(0), progress, elapsed);
        }
        let is_catching_up =
            voter_sets.iter().all(|voters| followers.has_advancing_majority(voters, timeout));

        let has_stalled =
            syncs.stalled_for >= timeout || (commits.stalled_for >= timeout && !is_catching_up);
        if !has_stalled || transfer.step_down_backoff.is_active() {
            continue;
        }
        transfer.step_down_backoff.start();
        replica.fitness().record_stalled_leadership();

        if commits.stalled_for >= timeout {
            request_takeover(replica, &metrics, &successors).await;
        } else {
            tracing::warn!("the leader's disk hangs: it hands over to another voter");
            transfer.hand_over().await;
        }
        commits = StallTimer::default();
    }
}

/// Returns the voters that could commit without this leader: they work, and reach a majority of
/// working voters. Returns none if this node doesn't lead.
fn possible_successors(replica: &Replica, metrics: &Metrics) -> Vec<NodeId> {
    let leadership = replica.leadership();
    if !leadership.is_leader() {
        return Vec::new();
    }
    let mut working_voters: BTreeSet<NodeId> = leadership.voters();
    working_voters.retain(|node| *node != replica.id() && is_working(replica, metrics, *node));

    let mut successors = Vec::new();
    for &node in &working_voters {
        let mut supporters = working_voters.clone();
        if let Some(Candidacy { round_trips, .. }) = last_candidacy(replica, node) {
            let has_link = |voter: NodeId| round_trips.iter().any(|link| link.node_id == voter);
            supporters.retain(|voter| *voter == node || has_link(*voter));
        }
        let is_supporter = |voter: &NodeId| supporters.contains(voter);
        if leadership.voter_sets.iter().all(|voters| is_majority(voters, is_supporter)) {
            successors.push(node);
        }
    }
    successors
}

/// Whether `node` responds to heartbeats, and has not reported a full or hanging disk.
fn is_working(replica: &Replica, metrics: &Metrics, node: NodeId) -> bool {
    let Some(heartbeats) = &metrics.heartbeat else { return false };
    let Some(Some(acknowledged_at)) = heartbeats.get(&node) else { return false };
    acknowledged_at.elapsed() < replica.config().timers.election_max * 2
        && replica.liveness().last_report(node, |report| report.disk_full) != Some(true)
        && last_candidacy(replica, node).is_none_or(|candidacy| !candidacy.sync_stalled)
}

/// Returns the candidacy in the last report of `node`. An old report counts too, because a network
/// that loses large packets also delays reports.
fn last_candidacy(replica: &Replica, node: NodeId) -> Option<Candidacy> {
    replica.liveness().last_report(node, |report| report.candidacy.clone())?
}

/// Asks the best of `successors` to start an election. A normal transfer would wait for entries
/// that never arrive. Only the voters with the longest log are sure to win.
async fn request_takeover(replica: &Replica, metrics: &Metrics, successors: &[NodeId]) {
    let candidates = replica.candidates();
    let sort_key =
        |node: &NodeId| (Reverse(last_log_index(replica, metrics, *node)), candidates.rank(*node));
    let Some(heir) = successors.iter().copied().min_by_key(sort_key) else { return };
    let Some(member) = metrics.membership_config.membership().get_node(&heir) else { return };

    tracing::warn!(
        heir,
        "the leader can't commit, although its followers respond: it hands over. Check whether \
         this host's network loses large packets"
    );
    if let Err(error) = replica.peers().request_takeover(heir, member, metrics.vote).await {
        tracing::warn!(%error, heir, "the leadership transfer failed");
    }
}

/// Returns the index of the last entry that `node` has acknowledged or reported. A new leader may
/// have no acknowledgement yet.
fn last_log_index(replica: &Replica, metrics: &Metrics, node: NodeId) -> u64 {
    let acknowledged = replica.peers().acknowledgements().newest(node, metrics.vote);
    let reported = last_candidacy(replica, node).map_or(0, |report| report.last_log_index);
    reported.max(acknowledged.map_or(0, |id| id.index()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_waiting_work_without_any_progress_is_a_stall() {
        let mut timer = StallTimer::default();
        for (started, finished, stalled_samples) in [
            (5, 5, 0),
            (5, 5, 0),
            (900, 6, 0),
            (1_800, 7, 0),
            (1_800, 7, 1),
            (1_900, 7, 2),
            (1_900, 8, 0),
        ] {
            timer.sample(started, finished, SAMPLE_INTERVAL);
            assert_eq!(timer.stalled_for, SAMPLE_INTERVAL * stalled_samples);
        }

        timer.sample(1_900, 8, Duration::from_secs(60));
        assert_eq!(timer.stalled_for, SAMPLE_GAP_MAX, "the process was paused");
    }

    #[test]
    fn leader_waits_only_while_enough_voters_catch_up() {
        let voters = BTreeSet::from([1, 2, 3, 4, 5]);
        // Node 1 leads, and nodes 4 and 5 receive nothing.
        for (is_second_stuck, third_speed, waits) in
            [(false, 1, true), (false, 0, false), (true, 1, false)]
        {
            let mut followers = FollowerTimers::default();
            for step in 0..10 {
                followers.sample(2, is_second_stuck, 900, SAMPLE_INTERVAL);
                followers.sample(3, true, step * third_speed, SAMPLE_INTERVAL);
                followers.sample(4, true, 0, SAMPLE_INTERVAL);
                followers.sample(5, true, 0, SAMPLE_INTERVAL);
            }
            assert_eq!(followers.has_advancing_majority(&voters, SAMPLE_INTERVAL * 5), waits);
        }
    }
}
