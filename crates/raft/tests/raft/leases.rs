//! Tests of lease time and automatic lease expiry.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::ThreadId;
use std::time::Duration;

use jeton_core::command::{Acquire, Command, LeaseName, Operation, Release};
use jeton_core::ids::{DurationMs, Fence, HolderId, LockName, Position, UnixMs};
use jeton_core::read;
use jeton_core::reply::{Done, Event, LeaseNotice, Refusal, Reply};
use jeton_raft::{Clock, EventSink, Health, Node, Seams, SystemClock};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::harness::{
    Cluster, Place, WAIT, command, create_tenant, deadline, done, insist, pause, tenant,
};

const HOUR: DurationMs = DurationMs::from_secs(3_600);

fn acquire(holder: &str, ttl: DurationMs, wait: DurationMs) -> Command {
    let lock = LockName::new("l").unwrap();
    let holder = HolderId::new(holder).unwrap();
    command(Operation::Acquire(Acquire { lock, holder, ttl, wait }))
}

fn granted(reply: &Reply) -> Fence {
    match &reply.outcome {
        Ok(Done::Granted(granted)) => granted.fence,
        other => panic!("not granted: {other:?}"),
    }
}

/// Returns the lease's remaining time, as reported to a competing caller.
async fn left(node: &Node) -> DurationMs {
    let asked = acquire("other", HOUR, DurationMs(0));
    match insist(node, asked).await.outcome {
        Err(Refusal::Held { remaining, .. }) => remaining,
        other => panic!("not held: {other:?}"),
    }
}

/// A clock that only the test advances.
struct Hand(AtomicU64);

impl Clock for Hand {
    fn wall(&self) -> UnixMs {
        UnixMs(self.0.load(Ordering::Acquire))
    }

    fn uptime(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Acquire))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cluster_s_clock_ends_no_lease() {
    let (place, listener) = Place::new().await;
    let clock = Arc::new(Hand(AtomicU64::new(1_700_000_000_000)));
    let seams = Seams { clock: Arc::clone(&clock) as _, ..place.seams(Some(listener)) };
    let node = Node::start(place.config(), seams).await.unwrap();
    node.wait_ready(deadline()).await.unwrap();
    done(&node, create_tenant(0)).await;
    granted(&done(&node, acquire("a", HOUR, DurationMs(0))).await);
    let before = left(&node).await;
    // Simulate a suspension of ten hours, which advances the wall clock, too.
    let ahead = clock.0.load(Ordering::Acquire) + 10 * HOUR.0;
    clock.0.store(ahead, Ordering::Release);
    let until = deadline();
    while node.view(|_, meta| Ok(meta.clock)).unwrap().0 < ahead {
        // Propose any entry to advance the cluster's clock.
        insist(&node, acquire("b", HOUR, DurationMs(0))).await;
        pause(until).await;
    }
    assert!(left(&node).await.0 > before.0 - HOUR.0 / 2, "it was counted by the cluster's clock");
    node.shutdown().await;
}

/// A clock that runs an hour ahead of all others.
struct HourAhead;

