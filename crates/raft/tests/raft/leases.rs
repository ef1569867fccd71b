//! Tests of lease time and automatic lease expiry.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::ThreadId;
use std::time::Duration;

use jeton_core::command::{Acquire, Command, LeaseName, Operation, Release};
use jeton_core::ids::{DurationMs, Fence, HolderId, LockName, Position, UnixMs};
use jeton_core::read;
use jeton_core::reply::{Event, LeaseNotice, Refusal, Reply, Success};
use jeton_raft::{Clock, EventSink, Node, NodeDependencies, NodeHealth, SystemClock};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::harness::{
    Cluster, NodeSlot, TEST_TIMEOUT, command, create_tenant, poll_delay, propose_ok,
    propose_with_retry, tenant, test_deadline,
};

const HOUR: DurationMs = DurationMs::from_secs(3_600);

fn acquire_lock_command(holder: &str, ttl: DurationMs, wait: DurationMs) -> Command {
    let lock = LockName::new("l").unwrap();
    let holder = HolderId::new(holder).unwrap();
    command(Operation::Acquire(Acquire { lock, holder, ttl, wait }))
}

fn expect_granted(reply: &Reply) -> Fence {
    match &reply.outcome {
        Ok(Success::Granted(granted)) => granted.fence,
        other => panic!("not granted: {other:?}"),
    }
}

/// Returns the lease's remaining time, as reported to a competing caller.
async fn remaining_lease(node: &Node) -> DurationMs {
    let request = acquire_lock_command("other", HOUR, DurationMs(0));
    match propose_with_retry(node, request).await.outcome {
        Err(Refusal::Held { remaining, .. }) => remaining,
        other => panic!("not held: {other:?}"),
    }
}

/// A clock that only the test advances.
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn wall(&self) -> UnixMs {
        UnixMs(self.0.load(Ordering::Acquire))
    }

    fn uptime(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Acquire))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_clock_jump_does_not_expire_leases() {
    let (slot, listener) = NodeSlot::new().await;
    let clock = Arc::new(ManualClock(AtomicU64::new(1_700_000_000_000)));
    let dependencies =
        NodeDependencies { clock: Arc::clone(&clock) as _, ..slot.dependencies(Some(listener)) };
    let node = Node::start(slot.config(), dependencies).await.unwrap();
    node.wait_ready(test_deadline()).await.unwrap();

    propose_ok(&node, create_tenant(0)).await;
    expect_granted(&propose_ok(&node, acquire_lock_command("a", HOUR, DurationMs(0))).await);
    let remaining_lease_before = remaining_lease(&node).await;

    // Simulate a suspension of ten hours, which advances the wall clock, too.
    let jumped_time_ms = clock.0.load(Ordering::Acquire) + 10 * HOUR.0;
    clock.0.store(jumped_time_ms, Ordering::Release);
    let deadline = test_deadline();
    while node.view(|_, meta| Ok(meta.clock)).unwrap().0 < jumped_time_ms {
        // Propose any entry to advance the cluster's clock.
        propose_with_retry(&node, acquire_lock_command("b", HOUR, DurationMs(0))).await;
        poll_delay(deadline).await;
    }

    assert!(
        remaining_lease(&node).await.0 > remaining_lease_before.0 - HOUR.0 / 2,
        "the jump of the cluster's clock shortened the lease"
    );
    node.shutdown().await;
}

/// A clock that runs an hour ahead of all others.
struct HourAheadClock;

