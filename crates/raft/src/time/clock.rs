//! Time: the clocks that a node reads, the clocks that the voters report, and the stamps made from
//! them.
//!
//! Every member reports its wall clock to the leader once a second. The voters' time is the median
//! of all reports from the last three seconds, each carried forward to now. It exists only if these
//! voters are a majority. So one broken clock can neither expire all tokens nor stop time. With an
//! even number of reports, the earlier of the middle two counts.
//!
//! Stamps come from the [cluster's clock](ClusterClock), which follows the voters' time without its
//! jumps. The leader sends it in its replies, and members send it in their reports. So a new leader
//! continues where the last one stopped, even if it has just been started. If no member knows the
//! cluster's clock, no node has run lately, and the leader accepts the voters' time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::{DurationMs, UnixMs, millis};
use jeton_core::planted::Fault;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::cluster_clock::{ClusterClock, signed_ms};
use crate::types::NodeId;
use crate::types::leadership::is_majority;

/// How long a clock report stays valid.
const FRESH: Duration = Duration::from_secs(3);

/// How long a new leader waits for the voters' clock reports, which they send as soon as they learn
/// of the leader.
const REPORTS_WAIT: Duration = Duration::from_secs(1);

/// The longest time between an entry's preceding stamp and its application on a healthy member.
const APPLIED_WITHIN: DurationMs = DurationMs::from_secs(30);

/// The clocks of the machine that the node runs on.
pub trait Clock: Send + Sync {
    /// The wall clock, as the machine's owner has set it. Never used to order anything.
    fn wall(&self) -> UnixMs;

    /// Time since some moment before this process began. It can't be set, and it includes the time
    /// while the machine is suspended.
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
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        UnixMs(since.map_or(0, millis))
    }

    fn uptime(&self) -> Duration {
        use rustix::time::{ClockId, clock_gettime};
        #[cfg(any(target_os = "linux", target_os = "android"))]
        const COUNTS_SLEEP: ClockId = ClockId::Boottime;
        // On macOS the monotonic clock includes the time asleep.
        #[cfg(not(any(target_os = "linux", target_os = "android")))]
        const UPTIME_CLOCK: ClockId = ClockId::Monotonic;
        // The clock begins at 0 and never runs back.
        clock_gettime(COUNTS_SLEEP).try_into().unwrap_or_default()
    }
}

/// Collects the voters' clock reports, and derives the cluster's timestamps from them.
pub(crate) struct Stamps {
    clock: Arc<dyn Clock>,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    reports: BTreeMap<NodeId, Report>,
    /// The latest voters' time: computed by this node as leader, received from the leader as
    /// follower.
    median: Option<Reading>,
    /// The cluster's clock. `None` until this node has received it or issued a stamp.
    cluster: Option<ClusterClock>,
    /// The last stamp issued. Monotonic while this node leads, unless the clock is set back.
    last_stamp: UnixMs,
    /// Whether the clock is being set back, so that applied stamps are ahead of it.
    setting_back: bool,
    /// When this node became leader, or `None` if it is not the leader.
    begun: Option<Instant>,
    /// When this node made its previous entry in this leadership.
    last_entry: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Report {
    wall: Reading,
    /// The cluster's clock, if the member knows it.
    cluster: Option<UnixMs>,
    at: Instant,
}

#[derive(Clone, Copy)]
struct Reading {
    time: UnixMs,
    uptime: Duration,
}

impl Reading {
    fn carried_to(self, uptime: Duration) -> UnixMs {
        self.time.plus(DurationMs(millis(uptime.saturating_sub(self.uptime))))
    }
}

impl Inner {
    fn fresh(&self, node: NodeId, uptime: Duration) -> Option<&Report> {
        let fresh = |report: &&Report| uptime.saturating_sub(report.wall.uptime) <= FRESH;
        self.reports.get(&node).filter(fresh)
    }

