//! Tests of clock skew and clock jumps.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use jeton_core::command::{Resume, Suspend, Suspendable};
use jeton_core::ids::UnixMs;
use jeton_core::level::Level;
use jeton_core::reply::Refusal;
use jeton_raft::{
    Clock, Consistency, HealthProblem, MembershipError, Node, NodeDependencies, NodeHealth,
    ProposeError, ReplyWaiter, SystemClock,
};

use crate::harness::{
    Cluster, Family, command, create_tenant, create_tenant_and_family, new_family, poll_delay,
    propose_ok, propose_with_retry, read, start_single_node, test_deadline,
};

/// A wall clock that runs an hour ahead of the real time.
struct HourAheadClock;

impl Clock for HourAheadClock {
    fn wall(&self) -> UnixMs {
        UnixMs(SystemClock.wall().0 + 3_600_000)
    }
}

fn skew_first_node(index: usize, dependencies: &mut NodeDependencies) {
    if index == 0 {
        dependencies.clock = Arc::new(HourAheadClock);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_skewed_clock_neither_leads_nor_affects_timestamps() {
    let cluster = Cluster::start_with_dependencies(3, skew_first_node).await;

    // Wait until the node has detected its skew, and another node leads.
    let deadline = test_deadline();
    loop {
        let status = cluster.nodes[0].status();
        let is_skewed =
            matches!(status.health, NodeHealth::ClockSkewed { skew_ms } if skew_ms > 3_500_000);
        if is_skewed && status.leader.is_some_and(|leader| leader != status.node) {
            break;
        }
        poll_delay(deadline).await;
    }

    create_tenant_and_family(&cluster.nodes[0]).await;
    for node in &cluster.nodes {
        let family = new_family(node).await;
        let (rotate, _) = family.rotate();
        let reply = propose_ok(node, rotate).await;
        let clock_ahead_ms = reply.at.0.saturating_sub(SystemClock.wall().0);
        assert!(clock_ahead_ms < 60_000, "an entry is stamped {clock_ahead_ms} ms ahead of time");
    }

    assert_eq!(cluster.nodes[1].status().health, NodeHealth::Serving);
    cluster.stop().await;
}

const FORTY_DAYS_MS: i64 = 40 * 86_400_000;

/// A wall clock shared by all hosts, with an adjustable offset in milliseconds.
#[derive(Default)]
struct OffsetClock(AtomicI64);

impl OffsetClock {
    fn set_offset(&self, ms: i64) {
        self.0.store(ms, Ordering::Release);
    }
}

impl Clock for OffsetClock {
    fn wall(&self) -> UnixMs {
        UnixMs(SystemClock.wall().0.saturating_add_signed(self.0.load(Ordering::Acquire)))
    }
}

/// Proposes an entry, and returns the difference between its timestamp and the real time.
async fn timestamp_error_ms(node: &Node) -> u64 {
    let reply = propose_with_retry(node, create_tenant(0)).await;
    reply.at.0.abs_diff(SystemClock.wall().0)
}

#[tokio::test(flavor = "multi_thread")]
async fn running_cluster_ignores_jump_of_all_wall_clocks() {
    let clock = Arc::new(OffsetClock::default());
    let cluster = Cluster::start_with_dependencies(3, |_, dependencies| {
        dependencies.clock = Arc::clone(&clock) as _
    })
    .await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;

    for offset_ms in [FORTY_DAYS_MS, -FORTY_DAYS_MS, 0] {
        clock.set_offset(offset_ms);
        let deadline = test_deadline();
        for node in &cluster.nodes {
            // Wait until the node detects that the hosts' clocks have jumped.
            let matches_offset = |ahead: i64| (ahead + offset_ms).unsigned_abs() < 60_000;
            while !node.status().cluster_clock_ahead_ms.is_some_and(matches_offset) {
                poll_delay(deadline).await;
            }

            let error_ms = timestamp_error_ms(node).await;
            assert!(error_ms < 60_000, "{offset_ms} ms off: an entry is {error_ms} ms off");
            read(node, &family, Consistency::Linearizable).await.unwrap();
        }
    }
    cluster.stop().await;
}

/// Creates a cluster with one login, and restarts it with all clocks forty days ahead.
async fn restart_forty_days_ahead() -> (Cluster, Arc<OffsetClock>, Family) {
    restart_with_offset(FORTY_DAYS_MS).await
}

/// Creates a cluster with one login, and restarts it with all clocks `offset_ms` ahead. To the
/// nodes, the jump looks like a downtime of that length.
async fn restart_with_offset(offset_ms: i64) -> (Cluster, Arc<OffsetClock>, Family) {
    let clock = Arc::new(OffsetClock::default());
    let install_clock = |_: usize, install_clock: &mut NodeDependencies| {
        install_clock.clock = Arc::clone(&clock) as _
    };
    let mut cluster = Cluster::start_with_dependencies(3, install_clock).await;
    let old_family = create_tenant_and_family(&cluster.nodes[0]).await;
    let deadline = test_deadline();
    while cluster.nodes.iter().any(|node| node.status().level < Level::OF_CLOCK) {
        poll_delay(deadline).await;
    }

    for node in &cluster.nodes {
        node.shutdown().await;
    }
    clock.set_offset(offset_ms);
    for index in 0..3 {
        cluster.restart_with_dependencies(index, install_clock).await;
    }

    // Wait until every node reports the clock jump, which it detects when it applies the first
    // entry after the restart.
    let deadline = test_deadline();
    while cluster.nodes.iter().any(|node| node.status().clock_jump.0 < offset_ms.unsigned_abs() / 2)
    {
        poll_delay(deadline).await;
    }
    (cluster, clock, old_family)
}

fn reports_clock_jump(node: &Node) -> bool {
    node.status().problems.iter().any(|problem| matches!(problem, HealthProblem::ClockJumped(_)))
}

#[tokio::test(flavor = "multi_thread")]
async fn two_hours_of_downtime_raise_no_clock_warning() {
    let (cluster, _clock, old_family) = restart_with_offset(2 * 3_600_000).await;
    let node = &cluster.nodes[0];
    read(node, &old_family, Consistency::Linearizable).await.unwrap();
    assert!(timestamp_error_ms(node).await > 7_000_000, "the jump must count as downtime");
    assert!(node.status().clock_jump.0 > 7_000_000, "the status must report the jump");
    assert!(!reports_clock_jump(node));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_can_undo_clock_jump_while_wall_clocks_are_wrong() {
    let (cluster, _clock, old_family) = restart_forty_days_ahead().await;

    let deadline = test_deadline();
    while let Err(error) = cluster.nodes[cluster.leader().await].set_clock_back(deadline).await {
        // The node may just have lost its leadership.
        assert!(matches!(error, MembershipError::NotLeader { .. }), "{error}");
        poll_delay(deadline).await;
    }

    let leader = &cluster.nodes[cluster.leader().await];
    assert!(timestamp_error_ms(leader).await < 60_000);
    read(leader, &old_family, Consistency::Linearizable).await.unwrap();

    let set_clock_error = leader.set_clock_back(deadline).await.unwrap_err();
    assert!(set_clock_error.to_string().contains("nothing to undo"), "{set_clock_error}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn setting_cluster_clock_back_is_refused_if_the_clock_has_not_jumped() {
    let (_slot, node) = start_single_node().await;
    let set_clock_error = node.set_clock_back(test_deadline()).await.unwrap_err();
    assert!(set_clock_error.to_string().contains("correct them first"), "{set_clock_error}");
    assert!(timestamp_error_ms(&node).await < 60_000);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_expired_by_clock_jump_are_active_again_after_correction() {
    let (cluster, clock, old_family) = restart_forty_days_ahead().await;
    let node = &cluster.nodes[0];
    assert!(timestamp_error_ms(node).await > 1_000_000, "the jump must count as downtime");
    let read_result = read(node, &old_family, Consistency::Linearizable).await;
    assert!(
        matches!(read_result, Err(Refusal::NotFound | Refusal::Expired { .. })),
        "{read_result:?}"
    );
    assert!(node.status().clock_jump.0 > 1_000_000, "the status must report the jump");
    assert!(reports_clock_jump(node));

    let recent_family = new_family(node).await;
    // Fix the wall clocks, and wait until the cluster's clock follows them.
    clock.set_offset(0);
    let deadline = test_deadline();
    while timestamp_error_ms(node).await > 60_000 {
        poll_delay(deadline).await;
    }

    for family in [old_family, recent_family] {
        let view = read(node, &family, Consistency::Linearizable).await.unwrap();
        assert_eq!(view.dead, None);
    }
    cluster.stop().await;
}

/// A clock whose uptime includes a simulated suspension, given in seconds.
#[derive(Default)]
struct SuspendedClock(AtomicU64);

impl Clock for SuspendedClock {
    fn wall(&self) -> UnixMs {
        SystemClock.wall()
    }

    fn uptime(&self) -> Duration {
        SystemClock.uptime() + Duration::from_secs(self.0.load(Ordering::Acquire))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn request_to_lift_a_suspension_is_declined_after_its_timeout() {
    let clocks: [Arc<SuspendedClock>; 3] = Default::default();
    let cluster = Cluster::start_with_dependencies(3, |index, dependencies| {
        dependencies.clock = Arc::clone(&clocks[index]) as _
    })
    .await;

    let leader = cluster.leader().await;
    let family = create_tenant_and_family(&cluster.nodes[leader]).await;
    let suspension_target = Suspendable::Family(family.id);
    let suspend = Suspend { what: suspension_target.clone(), reason: None };
    propose_ok(&cluster.nodes[leader], command(suspend.into())).await;

    let resume = command(Resume { what: suspension_target }.into());
    let send = async |index: usize, timeout: Duration| {
        let (sink, reply) = ReplyWaiter::new(0);
        let now = tokio::time::Instant::now();
        cluster.nodes[index].submit(resume.clone(), now, now + timeout, 0, sink);
        reply.await.unwrap()
    };

    // Simulate a stall as long as the request's timeout, first on a follower and then on the
    // leader.
    for index in [(leader + 1) % 3, leader] {
        clocks[index].0.fetch_add(3, Ordering::AcqRel);
        let resume_result = send(index, Duration::from_secs(3)).await;
        assert!(
            matches!(resume_result, Err(ProposeError::NotProposed { .. })),
            "{resume_result:?}"
        );
    }

    // This follower did not stall. Its command must still fail, because the command may have waited
    // in a socket during the leader's stall.
    let follower = (leader + 2) % 3;
    let resume_result = send(follower, Duration::from_millis(200)).await;
    assert!(
        matches!(resume_result, Err(ProposeError::DeadlineExceeded { .. })),
        "{resume_result:?}"
    );
    assert!(propose_with_retry(&cluster.nodes[leader], family.rotate().0).await.outcome.is_err());

    // A timeout that is longer than the stall lets the command through.
    send(follower, Duration::from_secs(30)).await.unwrap();
    propose_ok(&cluster.nodes[leader], family.rotate().0).await;
    cluster.stop().await;
}