impl Clock for HourAhead {
    fn wall(&self) -> UnixMs {
        UnixMs(SystemClock.wall().0 + HOUR.0)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failovers_and_a_clock_that_is_ahead_never_make_lease_time_faster_than_time() {
    let mut cluster = Cluster::start_seamed(3, |at, seams| {
        if at == 0 {
            seams.clock = Arc::new(HourAhead);
        }
    })
    .await;
    let began = Instant::now();
    insist(&cluster.nodes[1], create_tenant(0)).await;
    granted(&insist(&cluster.nodes[1], acquire("a", HOUR, DurationMs(0))).await);
    for round in 0..4 {
        let leader = cluster.leader().await;
        if round % 2 == 0 {
            // Without a quorum there is no leader, so lease time stops.
            let gone = (leader + 1) % 3;
            cluster.nodes[leader].shutdown().await;
            cluster.nodes[gone].shutdown().await;
            cluster.restart(leader).await;
            cluster.restart(gone).await;
        } else {
            let transfer_target = cluster.nodes[(leader + 1) % 3].id();
            // The node with the skewed clock hands leadership back at once.
            let _ = cluster.nodes[leader].transfer_leader(transfer_target, deadline()).await;
        }
        let remaining = left(&cluster.nodes[(leader + 1) % 3]).await;
        let counted = HOUR.0 - remaining.0;
        let passed = u64::try_from(began.elapsed().as_millis()).unwrap();
        assert!(counted <= passed, "{counted} ms were counted in {passed} ms");
    }
    cluster.stop().await;
}

/// A clock that can block every thread that reads it, except the test's thread.
struct Gate {
    test: ThreadId,
    shut: Mutex<bool>,
    changed: Condvar,
    stopped: AtomicU64,
}

impl Gate {
    fn new() -> Self {
        let test = std::thread::current().id();
        Self { test, shut: Mutex::default(), changed: Condvar::new(), stopped: AtomicU64::new(0) }
    }

    fn set_blocked(&self, blocked: bool) {
        *self.shut.lock().unwrap() = blocked;
        self.changed.notify_all();
    }
}

impl Clock for Gate {
    fn wall(&self) -> UnixMs {
        let mut shut = self.shut.lock().unwrap();
        while *shut && std::thread::current().id() != self.test {
            self.stopped.fetch_add(1, Ordering::Release);
            shut = self.changed.wait(shut).unwrap();
        }
        SystemClock.wall()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_that_was_asked_for_while_the_leader_stood_still_lasts_its_time() {
    const TTL: Duration = Duration::from_secs(1);
    let (sender, mut notices) = mpsc::unbounded_channel();
    let (place, listener) = Place::new().await;
    let gate = Arc::new(Gate::new());
    let seams = Seams {
        clock: Arc::clone(&gate) as _,
        events: Some(Arc::new(NoticeChannel(sender))),
        ..place.seams(Some(listener))
    };
    let node = Arc::new(Node::start(place.config(), seams).await.unwrap());
    node.wait_ready(deadline()).await.unwrap();
    done(&node, create_tenant(0)).await;
    // Submit a command, so that the leader reads the clock and blocks.
    gate.set_blocked(true);
    let first = tokio::spawn({
        let node = Arc::clone(&node);
        async move { insist(&node, create_tenant(0)).await }
    });
    let until = deadline();
    while gate.stopped.load(Ordering::Acquire) == 0 {
        pause(until).await;
    }
    // Let the stall last for half of the TTL.
    tokio::time::sleep(TTL / 2).await;
    // Request the lease now, so that it joins the batch that began before the stall.
    let asked = Instant::now();
    let lease = tokio::spawn({
        let node = Arc::clone(&node);
        let ttl = DurationMs(TTL.as_millis().try_into().unwrap());
        async move { done(&node, acquire("a", ttl, DurationMs(0))).await }
    });
    let until = deadline();
    while node.status().waiting < 2 {
        pause(until).await;
    }
    gate.set_blocked(false);
    first.await.unwrap();
    granted(&lease.await.unwrap());
    let queued = done(&node, acquire("b", HOUR, DurationMs(600_000))).await;
    let (place, _) = settled(&mut notices).await;
    assert_eq!(place, queued.position);
    assert!(asked.elapsed() >= TTL, "it ended {:?} after it was asked for", asked.elapsed());
    node.shutdown().await;
}

/// Forwards a node's lease notices to a channel.
struct NoticeChannel(mpsc::UnboundedSender<LeaseNotice>);

impl EventSink for NoticeChannel {
    fn event(&self, _: Event) {}

    fn lease(&self, notice: LeaseNotice) {
        // The test may have ended.
        let _ = self.0.send(notice);
    }
}

/// Panics at the first notice, as a defective rule would.
struct Defect;

impl EventSink for Defect {
    fn event(&self, _: Event) {}

    fn lease(&self, _: LeaseNotice) {
        panic!("a planted defect");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_panics_as_it_applies_an_entry_stops_before_the_next_one() {
    let events = |_, seams: &mut Seams| seams.events = Some(Arc::new(Defect));
    let cluster = Cluster::start_seamed(1, events).await;
    let node = &cluster.nodes[0];
    done(node, create_tenant(0)).await;
    let fence = granted(&done(node, acquire("a", HOUR, DurationMs(0))).await);
    let lock = LockName::new("l").unwrap();
    let holder = HolderId::new("a").unwrap();
    let release = Release { lease: LeaseName { lock, holder, fence } };
    let mut health = node.health();
    node.propose(command(release.into()), deadline()).await.expect_err("no answer");
    let failed = health.wait_for(|health| matches!(health, Health::Failed(_)));
    timeout(WAIT, failed).await.expect("in time").unwrap();
}

async fn settled(notices: &mut mpsc::UnboundedReceiver<LeaseNotice>) -> (Position, Reply) {
    loop {
        let notice = timeout(WAIT, notices.recv()).await.expect("a notice in time").unwrap();
        if let LeaseNotice::Settled { place, reply } = notice {
            return (place, reply);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_and_waits_end_by_themselves_and_every_node_reports_it() {
    let (senders, mut receivers): (Vec<_>, Vec<_>) =
        (0..3).map(|_| mpsc::unbounded_channel()).unzip();
    let cluster = Cluster::start_seamed(3, |at, seams| {
        seams.events = Some(Arc::new(NoticeChannel(senders[at].clone())));
    })
    .await;
    let node = &cluster.nodes[0];
    done(node, create_tenant(0)).await;
    granted(&done(node, acquire("a", DurationMs(2_000), DurationMs(0))).await);
    let queued = done(node, acquire("b", HOUR, HOUR.min(DurationMs(600_000)))).await;
    let brief = done(node, acquire("c", HOUR, DurationMs(50))).await;
    assert!(matches!(queued.outcome, Ok(Done::Queued { .. })), "{queued:?}");
    // The lease and the wait must expire without any further request.
    for (at, notices) in receivers.iter_mut().enumerate() {
        let (place, reply) = settled(notices).await;
        assert_eq!(place, brief.position, "node {at}: the wait of 50 ms ends first");
        assert!(matches!(reply.outcome, Err(Refusal::Held { .. })), "{reply:?}");
        let (place, reply) = settled(notices).await;
        assert_eq!(place, queued.position);
        let fence = granted(&reply);
        assert!(fence.0 > queued.position.0, "a grant is later than the wait for it");
        // The notice comes when the grant can be read.
        let lock = LockName::new("l").unwrap();
        let view = cluster.nodes[at].ask(|view, meta| read::lock(view, meta, &tenant(), &lock));
        assert_eq!(view.unwrap().unwrap().held.unwrap().fence, fence);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_ends_what_the_old_one_granted() {
    let (sender, mut notices) = mpsc::unbounded_channel();
    let mut cluster = Cluster::start_seamed(3, |_, seams| {
        seams.events = Some(Arc::new(NoticeChannel(sender.clone())));
    })
    .await;
    done(&cluster.nodes[0], create_tenant(0)).await;
    granted(&done(&cluster.nodes[0], acquire("a", DurationMs(1_500), DurationMs(0))).await);
    let queued = done(&cluster.nodes[0], acquire("b", HOUR, DurationMs(600_000))).await;
    let asked = Instant::now();
    let leader = cluster.leader().await;
    drop(cluster.nodes.remove(leader));
    let (place, reply) = settled(&mut notices).await;
    assert_eq!(place, queued.position);
    granted(&reply);
    assert!(asked.elapsed() > Duration::from_millis(1_000), "not before its time");
    cluster.stop().await;
}