    /// Median of the voters' clocks; `None` without fresh reports of a majority of each config.
    fn median_of_fresh(
        &mut self,
        configs: &[BTreeSet<NodeId>],
        uptime: Duration,
    ) -> Option<UnixMs> {
        let is_fresh = |node: &NodeId| self.fresh(*node, uptime).is_some();
        if configs.is_empty() || !configs.iter().all(|config| is_majority(config, is_fresh)) {
            return None;
        }
        let voters: BTreeSet<NodeId> = configs.iter().flatten().copied().collect();
        let reports = voters.iter().filter_map(|node| self.fresh(*node, uptime));
        let median = middle(reports.map(|report| report.wall.carried_to(uptime)))?;
        self.median = Some(Reading { time: median, uptime });
        Some(median)
    }

    /// Initializes a new leader's cluster clock from the members' recent reports. Falls back to the
    /// voters' time if no member knows the clock, or the remaining voters don't respond.
    fn begin(
        &self,
        configs: &[BTreeSet<NodeId>],
        seen: UnixMs,
        uptime: Duration,
        waited: bool,
    ) -> Option<ClusterClock> {
        let walls = self.median?.time;
        let fresh = self.reports.keys().filter_map(|node| self.fresh(*node, uptime));
        let received = middle(fresh.filter_map(|report| {
            Some(Reading { time: report.cluster?, uptime: report.wall.uptime }.carried_to(uptime))
        }));
        if let Some(received) = received {
            return Some(ClusterClock::received(received, walls, uptime));
        }
        let all = configs.iter().flatten().all(|node| self.fresh(*node, uptime).is_some());
        (all || waited).then(|| ClusterClock::believing(walls, seen, uptime))
    }
}

/// Returns the median, or the lower median for an even number of times.
fn middle(times: impl Iterator<Item = UnixMs>) -> Option<UnixMs> {
    let mut times: Vec<UnixMs> = times.collect();
    times.sort_unstable();
    times.get(times.len().checked_sub(1)? / 2).copied()
}

impl Stamps {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, inner: Mutex::default() }
    }

    /// Records the wall clock of a member or of this node.
    pub(crate) fn report(&self, node: NodeId, wall: UnixMs, now: Instant) {
        self.report_all(node, wall, None, now);
    }

    /// Records a member's wall clock, and the cluster's clock if the member knows it.
    pub(crate) fn report_all(
        &self,
        node: NodeId,
        wall: UnixMs,
        cluster: Option<UnixMs>,
        now: Instant,
    ) {
        let wall = Reading { time: wall, uptime: self.clock.uptime() };
        self.inner.lock().reports.insert(node, Report { wall, cluster, at: now });
    }

    /// Updates a follower's voters' time and cluster clock from the leader's response. `cluster` is
    /// `None` if the leader runs an older release, or may still correct its clock.
    pub(crate) fn learn(&self, median: UnixMs, cluster: Option<UnixMs>) {
        let uptime = self.clock.uptime();
        let mut inner = self.inner.lock();
        // The response may arrive after this node has become leader itself.
        if inner.begun.is_none() {
            inner.median = Some(Reading { time: median, uptime });
            inner.cluster = cluster.map(|time| ClusterClock::received(time, median, uptime));
        }
    }

    /// Records that this node gained or lost leadership. Fresh reports stay valid: a voter may have
    /// reported before the leader learned of its own election.
    pub(crate) fn change_of_leader(&self, begun: Option<Instant>) {
        let mut inner = self.inner.lock();
        inner.begun = begun;
        inner.last_entry = None;
    }

    /// Median of the voters' clocks; `None` without fresh reports of a majority of each config.
    pub(crate) fn median(&self, configs: &[BTreeSet<NodeId>]) -> Option<UnixMs> {
        self.inner.lock().median_of_fresh(configs, self.clock.uptime())
    }

    /// Returns the leader's timestamp for a new entry or read index. `applied` is the latest
    /// applied stamp.
    ///
    /// A new leader returns `None` until it has a majority's clocks and knows the cluster's clock,
    /// or has waited long enough to continue from the last stamp. `None` also while no majority has
    /// ever reported since the cluster was formed.
    pub(crate) fn stamp(
        &self,
        configs: &[BTreeSet<NodeId>],
        seen: UnixMs,
        now: Instant,
    ) -> Option<UnixMs> {
        let uptime = self.clock.uptime();
        let mut inner = self.inner.lock();
        let waited = |begun| now.saturating_duration_since(begun) >= REPORTS_WAIT;
        let waited = inner.begun.is_some_and(waited);
        let walls = inner.median_of_fresh(configs, uptime);
        if let Some(walls) = walls {
            let cluster = inner.cluster.or_else(|| inner.begin(configs, seen, uptime, waited));
            inner.cluster = cluster.map(|cluster| cluster.looking(walls, uptime));
        }
        if !waited && (walls.is_none() || inner.cluster.is_none()) {
            return None;
        }
        let seen = if inner.setting_back { UnixMs(0) } else { seen };
        inner.cluster = inner.cluster.map(|cluster| cluster.reaching(seen, uptime));
        let time = inner.cluster.map_or(UnixMs(0), |cluster| cluster.now(uptime));
        let stamp = time.max(inner.last_stamp).max(seen);
        inner.last_stamp = stamp;
        (stamp > UnixMs(0)).then_some(stamp)
    }

    /// Sets the leader's clock back, and ignores applied stamps until the state machine's clock
    /// follows. Returns `false` if this is already in progress.
    pub(crate) fn set_back(&self, to: UnixMs) -> bool {
        let uptime = self.clock.uptime();
        let mut inner = self.inner.lock();
        if inner.setting_back {
            return false;
        }
        let walls = inner.median.map_or(to, |median| median.carried_to(uptime));
        inner.cluster = Some(ClusterClock::received(to, walls, uptime));
        inner.last_stamp = UnixMs(0);
        inner.setting_back = true;
        true
    }

    /// Follows an applied entry that set the state machine's clock back. The leader's next response
    /// would do so, too, but this node may become leader first, and would repeat the jump.
    pub(crate) fn follow_set_back(&self, from: UnixMs, to: UnixMs) {
        let uptime = self.clock.uptime();
        let mut inner = self.inner.lock();
        let halfway = to.plus(DurationMs(from.since(to).0 / 2));
        // If this node applies the entry much later, its time is right already.
        let is_jumped = |time: UnixMs| halfway < time && time <= from.plus(APPLIED_WITHIN);
        if inner.cluster.is_some_and(|cluster| is_jumped(cluster.now(uptime))) {
            let walls = inner.median.map_or(to, |median| median.carried_to(uptime));
            inner.cluster = Some(ClusterClock::received(to, walls, uptime));
        }
        if is_jumped(inner.last_stamp) {
            inner.last_stamp = UnixMs(0);
        }
    }

    /// Ends [`Self::set_back`], once the state machine's clock has followed or never will.
    pub(crate) fn go_on(&self) {
        self.inner.lock().setting_back = false;
    }

    /// Milliseconds of monotonic time since this leader's previous entry; 0 for its first. A
    /// remaining fraction of a millisecond counts for the next entry.
    pub(crate) fn lease_advance(&self, now: Instant) -> DurationMs {
        let mut inner = self.inner.lock();
        let Some(last) = inner.last_entry else {
            inner.last_entry = Some(now);
            return DurationMs(0);
        };
        let passed = if Fault::WallTimeLease.is_planted() {
            self.clock.wall().since(inner.last_stamp).0
        } else {
            millis(now.saturating_duration_since(last))
        };
        inner.last_entry = Some(last + Duration::from_millis(passed));
        DurationMs(passed)
    }

    /// Time since this leader last counted lease time; `None` before its first entry.
    pub(crate) fn lease_uncounted(&self, now: Instant) -> Option<Duration> {
        self.inner.lock().last_entry.map(|last| now.saturating_duration_since(last))
    }

    /// The best estimate of the cluster's clock now, on any node.
    pub(crate) fn estimate(&self) -> Option<UnixMs> {
        let uptime = self.clock.uptime();
        let inner = self.inner.lock();
        let cluster = inner.cluster.map(|cluster| cluster.now(uptime));
        cluster.or_else(|| inner.median.map(|median| median.carried_to(uptime)))
    }

    /// The cluster's clock to send to other nodes; `None` if this node isn't certain of it.
    pub(crate) fn to_send(&self) -> Option<UnixMs> {
        let uptime = self.clock.uptime();
        let cluster = self.inner.lock().cluster.filter(ClusterClock::is_certain);
        cluster.map(|cluster| cluster.now(uptime))
    }

    /// Returns the offset of the cluster's clock from the voters' time, in milliseconds.
    pub(crate) fn cluster_ahead_ms(&self) -> Option<i64> {
        self.cluster_and_walls().map(|(cluster, walls)| signed_ms(cluster, walls))
    }

    /// The cluster's clock and the voters' time, now.
    pub(crate) fn cluster_and_walls(&self) -> Option<(UnixMs, UnixMs)> {
        let uptime = self.clock.uptime();
        let inner = self.inner.lock();
        Some((inner.cluster?.now(uptime), inner.median?.carried_to(uptime)))
    }

    /// Returns the offset of this node's clock from the voters' time, in milliseconds.
    pub(crate) fn own_skew(&self) -> Option<i64> {
        let wall = self.clock.wall();
        let uptime = self.clock.uptime();
        let median = self.inner.lock().median?.carried_to(uptime);
        Some(signed_ms(wall, median))
    }

    /// Returns the offset of a member's reported clock from the voters' time, in milliseconds.
    pub(crate) fn skew(&self, node: NodeId) -> Option<i64> {
        let uptime = self.clock.uptime();
        let inner = self.inner.lock();
        let median = inner.median?.carried_to(uptime);
        let wall = inner.reports.get(&node)?.wall.carried_to(uptime);
        Some(signed_ms(wall, median))
    }

    /// When `node` last reported.
    pub(crate) fn reported_at(&self, node: NodeId) -> Option<Instant> {
        self.inner.lock().reports.get(&node).map(|report| report.at)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    const T0: UnixMs = UnixMs(1_700_000_000_000);
    const DAYS_40: DurationMs = DurationMs::from_secs(40 * 86_400);

    /// Milliseconds since the test began, one clock for all nodes of a test.
    struct TestClock(AtomicU64);

    impl Clock for TestClock {
        fn wall(&self) -> UnixMs {
            unreachable!("members report what a test wants them to")
        }

        fn uptime(&self) -> Duration {
            Duration::from_millis(self.0.load(Ordering::Acquire))
        }
    }

    /// Simulated nodes whose host clocks a test can skew.
    struct Group {
        passed: Arc<TestClock>,
        began: Instant,
        nodes: BTreeMap<NodeId, Stamps>,
        /// Each host's clock offset from the true time.
        off_ms: BTreeMap<NodeId, i64>,
        leader: NodeId,
        /// The latest stamp, applied on all nodes.
        seen: UnixMs,
    }

    impl Group {
        fn new(nodes: u64) -> Self {
            let passed = Arc::new(TestClock(AtomicU64::new(5_000)));
            let mut group = Self {
                nodes: BTreeMap::new(),
                off_ms: (1..=nodes).map(|node| (node, 0)).collect(),
                passed,
                began: Instant::now(),
                leader: 1,
                seen: UnixMs(0),
            };
            for node in 1..=nodes {
                group.start(node);
            }
            group.lead(1);
            group
        }

        fn start(&mut self, node: NodeId) {
            self.nodes.insert(node, Stamps::new(Arc::clone(&self.passed) as _));
        }

        fn lead(&mut self, leader: NodeId) {
            for (node, stamps) in &self.nodes {
                stamps.change_of_leader((*node == leader).then(|| self.now()));
            }
            self.leader = leader;
            // Members report as soon as they learn of the leader.
            self.report();
        }

        fn now(&self) -> Instant {
            self.began + self.passed.uptime()
        }

        fn right(&self) -> UnixMs {
            T0.plus(DurationMs(millis(self.passed.uptime())))
        }

        fn configs(&self) -> Vec<BTreeSet<NodeId>> {
            vec![self.off_ms.keys().copied().collect()]
        }

        /// Exchanges one report and response between each running node and the leader.
        fn report(&self) {
            let leader = &self.nodes[&self.leader];
            let configs = self.configs();
            for (node, stamps) in &self.nodes {
                let wall = UnixMs(self.right().0.saturating_add_signed(self.off_ms[node]));
                leader.report_all(*node, wall, stamps.to_send(), self.now());
            }
            leader.stamp(&configs, self.seen, self.now());
            let median = leader.median(&configs).expect("a majority runs");
            for stamps in self.nodes.values() {
                stamps.learn(median, leader.to_send());
            }
        }

        /// The stamp of an entry that is made now.
        fn stamp(&mut self) -> UnixMs {
            let leader = &self.nodes[&self.leader];
            let stamp = leader.stamp(&self.configs(), self.seen, self.now());
            self.seen = stamp.expect("the leader knows the time");
            self.seen
        }

        fn pass(&self, seconds: u64) {
            for _ in 0..seconds {
                self.passed.0.fetch_add(1_000, Ordering::AcqRel);
                self.report();
            }
        }

        fn put_off(&mut self, nodes: &[NodeId], off_ms: i64) {
            for node in nodes {
                self.off_ms.insert(*node, off_ms);
            }
        }

        /// Asserts that three real seconds advance the cluster's clock by 3 s ± 100 ms.
        fn three_seconds_last(&mut self, when: &str) {
            let made = self.stamp();
            self.pass(3);
            let lived = self.stamp().since(made).0;
            assert!((2_900..=3_100).contains(&lived), "{when}: 3 s were {lived} ms");
        }
    }

    #[test]
    fn three_seconds_last_three_seconds_whatever_becomes_of_the_hosts_clocks() {
        let days = i64::try_from(DAYS_40.0).unwrap();
        for off_ms in [days, -days, 3_600_000, -3_600_000] {
            for nodes in [&[1][..], &[3], &[1, 2], &[1, 2, 3]] {
                let mut group = Group::new(3);
                let began = group.stamp();
                group.three_seconds_last("before");
                group.put_off(nodes, off_ms);
                group.three_seconds_last("during");
                group.lead(2);
                group.three_seconds_last("under a new leader");
                // A node that was just started leads next.
                group.start(3);
                group.lead(3);
                group.three_seconds_last("under a leader that was started meanwhile");
                group.put_off(&[1, 2, 3], 0);
                group.three_seconds_last("after");
                let went = group.stamp().since(began).0;
                let passed = 15_000;
                assert!(went.abs_diff(passed) < 500, "{off_ms} ms off: it went {went} ms");
            }
        }
    }

    #[test]
    fn after_a_full_stop_the_voters_are_believed() {
        let mut group = Group::new(3);
        group.stamp();
        group.passed.0.fetch_add(DAYS_40.0, Ordering::AcqRel);
        (1..=3).for_each(|node| group.start(node));
        group.lead(2);
        assert_eq!(group.stamp(), group.right());
    }

    #[test]
    fn a_leader_that_takes_over_right_after_the_clock_was_set_back_does_not_repeat_the_jump() {
        // Node 1 has led and stamped during the jump, and node 3 has only received its time.
        for next in [1, 3] {
            let mut group = Group::new(3);
            group.put_off(&[1, 2, 3], i64::try_from(DAYS_40.0).unwrap());
            (1..=3).for_each(|node| group.start(node));
            group.lead(1);
            group.lead(2);
            let from = group.stamp();
            let to = group.right();
            assert!(group.nodes[&2].set_back(to));
            group.seen = to;
            group.nodes.values().for_each(|stamps| stamps.follow_set_back(from, to));
            group.nodes[&2].go_on();
            group.lead(next);
            assert_eq!(group.stamp(), to, "under node {next}");
        }
    }

    #[test]
    fn a_leader_that_knows_no_time_asks_all_voters_before_it_believes_their_clocks() {
        let mut group = Group::new(3);
        let before = group.stamp();
        group.put_off(&[1, 2, 3], 3_600_000);
        // Two nodes were restarted. The third, which knows the time, has not reported yet.
        let third = group.nodes.remove(&3).unwrap();
        (1..=2).for_each(|node| group.start(node));
        group.lead(1);
        let ahead = group.right().plus(DurationMs(3_600_000));
        let leader = &group.nodes[&1];
        let configs = group.configs();
        let now = group.now();
        leader.report(1, ahead, now);
        leader.report(2, ahead, now);
        assert_eq!(leader.stamp(&configs, group.seen, now), None);
        leader.report_all(3, ahead, third.to_send(), now);
        assert_eq!(leader.stamp(&configs, group.seen, now), Some(before));
    }

    /// Creates a single node, to which the test reports the other nodes' clocks.
    fn alone() -> (Arc<TestClock>, Stamps) {
        let passed = Arc::new(TestClock(AtomicU64::new(5_000)));
        (Arc::clone(&passed), Stamps::new(passed))
    }

    fn voters(ids: &[NodeId]) -> Vec<BTreeSet<NodeId>> {
        vec![ids.iter().copied().collect()]
    }

    #[test]
    fn one_broken_clock_moves_nothing() {
        let (_, stamps) = alone();
        let now = Instant::now();
        stamps.report(1, UnixMs(1_000_000), now);
        stamps.report(2, UnixMs(1_000_010), now);
        stamps.report(3, UnixMs(9_999_999_999), now);
        assert_eq!(stamps.median(&voters(&[1, 2, 3])), Some(UnixMs(1_000_010)));
        stamps.report(3, UnixMs(0), now);
        assert_eq!(stamps.median(&voters(&[1, 2, 3])), Some(UnixMs(1_000_000)));
    }

    #[test]
    fn a_jump_ahead_is_outvoted_even_by_two_of_three() {
        let (_, stamps) = alone();
        let now = Instant::now();
        stamps.report(1, UnixMs(1_000_000), now);
        stamps.report(2, UnixMs(9_999_999_999), now);
        assert_eq!(stamps.median(&voters(&[1, 2, 3])), Some(UnixMs(1_000_000)));
    }

    #[test]
    fn a_new_leader_waits_for_clocks_but_not_for_ever() {
        let (passed, stamps) = alone();
        let now = Instant::now();
        let three = voters(&[1, 2, 3]);
        let seen = UnixMs(5_000);
        stamps.change_of_leader(Some(now));
        stamps.report(1, UnixMs(6_000), now);
        assert_eq!(stamps.stamp(&three, seen, now), None);
        let later = now + REPORTS_WAIT;
        assert_eq!(stamps.stamp(&three, UnixMs(0), later), None, "no time is known at all");
        assert_eq!(stamps.stamp(&three, seen, later), Some(seen), "time stands still");
        stamps.report(2, UnixMs(6_000), later);
        assert_eq!(stamps.stamp(&three, seen, later), Some(UnixMs(6_000)));
        // The node no longer leads, and its reports are old.
        stamps.change_of_leader(None);
        passed.0.fetch_add(10_000, Ordering::AcqRel);
        assert_eq!(stamps.stamp(&three, seen, later), None);
    }

    #[test]
    fn both_configs_of_a_joint_membership_need_a_majority() {
        let (_, stamps) = alone();
        let now = Instant::now();
        let joint = vec![[1, 2, 3].into_iter().collect(), [3, 4, 5].into_iter().collect()];
        for node in [1, 2, 3] {
            stamps.report(node, UnixMs(7), now);
        }
        assert_eq!(stamps.median(&joint), None);
        stamps.report(4, UnixMs(7), now);
        assert_eq!(stamps.median(&joint), Some(UnixMs(7)));
    }

    #[test]
    fn lease_time_starts_at_zero_and_loses_no_fraction() {
        let (_, stamps) = alone();
        let start = Instant::now();
        assert_eq!(stamps.lease_advance(start), DurationMs(0));
        let steps =
            (1..=10u32).map(|i| stamps.lease_advance(start + Duration::from_micros(1_500) * i));
        assert_eq!(steps.map(|step| step.0).sum::<u64>(), 15);
        stamps.change_of_leader(None);
        assert_eq!(stamps.lease_advance(start + Duration::from_secs(9)), DurationMs(0));
    }
}
