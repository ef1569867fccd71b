//! Derives the timestamps (*stamps*) of log entries and reads from the wall clocks of the voters.
//!
//! Every member reports its wall clock to the leader once a second. The *voters' time* is the
//! median of the voters' reports from the last three seconds, each extrapolated to the present. It
//! is defined only if a majority has reported. So one faulty clock can neither expire all tokens
//! nor stop time. With an even number of reports, the lower median is used.
//!
//! Timestamps come from the [cluster's clock](ClusterClock), which follows the voters' time but
//! doesn't jump with it. The leader sends the cluster's clock in its responses, and members send it
//! back in their reports. So a new leader continues its predecessor's clock, even if it has just
//! been started. If no member knows the cluster's clock, all nodes have been down, and the leader
//! adopts the voters' time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::{DurationMs, UnixMs, millis};
use jeton_core::planted::PlantedFault;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::cluster_clock::{ClusterClock, signed_difference_ms};
use crate::types::NodeId;
use crate::types::leadership::is_majority;

/// How long a clock report stays valid.
const CLOCK_REPORT_TTL: Duration = Duration::from_secs(3);

/// How long a new leader waits for the voters' clock reports, which they send as soon as they learn
/// of the leader.
const CLOCK_REPORTS_TIMEOUT: Duration = Duration::from_secs(1);

/// How late a healthy member may apply an entry that sets the cluster's clock back, measured from
/// the timestamp of the preceding entry. A member that applies the entry later than this doesn't
/// set its own copy of the clock back.
const APPLY_LAG_MAX: DurationMs = DurationMs::from_secs(30);

/// The clocks of the machine that the node runs on.
pub trait Clock: Send + Sync {
    /// Returns the host's wall-clock time. An administrator can set this clock, so it is never used
    /// to order events.
    fn wall(&self) -> UnixMs;

    /// Returns the time since an arbitrary moment before this process started. This clock can't be
    /// set, and it keeps running while the machine is suspended.
    fn uptime(&self) -> Duration {
        SystemClock.uptime()
    }
}

/// The machine's own clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    // Clippy bans `SystemTime` in favour of `Clock`, which this code implements.
    #[allow(clippy::disallowed_types)]
    fn wall(&self) -> UnixMs {
        let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        UnixMs(since_epoch.map_or(0, millis))
    }

    fn uptime(&self) -> Duration {
        use rustix::time::{ClockId, clock_gettime};
        #[cfg(any(target_os = "linux", target_os = "android"))]
        const UPTIME_CLOCK: ClockId = ClockId::Boottime;
        // On macOS the monotonic clock includes the time asleep.
        #[cfg(not(any(target_os = "linux", target_os = "android")))]
        const UPTIME_CLOCK: ClockId = ClockId::Monotonic;
        // The conversion can't fail, because this clock is never negative.
        clock_gettime(UPTIME_CLOCK).try_into().unwrap_or_default()
    }
}

/// Collects the voters' clock reports, and derives the cluster's timestamps from them.
pub(crate) struct TimestampSource {
    clock: Arc<dyn Clock>,
    inner: Mutex<TimestampState>,
}

#[derive(Default)]
struct TimestampState {
    reports: BTreeMap<NodeId, ClockReport>,
    /// The latest median of the voters' wall clocks. A leader computes it, and a follower receives
    /// it from the leader.
    median_wall_time: Option<ClockReading>,
    /// The cluster's clock. `None` until this node has received it from a leader, or has issued a
    /// timestamp itself.
    cluster: Option<ClusterClock>,
    /// The last timestamp that this node issued as leader. While the node leads, its timestamps
    /// never decrease, unless it sets the cluster's clock back to revert a jump.
    last_stamp: UnixMs,
    /// Whether this leader is setting the cluster's clock back. Meanwhile it ignores the timestamps
    /// of applied entries, which are still ahead of the clock.
    is_setting_back: bool,
    /// When this node became leader, or `None` if it is not the leader.
    leader_since: Option<Instant>,
    /// When this leader proposed its previous entry. `None` before the first entry of its term.
    last_entry_at: Option<Instant>,
}

#[derive(Clone, Copy)]
struct ClockReport {
    wall_time: ClockReading,
    /// The cluster's clock, if the member knows it.
    cluster: Option<UnixMs>,
    received_at: Instant,
}

