//! Makes a leader hand over if writes stand still, although its heartbeats get through.
//!
//! Heartbeats are small and need no disk. So a leader keeps its lease even if its network loses all
//! large packets, its disk hangs, or its peer port is blocked. Each node runs this task, which
//! looks for a [`Stall`].
//!
//! Three rules prevent false alarms:
//!
//! - Any progress restarts a timer, so a busy leader has not stalled, however long its queue is.
//! - A leader hands over only if the other voters could commit without it.
//! - A leader waits for voters that are catching up, because its successor would have to, too.

mod successors;
mod timers;

use std::sync::atomic::Ordering;
use std::time::Duration;

use jeton_core::planted::PlantedFault;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver as _;
use tokio::time::{Instant, sleep};

use super::transfer::LeaderTransfer;
use crate::replica::Replica;
use crate::types::{NodeId, TypeConfig};
use timers::{FollowerTimers, StallTimer};

/// Interval between two samples of the log's progress.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// A stall is reported once it has lasted this long. If all disks hang, the followers' reports must
/// reach the leader before it would hand over.
const STALL_REPORT_DELAY: Duration = Duration::from_secs(1);

type Metrics = RaftMetrics<TypeConfig>;

/// Watches the progress of this node's log for as long as the node runs.
pub(crate) async fn run(replica: &Replica, transfer: &LeaderTransfer) {
    let mut watchdog = LogWatchdog {
        replica,
        transfer,
        syncs: StallTimer::default(),
        commits: StallTimer::default(),
        followers: FollowerTimers::default(),
        reports: FollowerTimers::default(),
    };
    loop {
        let slept_at = Instant::now();
        sleep(SAMPLE_INTERVAL).await;
        let elapsed = slept_at.elapsed();

        watchdog.sample_syncs(elapsed);
        watchdog.check_leader(elapsed).await;
        transfer.is_commit_stalled.store(watchdog.is_commit_stalled(), Ordering::Relaxed);
    }
}

/// A reason for a leader to hand over.
#[derive(Clone, Copy)]
enum Stall {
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

impl Stall {
    fn log_message(self) -> &'static str {
        match self {
            Self::HungDisk => "the leader's disk hangs: it hands over to another voter",
            Self::NoCommits => {
                "the leader can't commit, although its followers respond: it hands over. Check \
                 whether this host's network loses large packets"
            }
            Self::LostPackets => {
                "the leader's links lose large packets: it hands over. Check the MTU of this \
                 host's network"
            }
            Self::NoIncomingCalls => {
                "the followers respond to the leader, but their own calls don't arrive: it hands \
                 over. Check the firewall of its peer port, and the MTU"
            }
        }
    }
}

struct LogWatchdog<'a> {
    replica: &'a Replica,
    transfer: &'a LeaderTransfer,
    syncs: StallTimer,
    commits: StallTimer,
    followers: FollowerTimers,
    /// For how long each follower has sent no health report.
    reports: FollowerTimers,
}

impl LogWatchdog<'_> {
    /// Samples the fsyncs. Followers do so too, so that no leader hands over to a hung disk.
    fn sample_syncs(&mut self, elapsed: Duration) {
        let appends = self.replica.append_counts();
        let started = appends.started.load(Ordering::Relaxed);
        let finished = appends.finished.load(Ordering::Relaxed);
        self.syncs.sample(finished < started, finished, elapsed);
        self.replica.fitness().set_sync_stalled(self.syncs.stalled_for >= STALL_REPORT_DELAY);
    }

    /// Hands over if this node leads, has stalled, and can be replaced.
    async fn check_leader(&mut self, elapsed: Duration) {
        let metrics = self.replica.raft().metrics().borrow_watched().clone();
        let successors = successors::find_all(self.replica, &metrics);
        if successors.is_empty() || PlantedFault::StuckLeader.is_planted() {
            self.commits = StallTimer::default();
            self.followers = FollowerTimers::default();
            self.reports = FollowerTimers::default();
            return;
        }

        self.sample_replication(&metrics, elapsed);
        if self.transfer.step_down_backoff.is_active() {
            return;
        }
        let Some(stall) = self.find_stall() else { return };
        let Some(successor) = successors::choose(self.replica, &metrics, &successors) else {
            return;
        };

        tracing::warn!(heir = successor, "{}", stall.log_message());
        self.transfer.step_down_backoff.start();
        self.replica.fitness().record_stalled_leadership();
        if self.is_commit_stalled() {
            self.request_takeover(successor, &metrics).await;
        } else {
            self.transfer.hand_over_to(successor).await;
        }
        self.commits = StallTimer::default();
    }

    /// Samples the commit index, and the progress and the reports of each other voter.
    fn sample_replication(&mut self, metrics: &Metrics, elapsed: Duration) {
        let last_index = metrics.last_log_index.unwrap_or(0);
        let commit_index = metrics.local_committed.map_or(0, |id| id.index());
        self.commits.sample(commit_index < last_index, commit_index, elapsed);

        let acknowledgements = self.replica.peers().acknowledgements();
        let mut other_voters = self.replica.leadership().voters();
        other_voters.remove(&self.replica.id());
        for node in other_voters {
            let index = acknowledgements.newest(node, metrics.vote).map_or(0, |id| id.index());
            let progress = index + acknowledgements.snapshot_steps(node);
            self.followers.sample(node, index < last_index, progress, elapsed);

            let reported_at = self.replica.timestamp_source().reported_at(node);
            self.reports.sample_silence(node, reported_at, elapsed);
        }
    }

    fn find_stall(&self) -> Option<Stall> {
        let timeout = self.replica.config().timers.readiness_timeout();
        if self.syncs.stalled_for >= timeout {
            return Some(Stall::HungDisk);
        }

        // During a change of members there are two sets of voters, and each needs a majority.
        for voters in self.replica.leadership().voter_sets.iter() {
            let is_catching_up = self.followers.has_advancing_majority(voters, timeout);
            if self.commits.stalled_for >= timeout && !is_catching_up {
                return Some(Stall::NoCommits);
            }
            if self.replica.is_isolated_by_lost_packets(voters) {
                return Some(Stall::LostPackets);
            }
            if !self.reports.has_advancing_majority(voters, timeout) {
                return Some(Stall::NoIncomingCalls);
            }
        }
        None
    }

    fn is_commit_stalled(&self) -> bool {
        self.commits.stalled_for >= STALL_REPORT_DELAY
    }

    /// Asks `successor` to start an election at once. A normal transfer would wait for entries that
    /// never arrive.
    async fn request_takeover(&self, successor: NodeId, metrics: &Metrics) {
        let membership = metrics.membership_config.membership();
        let Some(member) = membership.get_node(&successor) else { return };
        let request = self.replica.peers().request_takeover(successor, member, metrics.vote);
        if let Err(error) = request.await {
            tracing::warn!(%error, heir = successor, "the leadership transfer failed");
        }
    }
}
