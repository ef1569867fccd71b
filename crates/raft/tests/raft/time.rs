//! Tests of clock skew and clock jumps.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use jeton_core::command::{Resume, Suspend, Suspendable};
use jeton_core::ids::UnixMs;
use jeton_core::level::Level;
use jeton_core::reply::Refusal;
use jeton_raft::{
    Clock, Consistency, Health, MembersError, Node, Problem, ProposeError, ReplyWaiter, Seams,
    SystemClock,
};

use crate::harness::{
    Cluster, Family, command, create_tenant, deadline, done, family, insist, new_family, pause,
    read, single,
};

/// Runs an hour ahead.
struct HourAhead;

impl Clock for HourAhead {
    fn wall(&self) -> UnixMs {
        UnixMs(SystemClock.wall().0 + 3_600_000)
    }
}

fn broken(at: usize, seams: &mut Seams) {
    if at == 0 {
        seams.clock = Arc::new(HourAhead);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_broken_clock_moves_no_time_and_does_not_lead() {
    let cluster = Cluster::start_seamed(3, broken).await;
    let until = deadline();
    loop {
        let status = cluster.nodes[0].status();
        let skewed =
            matches!(status.health, Health::ClockSkewed { skew_ms } if skew_ms > 3_500_000);
        if skewed && status.leader.is_some_and(|leader| leader != status.node) {
            break;
        }
        pause(until).await;
    }
    family(&cluster.nodes[0]).await;
    for node in &cluster.nodes {
        let family = new_family(node).await;
        let (rotate, _) = family.rotate();
        let reply = done(node, rotate).await;
        let ahead = reply.at.0.saturating_sub(SystemClock.wall().0);
        assert!(ahead < 60_000, "an entry is stamped {ahead} ms ahead of time");
    }
    assert_eq!(cluster.nodes[1].status().health, Health::Serving);
    cluster.stop().await;
}

const DAYS_40_MS: i64 = 40 * 86_400_000;

/// A wall clock shared by all hosts, with an adjustable offset in milliseconds.
#[derive(Default)]
struct Off(AtomicI64);

impl Off {
    fn by(&self, ms: i64) {
        self.0.store(ms, Ordering::Release);
    }
}

impl Clock for Off {
    fn wall(&self) -> UnixMs {
        UnixMs(SystemClock.wall().0.saturating_add_signed(self.0.load(Ordering::Acquire)))
    }
}

/// Proposes an entry, and returns how far its stamp is from the real time.
async fn wrong_by_ms(node: &Node) -> u64 {
    let reply = insist(node, create_tenant(0)).await;
    reply.at.0.abs_diff(SystemClock.wall().0)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_jump_of_all_clocks_moves_no_time_while_nodes_run() {
    let clock = Arc::new(Off::default());
    let cluster = Cluster::start_seamed(3, |_, seams| seams.clock = Arc::clone(&clock) as _).await;
    let family = family(&cluster.nodes[0]).await;
    for off_ms in [DAYS_40_MS, -DAYS_40_MS, 0] {
        clock.by(off_ms);
        let until = deadline();
        for node in &cluster.nodes {
            // Wait until the node detects that the hosts' clocks have jumped.
            let seen = |ahead: i64| (ahead + off_ms).unsigned_abs() < 60_000;
            while !node.status().cluster_clock_ahead_ms.is_some_and(seen) {
                pause(until).await;
            }
            let wrong_by = wrong_by_ms(node).await;
            assert!(wrong_by < 60_000, "{off_ms} ms off: an entry is {wrong_by} ms off");
            read(node, &family, Consistency::Linearizable).await.unwrap();
        }
    }
    cluster.stop().await;
}

/// Creates a cluster with one login, and restarts it with all clocks forty days ahead.
async fn started_with_wrong_clocks() -> (Cluster, Arc<Off>, Family) {
    started_later(DAYS_40_MS).await
}

/// Creates a cluster with one login, and restarts it with all clocks `offset_ms` ahead. The nodes
/// can't distinguish that from downtime.
async fn started_later(by_ms: i64) -> (Cluster, Arc<Off>, Family) {
    let clock = Arc::new(Off::default());
    let seams = |_: usize, seams: &mut Seams| seams.clock = Arc::clone(&clock) as _;
    let mut cluster = Cluster::start_seamed(3, seams).await;
    let old = family(&cluster.nodes[0]).await;
    let until = deadline();
    while cluster.nodes.iter().any(|node| node.status().level < Level::OF_CLOCK) {
        pause(until).await;
    }
    for node in &cluster.nodes {
        node.shutdown().await;
    }
    clock.by(by_ms);
    for at in 0..3 {
        cluster.restart_seamed(at, seams).await;
    }
    // The first entry after the restart reveals the jump.
    let until = deadline();
    while cluster.nodes.iter().any(|node| node.status().clock_jump.0 < by_ms.unsigned_abs() / 2) {
        pause(until).await;
    }
    (cluster, clock, old)
}

fn is_warned_of_a_jump(node: &Node) -> bool {
    node.status().problems.iter().any(|problem| matches!(problem, Problem::ClockJumped(_)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stop_of_two_hours_is_no_problem() {
    let (cluster, _clock, old) = started_later(2 * 3_600_000).await;
    let node = &cluster.nodes[0];
    read(node, &old, Consistency::Linearizable).await.unwrap();
    assert!(wrong_by_ms(node).await > 7_000_000, "nobody can know better");
    assert!(node.status().clock_jump.0 > 7_000_000, "the status has it");
    assert!(!is_warned_of_a_jump(node));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operator_takes_back_what_wrong_clocks_did_while_they_are_wrong() {
    let (cluster, _clock, old) = started_with_wrong_clocks().await;
    let until = deadline();
    while let Err(error) = cluster.nodes[cluster.leader().await].set_clock_back(until).await {
        // The node may have lost the lead just now.
        assert!(matches!(error, MembersError::NotLeader { .. }), "{error}");
        pause(until).await;
    }
    let leader = &cluster.nodes[cluster.leader().await];
    assert!(wrong_by_ms(leader).await < 60_000);
    read(leader, &old, Consistency::Linearizable).await.unwrap();
    let refused = leader.set_clock_back(until).await.unwrap_err();
    assert!(refused.to_string().contains("nothing to undo"), "{refused}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_clock_of_a_new_cluster_is_not_set_back_without_a_reason() {
    let (_place, node) = single().await;
    let refused = node.set_clock_back(deadline()).await.unwrap_err();
    assert!(refused.to_string().contains("correct them first"), "{refused}");
    assert!(wrong_by_ms(&node).await < 60_000);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_started_with_wrong_clocks_gives_log_ins_back_when_they_are_right() {
    let (cluster, clock, old) = started_with_wrong_clocks().await;
    let node = &cluster.nodes[0];
    assert!(wrong_by_ms(node).await > 1_000_000, "nobody can know better");
    let refused = read(node, &old, Consistency::Linearizable).await;
    assert!(matches!(refused, Err(Refusal::NotFound | Refusal::Expired { .. })), "{refused:?}");
    assert!(node.status().clock_jump.0 > 1_000_000, "the status reports it");
    assert!(is_warned_of_a_jump(node));
    let new = new_family(node).await;
    clock.by(0);
    let until = deadline();
    while wrong_by_ms(node).await > 60_000 {
        pause(until).await;
    }
    for family in [old, new] {
        let view = read(node, &family, Consistency::Linearizable).await.unwrap();
        assert_eq!(view.dead, None);
    }
    cluster.stop().await;
}

/// A clock whose uptime includes a simulated suspension, given in seconds.
#[derive(Default)]
struct Slept(AtomicU64);

impl Clock for Slept {
    fn wall(&self) -> UnixMs {
        SystemClock.wall()
    }

    fn uptime(&self) -> Duration {
        SystemClock.uptime() + Duration::from_secs(self.0.load(Ordering::Acquire))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_resume_that_may_have_waited_in_a_socket_lifts_no_suspension() {
    let clocks: [Arc<Slept>; 3] = Default::default();
    let cluster =
        Cluster::start_seamed(3, |at, seams| seams.clock = Arc::clone(&clocks[at]) as _).await;
    let leader = cluster.leader().await;
    let family = family(&cluster.nodes[leader]).await;
    let what = Suspendable::Family(family.id);
    let suspend = Suspend { what: what.clone(), reason: None };
    done(&cluster.nodes[leader], command(suspend.into())).await;
    let resume = command(Resume { what }.into());
    let send = async |at: usize, timeout: Duration| {
        let (sink, reply) = ReplyWaiter::new(0);
        let now = tokio::time::Instant::now();
        cluster.nodes[at].submit(resume.clone(), now, now + timeout, 0, sink);
        reply.await.unwrap()
    };

    for at in [(leader + 1) % 3, leader] {
        clocks[at].0.fetch_add(3, Ordering::AcqRel);
        let declined = send(at, Duration::from_secs(3)).await;
        assert!(matches!(declined, Err(ProposeError::NotProposed { .. })), "{declined:?}");
    }
    // This follower did not stall, but its command may have waited at the leader.
    let follower = (leader + 2) % 3;
    let declined = send(follower, Duration::from_millis(200)).await;
    assert!(matches!(declined, Err(ProposeError::DeadlineExceeded { .. })), "{declined:?}");
    assert!(insist(&cluster.nodes[leader], family.rotate().0).await.outcome.is_err());

    send(follower, Duration::from_secs(30)).await.unwrap();
    done(&cluster.nodes[leader], family.rotate().0).await;
    cluster.stop().await;
}