/// A time, and the host's uptime at which it was observed.
#[derive(Clone, Copy)]
struct ClockReading {
    time: UnixMs,
    uptime: Duration,
}

impl ClockReading {
    fn extrapolate(self, uptime: Duration) -> UnixMs {
        self.time.plus(DurationMs(millis(uptime.saturating_sub(self.uptime))))
    }
}

impl TimestampState {
    fn fresh_report(&self, node: NodeId, uptime: Duration) -> Option<&ClockReport> {
        let is_fresh = |report: &&ClockReport| {
            uptime.saturating_sub(report.wall_time.uptime) <= CLOCK_REPORT_TTL
        };
        self.reports.get(&node).filter(is_fresh)
    }

    /// Computes and stores the median of the voters' wall clocks. Returns `None` unless a majority
    /// of each voter set in `voter_sets` has reported recently.
    fn update_median(
        &mut self,
        voter_sets: &[BTreeSet<NodeId>],
        uptime: Duration,
    ) -> Option<UnixMs> {
        let is_fresh = |node: &NodeId| self.fresh_report(*node, uptime).is_some();
        if voter_sets.is_empty() || !voter_sets.iter().all(|config| is_majority(config, is_fresh)) {
            return None;
        }

        let voters: BTreeSet<NodeId> = voter_sets.iter().flatten().copied().collect();
        let reports = voters.iter().filter_map(|node| self.fresh_report(*node, uptime));
        let median = lower_median(reports.map(|report| report.wall_time.extrapolate(uptime)))?;
        self.median_wall_time = Some(ClockReading { time: median, uptime });
        Some(median)
    }

    /// Returns the cluster's clock for a new leader, based on the members' recent reports. If no
    /// report contains that clock, starts it from the median of the voters' wall clocks, but only
    /// once all voters have reported or the wait has `timed_out`.
    fn initial_cluster_clock(
        &self,
        voter_sets: &[BTreeSet<NodeId>],
        last_applied_time: UnixMs,
        uptime: Duration,
        timed_out: bool,
    ) -> Option<ClusterClock> {
        let voter_time = self.median_wall_time?.time;
        let fresh_reports = self.reports.keys().filter_map(|node| self.fresh_report(*node, uptime));
        let reported_time = lower_median(fresh_reports.filter_map(|report| {
            let reading = ClockReading { time: report.cluster?, uptime: report.wall_time.uptime };
            Some(reading.extrapolate(uptime))
        }));
        if let Some(reported_time) = reported_time {
            return Some(ClusterClock::from_peer(reported_time, voter_time, uptime));
        }

        // No report so far contains the cluster's clock, but a missing voter may know it. So fall
        // back to the wall clocks only after all voters have reported, or after the timeout.
        let all_voters_reported =
            voter_sets.iter().flatten().all(|node| self.fresh_report(*node, uptime).is_some());
        if !all_voters_reported && !timed_out {
            return None;
        }
        Some(ClusterClock::from_wall_time(voter_time, last_applied_time, uptime))
    }
}

/// Returns the median, or the lower median for an even number of times.
fn lower_median(times: impl Iterator<Item = UnixMs>) -> Option<UnixMs> {
    let mut times: Vec<UnixMs> = times.collect();
    times.sort_unstable();
    times.get(times.len().checked_sub(1)? / 2).copied()
}