impl Clock for HourAheadClock {
    fn wall(&self) -> UnixMs {
        UnixMs(SystemClock.wall().0 + HOUR.0)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_time_never_outruns_real_time_despite_failovers_and_skew() {
    let mut cluster = Cluster::start_with_dependencies(3, |index, dependencies| {
        if index == 0 {
            dependencies.clock = Arc::new(HourAheadClock);
        }
    })
    .await;

    let started_at = Instant::now();
    propose_with_retry(&cluster.nodes[1], create_tenant(0)).await;
    expect_granted(
        &propose_with_retry(&cluster.nodes[1], acquire_lock_command("a", HOUR, DurationMs(0)))
            .await,
    );

    for round in 0..4 {
        let leader = cluster.leader().await;
        if round % 2 == 0 {
            // Without a quorum there is no leader, so lease time stops.
            let follower = (leader + 1) % 3;
            cluster.nodes[leader].shutdown().await;
            cluster.nodes[follower].shutdown().await;
            cluster.restart(leader).await;
            cluster.restart(follower).await;
        } else {
            let transfer_target = cluster.nodes[(leader + 1) % 3].id();
            // The node with the skewed clock hands leadership back at once.
            let _ = cluster.nodes[leader].transfer_leader(transfer_target, test_deadline()).await;
        }

        let remaining = remaining_lease(&cluster.nodes[(leader + 1) % 3]).await;
        let lease_ms = HOUR.0 - remaining.0;
        let elapsed = u64::try_from(started_at.elapsed().as_millis()).unwrap();
        assert!(lease_ms <= elapsed, "{lease_ms} ms of the lease passed in {elapsed} ms");
    }
    cluster.stop().await;
}

/// A clock that can block every thread that reads it, except the test's thread.
struct BlockingClock {
    test_thread: ThreadId,
    is_blocked: Mutex<bool>,
    changed: Condvar,
    blocked_reads: AtomicU64,
}

impl BlockingClock {
    fn new() -> Self {
        let test_thread = std::thread::current().id();
        Self {
            test_thread,
            is_blocked: Mutex::default(),
            changed: Condvar::new(),
            blocked_reads: AtomicU64::new(0),
        }
    }

    fn set_blocked(&self, blocked: bool) {
        *self.is_blocked.lock().unwrap() = blocked;
        self.changed.notify_all();
    }
}

impl Clock for BlockingClock {
    fn wall(&self) -> UnixMs {
        let mut is_blocked = self.is_blocked.lock().unwrap();
        while *is_blocked && std::thread::current().id() != self.test_thread {
            self.blocked_reads.fetch_add(1, Ordering::Release);
            is_blocked = self.changed.wait(is_blocked).unwrap();
        }
        SystemClock.wall()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_stall_does_not_shorten_a_lock_lease() {
    const TTL: Duration = Duration::from_secs(1);
    let (sender, mut notices) = mpsc::unbounded_channel();
    let (slot, listener) = NodeSlot::new().await;
    let blocking_clock = Arc::new(BlockingClock::new());
    let dependencies = NodeDependencies {
        clock: Arc::clone(&blocking_clock) as _,
        events: Some(Arc::new(NoticeChannel(sender))),
        ..slot.dependencies(Some(listener))
    };
    let node = Arc::new(Node::start(slot.config(), dependencies).await.unwrap());
    node.wait_ready(test_deadline()).await.unwrap();
    propose_ok(&node, create_tenant(0)).await;

    // Submit a command, so that the leader reads the clock and blocks.
    blocking_clock.set_blocked(true);
    let blocked_proposal = tokio::spawn({
        let node = Arc::clone(&node);
        async move { propose_with_retry(&node, create_tenant(0)).await }
    });
    let deadline = test_deadline();
    while blocking_clock.blocked_reads.load(Ordering::Acquire) == 0 {
        poll_delay(deadline).await;
    }

    // Let the stall last for half of the TTL.
    tokio::time::sleep(TTL / 2).await;

    // Request the lease now, so that it joins the batch that began before the stall.
    let requested_at = Instant::now();
    let acquire_task = tokio::spawn({
        let node = Arc::clone(&node);
        let ttl = DurationMs(TTL.as_millis().try_into().unwrap());
        async move { propose_ok(&node, acquire_lock_command("a", ttl, DurationMs(0))).await }
    });
    let deadline = test_deadline();
    while node.status().waiting < 2 {
        poll_delay(deadline).await;
    }

    blocking_clock.set_blocked(false);
    blocked_proposal.await.unwrap();
    expect_granted(&acquire_task.await.unwrap());

    // A second caller waits for the lock. The time at which it acquires the lock shows when the
    // first caller's lease expired.
    let acquire_reply =
        propose_ok(&node, acquire_lock_command("b", HOUR, DurationMs(600_000))).await;
    let (wait_position, _) = next_settlement(&mut notices).await;
    assert_eq!(wait_position, acquire_reply.position);
    assert!(
        requested_at.elapsed() >= TTL,
        "the lease expired only {:?} after it was requested",
        requested_at.elapsed()
    );
    node.shutdown().await;
}

/// Forwards a node's lease notices to a channel.
struct NoticeChannel(mpsc::UnboundedSender<LeaseNotice>);

impl EventSink for NoticeChannel {
    fn event(&self, _: Event) {}

    fn lease(&self, notice: LeaseNotice) {
        // Sending fails only if the test has already dropped the receiver.
        let _ = self.0.send(notice);
    }
}

/// Panics at the first lease notice, to simulate a bug in the state machine.
struct PanickingSink;

impl EventSink for PanickingSink {
    fn event(&self, _: Event) {}

    fn lease(&self, _: LeaseNotice) {
        panic!("a planted defect");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_during_apply_fails_the_node() {
    let events = |_, dependencies: &mut NodeDependencies| {
        dependencies.events = Some(Arc::new(PanickingSink))
    };
    let cluster = Cluster::start_with_dependencies(1, events).await;
    let node = &cluster.nodes[0];

    propose_ok(node, create_tenant(0)).await;
    let fence =
        expect_granted(&propose_ok(node, acquire_lock_command("a", HOUR, DurationMs(0))).await);
    let lock = LockName::new("l").unwrap();
    let holder = HolderId::new("a").unwrap();
    let release = Release { lease: LeaseName { lock, holder, fence } };

    // Releasing the lock emits a lease notice, which triggers the panic.
    let mut health = node.health();
    node.propose(command(release.into()), test_deadline()).await.expect_err("the apply panics");
    let wait_for_failure = health.wait_for(|health| matches!(health, NodeHealth::Failed(_)));
    timeout(TEST_TIMEOUT, wait_for_failure).await.expect("the node should fail").unwrap();
}

/// Waits until a queued `Acquire` is granted or times out. Returns its position and its reply.
async fn next_settlement(notices: &mut mpsc::UnboundedReceiver<LeaseNotice>) -> (Position, Reply) {
    loop {
        let notice =
            timeout(TEST_TIMEOUT, notices.recv()).await.expect("no lease notice arrived").unwrap();
        if let LeaseNotice::Settled { place, reply } = notice {
            return (place, reply);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_reports_expired_leases_and_lock_wait_timeouts() {
    let (senders, mut receivers): (Vec<_>, Vec<_>) =
        (0..3).map(|_| mpsc::unbounded_channel()).unzip();
    let cluster = Cluster::start_with_dependencies(3, |index, dependencies| {
        dependencies.events = Some(Arc::new(NoticeChannel(senders[index].clone())));
    })
    .await;

    let node = &cluster.nodes[0];
    propose_ok(node, create_tenant(0)).await;
    expect_granted(
        &propose_ok(node, acquire_lock_command("a", DurationMs(2_000), DurationMs(0))).await,
    );
    let acquire_reply =
        propose_ok(node, acquire_lock_command("b", HOUR, HOUR.min(DurationMs(600_000)))).await;
    let short_wait = propose_ok(node, acquire_lock_command("c", HOUR, DurationMs(50))).await;
    assert!(matches!(acquire_reply.outcome, Ok(Success::Queued { .. })), "{acquire_reply:?}");

    // Without any further request, the wait of "c" for the lock must time out, and the lease of "a"
    // must expire.
    for (index, notices) in receivers.iter_mut().enumerate() {
        let (wait_position, reply) = next_settlement(notices).await;
        assert_eq!(
            wait_position, short_wait.position,
            "node {index}: the wait of 50 ms ends first"
        );
        assert!(matches!(reply.outcome, Err(Refusal::Held { .. })), "{reply:?}");

        let (wait_position, reply) = next_settlement(notices).await;
        assert_eq!(wait_position, acquire_reply.position);
        let fence = expect_granted(&reply);
        assert!(fence.0 > acquire_reply.position.0, "the fence must exceed the request's position");

        // By the time a node reports that the waiter has acquired the lock, the node's state must
        // show the new holder.
        let lock = LockName::new("l").unwrap();
        let view =
            cluster.nodes[index].query(|view, meta| read::lock(view, meta, &tenant(), &lock));
        assert_eq!(view.unwrap().unwrap().held.unwrap().fence, fence);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_expires_leases_granted_by_old_leader() {
    let (sender, mut notices) = mpsc::unbounded_channel();
    let mut cluster = Cluster::start_with_dependencies(3, |_, dependencies| {
        dependencies.events = Some(Arc::new(NoticeChannel(sender.clone())));
    })
    .await;

    propose_ok(&cluster.nodes[0], create_tenant(0)).await;
    expect_granted(
        &propose_ok(&cluster.nodes[0], acquire_lock_command("a", DurationMs(1_500), DurationMs(0)))
            .await,
    );
    let acquire_reply =
        propose_ok(&cluster.nodes[0], acquire_lock_command("b", HOUR, DurationMs(600_000))).await;
    let requested_at = Instant::now();

    let leader = cluster.leader().await;
    drop(cluster.nodes.remove(leader));
    let (wait_position, reply) = next_settlement(&mut notices).await;
    assert_eq!(wait_position, acquire_reply.position);
    expect_granted(&reply);
    assert!(requested_at.elapsed() > Duration::from_millis(1_000), "the lease expired early");
    cluster.stop().await;
}