impl TimestampSource {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, inner: Mutex::default() }
    }

    /// Records the wall clock of a member or of this node.
    pub(crate) fn record_wall_clock(&self, node: NodeId, wall: UnixMs, now: Instant) {
        self.record_clocks(node, wall, None, now);
    }

    /// Records a member's wall clock, and the cluster's clock if the member knows it.
    pub(crate) fn record_clocks(
        &self,
        node: NodeId,
        wall: UnixMs,
        cluster: Option<UnixMs>,
        now: Instant,
    ) {
        let wall_time = ClockReading { time: wall, uptime: self.clock.uptime() };
        self.inner
            .lock()
            .reports
            .insert(node, ClockReport { wall_time, cluster, received_at: now });
    }

    /// Stores the times from the leader's response on a follower: the `median` of the voters' wall
    /// clocks, and the cluster's clock. `cluster` is `None` if the leader runs an older release, or
    /// may still correct its clock.
    pub(crate) fn update_from_leader(&self, median: UnixMs, cluster: Option<UnixMs>) {
        let uptime = self.clock.uptime();
        let mut inner = self.inner.lock();
        // Ignore a former leader's response that arrives after this node has become the leader
        // itself.
        if inner.leader_since.is_none() {
            inner.median_wall_time = Some(ClockReading { time: median, uptime });
            inner.cluster = cluster.map(|time| ClusterClock::from_peer(time, median, uptime));
        }
    }

    /// Records that this node gained or lost leadership. Fresh reports stay valid: a voter may have
    /// reported before the leader learned of its own election.
    pub(crate) fn set_leader_since(&self, leader_since: Option<Instant>) {
        let mut inner = self.inner.lock();
        inner.leader_since = leader_since;
        inner.last_entry_at = None;
    }

    /// Returns the median of the voters' wall clocks, or `None` unless a majority of each voter set
    /// in `voter_sets` has reported recently.
    pub(crate) fn median_wall_time(&self, voter_sets: &[BTreeSet<NodeId>]) -> Option<UnixMs> {
        self.inner.lock().update_median(voter_sets, self.clock.uptime())
    }

    /// Returns the earliest time that the wall clocks of a majority of `voters` have not passed, or
    /// `None` unless a majority has reported recently. Unlike the median of the reports, a minority
    /// of slow clocks can't lower it while other voters are down.
    pub(crate) fn wall_time_upper_bound(&self, voters: &BTreeSet<NodeId>) -> Option<UnixMs> {
        let uptime = self.clock.uptime();
        let inner = self.inner.lock();
        let reports = voters.iter().filter_map(|node| inner.fresh_report(*node, uptime));
        let mut times: Vec<UnixMs> =
            reports.map(|report| report.wall_time.extrapolate(uptime)).collect();
        times.sort_unstable();
        times.get(voters.len() / 2).copied()
    }

    /// Returns the leader's timestamp for a new entry or read index. `last_applied_time` is the
    /// timestamp of the last applied entry.
    ///
    /// A new leader returns `None` until a majority has reported its clocks and the cluster's clock
    /// is known. After [`CLOCK_REPORTS_TIMEOUT`], its own copy of the clock is enough. Without a
    /// running clock there is no timestamp, because nothing would expire.
    pub(crate) fn next_timestamp(
        &self,
        voter_sets: &[BTreeSet<NodeId>],
        last_applied_time: UnixMs,
        now: Instant,
    ) -> Option<UnixMs> {
        let uptime = self.clock.uptime();
        let mut inner = self.inner.lock();
        let has_waited_too_long =
            |leader_since| now.saturating_duration_since(leader_since) >= CLOCK_REPORTS_TIMEOUT;
        let timed_out = inner.leader_since.is_some_and(has_waited_too_long);

        // Initialize the cluster's clock if necessary, and steer it towards the voters' time.
        let voter_time = inner.update_median(voter_sets, uptime);
        if let Some(voter_time) = voter_time {
            let cluster = inner.cluster.or_else(|| {
                inner.initial_cluster_clock(voter_sets, last_applied_time, uptime, timed_out)
            });
            inner.cluster = cluster.map(|cluster| cluster.corrected(voter_time, uptime));
        }
        if !timed_out && voter_time.is_none() {
            return None;
        }
        let cluster = inner.cluster.filter(|cluster| !cluster.has_stopped(uptime))?;

        // A new timestamp must not be earlier than that of the last applied entry. Drop this lower
        // bound while the leader is deliberately setting the cluster's clock back.
        let lower_bound = if inner.is_setting_back { UnixMs(0) } else { last_applied_time };
        let cluster = cluster.advanced_to(lower_bound, uptime);
        let timestamp = cluster.now(uptime).max(inner.last_stamp);
        inner.cluster = Some(cluster);
        inner.last_stamp = timestamp;
        (timestamp > UnixMs(0)).then_some(timestamp)
    }

    /// Keeps this node's copy of the cluster's clock running while it has no contact with a
    /// majority. Every node must call this every few seconds.
    pub(crate) fn keep_running(&self) {
        let uptime = self.clock.uptime();
        let mut inner = self.inner.lock();
        inner.cluster = inner.cluster.map(|cluster| cluster.kept_running(uptime));
    }

    /// Sets this leader's cluster clock back to `to`. The timestamps of applied entries are ignored
    /// until [`Self::finish_set_back`] is called. Returns `false`, and changes nothing, if the
    /// clock is already being set back.
    pub(crate) fn set_back(&self, to: UnixMs) -> bool {
        let uptime = self.clock.uptime();
        let mut inner = self.inner.lock();
        if inner.is_setting_back {
            return false;
        }

        let voter_time = inner.median_wall_time.map_or(to, |median| median.extrapolate(uptime));
        inner.cluster = Some(ClusterClock::from_peer(to, voter_time, uptime));
        inner.last_stamp = UnixMs(0);
        inner.is_setting_back = true;
        true
    }

    /// Sets this node's copy of the cluster's clock back, after an applied entry has reverted a
    /// clock jump. The leader's next response would correct the copy, too, but this node may become
    /// leader before that, and would then repeat the jump.
    pub(crate) fn follow_set_back(&self, from: UnixMs, to: UnixMs) {
        let uptime = self.clock.uptime();
        let mut inner = self.inner.lock();

        let halfway = to.plus(DurationMs(from.since(to).0 / 2));
        // Correct only times that are near `from`, the time before the clock was set back. For
        // example, if the clock is set back from 14:00 to 12:00, those are the times from 13:00 to
        // 14:00:30. An earlier time was already corrected, and a later one means that this node
        // applies the entry long after the event.
        let is_affected_by_jump = |time: UnixMs| halfway < time && time <= from.plus(APPLY_LAG_MAX);
        if inner.cluster.is_some_and(|cluster| is_affected_by_jump(cluster.now(uptime))) {
            let voter_time = inner.median_wall_time.map_or(to, |median| median.extrapolate(uptime));
            inner.cluster = Some(ClusterClock::from_peer(to, voter_time, uptime));
        }

        if is_affected_by_jump(inner.last_stamp) {
            inner.last_stamp = UnixMs(0);
        }
    }

    /// Stops ignoring the timestamps of applied entries after [`Self::set_back`]. Call this once
    /// the state machine's clock has been set back, too, or the attempt has failed.
    pub(crate) fn finish_set_back(&self) {
        self.inner.lock().is_setting_back = false;
    }

    /// Returns how far the next entry advances the clock for lock leases: the monotonic time since
    /// this leader's previous entry, or 0 for its first entry. A fraction of a millisecond carries
    /// over to the following entry.
    pub(crate) fn lease_advance(&self, now: Instant) -> DurationMs {
        let mut inner = self.inner.lock();
        let Some(last_entry_at) = inner.last_entry_at else {
            inner.last_entry_at = Some(now);
            return DurationMs(0);
        };

        // `WallTimeLease` is a deliberate bug that tests can enable.
        let elapsed = if PlantedFault::WallTimeLease.is_planted() {
            self.clock.wall().since(inner.last_stamp).0
        } else {
            millis(now.saturating_duration_since(last_entry_at))
        };
        inner.last_entry_at = Some(last_entry_at + Duration::from_millis(elapsed));
        DurationMs(elapsed)
    }

    /// Returns the time that has passed since this leader's last entry, and that the lease clock
    /// doesn't include yet. Returns `None` before its first entry.
    pub(crate) fn uncounted_lease_time(&self, now: Instant) -> Option<Duration> {
        self.inner.lock().last_entry_at.map(|last| now.saturating_duration_since(last))
    }

    /// Returns this node's best estimate of the cluster's current time. Works on followers, too.
    pub(crate) fn estimate_cluster_time(&self) -> Option<UnixMs> {
        let uptime = self.clock.uptime();
        let inner = self.inner.lock();
        let cluster = inner.cluster.map(|cluster| cluster.now(uptime));
        cluster.or_else(|| inner.median_wall_time.map(|median| median.extrapolate(uptime)))
    }

    /// Returns the cluster's time, to be sent to other nodes. Returns `None` if this node doesn't
    /// know the time, or if the time may still jump because the wall clocks lagged at startup.
    pub(crate) fn certain_cluster_time(&self) -> Option<UnixMs> {
        let uptime = self.clock.uptime();
        let cluster = self.inner.lock().cluster?;
        (cluster.is_certain() && !cluster.has_stopped(uptime)).then(|| cluster.now(uptime))
    }

    /// Returns by how many milliseconds the cluster's clock is ahead of the median of the voters'
    /// wall clocks.
    pub(crate) fn cluster_ahead_ms(&self) -> Option<i64> {
        self.cluster_and_voter_time()
            .map(|(cluster, voter_time)| signed_difference_ms(cluster, voter_time))
    }

    /// Returns the current time of the cluster's clock, and the current median of the voters' wall
    /// clocks.
    pub(crate) fn cluster_and_voter_time(&self) -> Option<(UnixMs, UnixMs)> {
        let uptime = self.clock.uptime();
        let inner = self.inner.lock();
        Some((inner.cluster?.now(uptime), inner.median_wall_time?.extrapolate(uptime)))
    }

    /// Returns by how many milliseconds this node's wall clock is ahead of the voters' median.
    pub(crate) fn local_skew(&self) -> Option<i64> {
        let wall = self.clock.wall();
        let uptime = self.clock.uptime();
        let median = self.inner.lock().median_wall_time?.extrapolate(uptime);
        Some(signed_difference_ms(wall, median))
    }

    /// Returns by how many milliseconds a member's wall clock is ahead of the voters' median.
    pub(crate) fn skew(&self, node: NodeId) -> Option<i64> {
        let uptime = self.clock.uptime();
        let inner = self.inner.lock();
        let median = inner.median_wall_time?.extrapolate(uptime);
        let wall = inner.reports.get(&node)?.wall_time.extrapolate(uptime);
        Some(signed_difference_ms(wall, median))
    }

    /// Returns when this node last received a clock report from `node`.
    pub(crate) fn reported_at(&self, node: NodeId) -> Option<Instant> {
        self.inner.lock().reports.get(&node).map(|report| report.received_at)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    const T0: UnixMs = UnixMs(1_700_000_000_000);
    const DAYS_40: DurationMs = DurationMs::from_secs(40 * 86_400);

    /// A manually advanced uptime in milliseconds, which all nodes of a test share.
    struct TestClock(AtomicU64);

    impl Clock for TestClock {
        fn wall(&self) -> UnixMs {
            unreachable!("these tests pass wall clock times explicitly")
        }

        fn uptime(&self) -> Duration {
            Duration::from_millis(self.0.load(Ordering::Acquire))
        }
    }

    /// Simulated nodes whose host clocks a test can skew.
    struct TestCluster {
        elapsed: Arc<TestClock>,
        started_at: Instant,
        nodes: BTreeMap<NodeId, TimestampSource>,
        /// Each host's clock offset from the true time.
        skew_ms: BTreeMap<NodeId, i64>,
        leader: NodeId,
        /// The timestamp of the latest entry, which all nodes have applied.
        last_applied_time: UnixMs,
    }

    impl TestCluster {
        fn new(nodes: u64) -> Self {
            let test_clock = Arc::new(TestClock(AtomicU64::new(5_000)));
            let mut cluster = Self {
                nodes: BTreeMap::new(),
                skew_ms: (1..=nodes).map(|node| (node, 0)).collect(),
                elapsed: test_clock,
                started_at: Instant::now(),
                leader: 1,
                last_applied_time: UnixMs(0),
            };

            for node in 1..=nodes {
                cluster.start_node(node);
            }
            cluster.elect(1);
            cluster
        }

        fn start_node(&mut self, node: NodeId) {
            self.nodes.insert(node, TimestampSource::new(Arc::clone(&self.elapsed) as _));
        }

        fn elect(&mut self, leader: NodeId) {
            for (node, stamps) in &self.nodes {
                stamps.set_leader_since((*node == leader).then(|| self.now()));
            }
            self.leader = leader;
            // Members report as soon as they learn of the leader.
            self.exchange_reports();
        }

        fn now(&self) -> Instant {
            self.started_at + self.elapsed.uptime()
        }

        fn true_time(&self) -> UnixMs {
            T0.plus(DurationMs(millis(self.elapsed.uptime())))
        }

        fn voter_sets(&self) -> Vec<BTreeSet<NodeId>> {
            vec![self.skew_ms.keys().copied().collect()]
        }

        /// Exchanges one report and response between each running node and the leader.
        fn exchange_reports(&self) {
            let leader = &self.nodes[&self.leader];
            let voter_sets = self.voter_sets();
            for (node, stamps) in &self.nodes {
                let wall = UnixMs(self.true_time().0.saturating_add_signed(self.skew_ms[node]));
                leader.record_clocks(*node, wall, stamps.certain_cluster_time(), self.now());
            }

            leader.next_timestamp(&voter_sets, self.last_applied_time, self.now());
            let median = leader.median_wall_time(&voter_sets).expect("a majority runs");
            for stamps in self.nodes.values() {
                stamps.update_from_leader(median, leader.certain_cluster_time());
            }
        }

        /// Simulates a new entry that all nodes apply, and returns its timestamp.
        fn stamp_entry(&mut self) -> UnixMs {
            let leader = &self.nodes[&self.leader];
            let stamp =
                leader.next_timestamp(&self.voter_sets(), self.last_applied_time, self.now());
            self.last_applied_time = stamp.expect("the leader knows the time");
            self.last_applied_time
        }

        fn advance(&self, seconds: u64) {
            for _ in 0..seconds {
                self.elapsed.0.fetch_add(1_000, Ordering::AcqRel);
                self.exchange_reports();
            }
        }

        fn advance_without_reports(&self, seconds: u64) {
            for _ in 0..seconds {
                self.elapsed.0.fetch_add(1_000, Ordering::AcqRel);
                self.nodes.values().for_each(TimestampSource::keep_running);
            }
        }

        fn set_skew(&mut self, nodes: &[NodeId], skew_ms: i64) {
            for node in nodes {
                self.skew_ms.insert(*node, skew_ms);
            }
        }

        /// Asserts that three real seconds advance the cluster's clock by 3 s ± 100 ms.
        fn assert_normal_clock_rate(&mut self, when: &str) {
            let start = self.stamp_entry();
            self.advance(3);
            let advanced_ms = self.stamp_entry().since(start).0;
            assert!(
                (2_900..=3_100).contains(&advanced_ms),
                "{when}: advanced {advanced_ms} ms in 3 s"
            );
        }
    }

    #[test]
    fn cluster_clock_keeps_its_rate_when_host_clocks_jump() {
        let forty_days_ms = i64::try_from(DAYS_40.0).unwrap();
        for skew_ms in [forty_days_ms, -forty_days_ms, 3_600_000, -3_600_000] {
            for nodes in [&[1][..], &[3], &[1, 2], &[1, 2, 3]] {
                let mut cluster = TestCluster::new(3);
                let started_at = cluster.stamp_entry();
                cluster.assert_normal_clock_rate("before");

                cluster.set_skew(nodes, skew_ms);
                cluster.assert_normal_clock_rate("during");
                cluster.elect(2);
                cluster.assert_normal_clock_rate("under a new leader");

                // A node that was just started leads next.
                cluster.start_node(3);
                cluster.elect(3);
                cluster.assert_normal_clock_rate("under a leader that was started meanwhile");

                cluster.set_skew(&[1, 2, 3], 0);
                cluster.assert_normal_clock_rate("after");

                // Each of the five checks above took three seconds.
                let advanced_ms = cluster.stamp_entry().since(started_at).0;
                let elapsed = 15_000;
                assert!(
                    advanced_ms.abs_diff(elapsed) < 500,
                    "with a skew of {skew_ms} ms, the clock advanced by {advanced_ms} ms"
                );
            }
        }
    }

    #[test]
    fn cluster_clock_restarts_from_voters_wall_clocks_after_all_nodes_were_down() {
        let mut cluster = TestCluster::new(3);
        cluster.stamp_entry();
        cluster.elapsed.0.fetch_add(DAYS_40.0, Ordering::AcqRel);
        (1..=3).for_each(|node| cluster.start_node(node));
        cluster.elect(2);
        assert_eq!(cluster.stamp_entry(), cluster.true_time());
    }

    #[test]
    fn clock_of_a_leader_keeps_running_without_reports() {
        let mut cluster = TestCluster::new(3);
        cluster.advance_without_reports(600);
        assert_eq!(cluster.stamp_entry(), cluster.true_time());
    }

    #[test]
    fn restarted_leader_gets_the_current_time_from_the_survivor_of_a_long_outage() {
        for was_suspended in [false, true] {
            let mut cluster = TestCluster::new(3);
            if was_suspended {
                cluster.elapsed.0.fetch_add(600_000, Ordering::AcqRel);
            }
            cluster.advance_without_reports(600);
            (1..=2).for_each(|node| cluster.start_node(node));
            cluster.elect(1);
            assert_eq!(cluster.stamp_entry(), cluster.true_time(), "suspended: {was_suspended}");
        }
    }

    #[test]
    fn leader_that_was_suspended_issues_no_timestamp_until_a_majority_reports() {
        let mut cluster = TestCluster::new(3);
        cluster.elapsed.0.fetch_add(600_000, Ordering::AcqRel);
        cluster.advance_without_reports(10);
        let leader = &cluster.nodes[&1];
        assert_eq!(leader.next_timestamp(&cluster.voter_sets(), T0, cluster.now()), None);

        cluster.exchange_reports();
        assert_eq!(cluster.stamp_entry(), cluster.true_time());
    }

    #[test]
    fn new_leader_does_not_repeat_reverted_clock_jump() {
        // The next leader is either node 1, which issued timestamps during the jump, or node 3,
        // which only received the wrong time from a leader.
        for next in [1, 3] {
            let mut cluster = TestCluster::new(3);
            // All nodes restart with clocks that are 40 days ahead, so the cluster's clock jumps.
            cluster.set_skew(&[1, 2, 3], i64::try_from(DAYS_40.0).unwrap());
            (1..=3).for_each(|node| cluster.start_node(node));
            cluster.elect(1);
            cluster.elect(2);

            // Node 2 reverts the jump, and all nodes apply that entry.
            let from = cluster.stamp_entry();
            let correct_time = cluster.true_time();
            assert!(cluster.nodes[&2].set_back(correct_time));
            cluster.last_applied_time = correct_time;
            cluster.nodes.values().for_each(|stamps| stamps.follow_set_back(from, correct_time));
            cluster.nodes[&2].finish_set_back();

            cluster.elect(next);
            assert_eq!(cluster.stamp_entry(), correct_time, "under node {next}");
        }
    }

    #[test]
    fn restarted_leader_issues_no_timestamp_until_a_voter_reports_the_cluster_time() {
        let mut cluster = TestCluster::new(3);
        let previous_timestamp = cluster.stamp_entry();
        cluster.set_skew(&[1, 2, 3], 3_600_000);

        // Two nodes were restarted. The third, which knows the time, has not reported yet.
        let third_node = cluster.nodes.remove(&3).unwrap();
        (1..=2).for_each(|node| cluster.start_node(node));
        cluster.elect(1);

        let one_hour_ahead = cluster.true_time().plus(DurationMs(3_600_000));
        let leader = &cluster.nodes[&1];
        let voter_sets = cluster.voter_sets();
        let now = cluster.now();
        leader.record_wall_clock(1, one_hour_ahead, now);
        leader.record_wall_clock(2, one_hour_ahead, now);
        assert_eq!(leader.next_timestamp(&voter_sets, cluster.last_applied_time, now), None);

        leader.record_clocks(3, one_hour_ahead, third_node.certain_cluster_time(), now);
        assert_eq!(
            leader.next_timestamp(&voter_sets, cluster.last_applied_time, now),
            Some(previous_timestamp)
        );
    }

    /// Creates a single node, to which the test reports the other nodes' clocks.
    fn single_node() -> (Arc<TestClock>, TimestampSource) {
        let test_clock = Arc::new(TestClock(AtomicU64::new(5_000)));
        (Arc::clone(&test_clock), TimestampSource::new(test_clock))
    }

    fn voters(ids: &[NodeId]) -> Vec<BTreeSet<NodeId>> {
        vec![ids.iter().copied().collect()]
    }

    #[test]
    fn median_of_wall_clocks_is_not_distorted_by_one_faulty_clock() {
        let (_, stamps) = single_node();
        let now = Instant::now();
        stamps.record_wall_clock(1, UnixMs(1_000_000), now);
        stamps.record_wall_clock(2, UnixMs(1_000_010), now);
        stamps.record_wall_clock(3, UnixMs(9_999_999_999), now);
        assert_eq!(stamps.median_wall_time(&voters(&[1, 2, 3])), Some(UnixMs(1_000_010)));
        stamps.record_wall_clock(3, UnixMs(0), now);
        assert_eq!(stamps.median_wall_time(&voters(&[1, 2, 3])), Some(UnixMs(1_000_000)));
    }

    #[test]
    fn earlier_wall_clock_is_used_when_only_two_voters_report_their_time() {
        let (_, stamps) = single_node();
        let now = Instant::now();
        stamps.record_wall_clock(1, UnixMs(1_000_000), now);
        stamps.record_wall_clock(2, UnixMs(9_999_999_999), now);
        assert_eq!(stamps.median_wall_time(&voters(&[1, 2, 3])), Some(UnixMs(1_000_000)));
    }

    #[test]
    fn only_a_majority_of_slow_clocks_lowers_the_upper_bound_of_the_wall_time() {
        let (_, stamps) = single_node();
        let now = Instant::now();
        let voters = BTreeSet::from([1, 2, 3]);
        stamps.record_wall_clock(1, UnixMs(1_000), now);
        assert_eq!(stamps.wall_time_upper_bound(&voters), None);
        stamps.record_wall_clock(2, T0, now);
        assert_eq!(stamps.wall_time_upper_bound(&voters), Some(T0));
        stamps.record_wall_clock(3, UnixMs(2_000), now);
        assert_eq!(stamps.wall_time_upper_bound(&voters), Some(UnixMs(2_000)));
    }

    #[test]
    fn new_leader_without_a_clock_waits_for_the_reports_of_a_majority() {
        let (elapsed, stamps) = single_node();
        let now = Instant::now();
        let three_voters = voters(&[1, 2, 3]);
        let applied_time = UnixMs(5_000);

        stamps.set_leader_since(Some(now));
        stamps.record_wall_clock(1, UnixMs(6_000), now);
        assert_eq!(stamps.next_timestamp(&three_voters, applied_time, now), None);

        let later = now + CLOCK_REPORTS_TIMEOUT;
        assert_eq!(
            stamps.next_timestamp(&three_voters, UnixMs(0), later),
            None,
            "no time is known at all"
        );
        assert_eq!(
            stamps.next_timestamp(&three_voters, applied_time, later),
            None,
            "the time of the last entry may be long past"
        );

        stamps.record_wall_clock(2, UnixMs(6_000), later);
        assert_eq!(stamps.next_timestamp(&three_voters, applied_time, later), Some(UnixMs(6_000)));

        // The node no longer leads, and its reports are old.
        stamps.set_leader_since(None);
        elapsed.0.fetch_add(10_000, Ordering::AcqRel);
        assert_eq!(stamps.next_timestamp(&three_voters, applied_time, later), None);
    }

    #[test]
    fn median_time_in_joint_consensus_needs_both_majorities() {
        let (_, stamps) = single_node();
        let now = Instant::now();
        let joint_voter_sets =
            vec![[1, 2, 3].into_iter().collect(), [3, 4, 5].into_iter().collect()];
        for node in [1, 2, 3] {
            stamps.record_wall_clock(node, UnixMs(7), now);
        }
        assert_eq!(stamps.median_wall_time(&joint_voter_sets), None);

        stamps.record_wall_clock(4, UnixMs(7), now);
        assert_eq!(stamps.median_wall_time(&joint_voter_sets), Some(UnixMs(7)));
    }

    #[test]
    fn lease_clock_loses_no_time_to_rounding() {
        let (_, stamps) = single_node();
        let start = Instant::now();
        assert_eq!(stamps.lease_advance(start), DurationMs(0));
        let lease_advances =
            (1..=10u32).map(|i| stamps.lease_advance(start + Duration::from_micros(1_500) * i));
        assert_eq!(lease_advances.map(|step| step.0).sum::<u64>(), 15);

        stamps.set_leader_since(None);
        assert_eq!(stamps.lease_advance(start + Duration::from_secs(9)), DurationMs(0));
    }
}
