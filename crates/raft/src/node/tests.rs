//! Tests that need access to a node's private components.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use jeton_core::command::{
    CreateFamily, CreateTenant, KeyMaterial, Operation, Origin, PresentedNativeToken, RequestName,
    Rotate, TenantSettings,
};
use jeton_core::ids::{
    ClientId, DurationMs, FamilyId, Generation, Kid, RequestId, SecretDigest, SubjectId, TenantId,
    UnixMs,
};
use jeton_core::level::Level;
use jeton_core::reply::Success;
use jeton_core::tables::ReadTables;
use jeton_storage::disk::{Disk, MemDisk, RealDisk};
use jeton_storage::state::RowsError;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::*;
use crate::read::ConfirmedRound;
use crate::time::clock::Clock;
use crate::types::leadership::ConfirmedIndex;
use crate::types::{Payload, RaftMembership};
use crate::write::command_queue::PendingCommand;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A clock that the test sets by hand.
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn wall(&self) -> UnixMs {
        UnixMs(self.0.load(Ordering::Acquire))
    }

    fn uptime(&self) -> Duration {
        Duration::from_millis(self.0.load(Ordering::Acquire))
    }
}

struct ReplyChannel(mpsc::UnboundedSender<Result<Reply, ProposeError>>);

impl ReplySink for ReplyChannel {
    fn reply(&self, _tag: u64, result: Result<Reply, ProposeError>) {
        self.0.send(result).unwrap();
    }
}

fn command(request_number: u8, operation: Operation) -> Command {
    let request = RequestName { id: RequestId([request_number; 16]), age: DurationMs(0) };
    Command {
        tenant: Some(TenantId::new("acme").unwrap()),
        request: Some(request),
        operation,
        caller: None,
    }
}

fn create_family() -> Operation {
    Operation::CreateFamily(Box::new(CreateFamily {
        grace: Some(DurationMs::from_secs(1).into()),
        ..CreateFamily::new(
            FamilyId([1; 16]),
            SecretDigest([0; 16]),
            SubjectId::new("alice").unwrap(),
            ClientId::new("web").unwrap(),
        )
    }))
}

/// Returns a rotation that presents the first token of the family from [`create_family`].
fn rotate_operation() -> Operation {
    rotate_generation(0)
}

fn rotate_generation(generation: u8) -> Operation {
    let token = PresentedNativeToken {
        kid: Kid(1),
        family: FamilyId([1; 16]),
        generation: Generation(generation.into()),
        digest: SecretDigest([generation; 16]),
    };
    Operation::Rotate(Box::new(Rotate {
        token: token.into(),
        successor: SecretDigest([generation + 1; 16]),
        seal: bytes::Bytes::from_static(b"sealed"),
        losers: Default::default(),
        client: ClientId::new("web").unwrap(),
        binding: Default::default(),
        origin: Origin::default(),
    }))
}

async fn propose_ok(node: &Node, command: Command) -> Reply {
    let deadline = Instant::now() + TEST_TIMEOUT;
    let reply = node.propose(command, deadline).await.unwrap();
    assert!(reply.outcome.is_ok(), "{reply:?}");
    reply
}

/// Starts a single node and rotates a family's first token. Also returns the rotation time.
async fn node_with_rotated_token() -> (tempfile::TempDir, Node, Arc<ManualClock>, UnixMs) {
    node_with_rotated_token_on(Arc::new(RealDisk)).await
}

async fn node_with_rotated_token_on(
    disk: Arc<dyn Disk>,
) -> (tempfile::TempDir, Node, Arc<ManualClock>, UnixMs) {
    let dir = tempfile::TempDir::new().unwrap();
    let listen_address = "127.0.0.1:0".parse().unwrap();
    let mut config = NodeConfig::new(dir.path().join("data"), listen_address);
    config.sweep_interval = Duration::from_millis(10);
    // Share the test's runtime, so that the test decides whether the node's tasks run in parallel.
    config.runtime_threads = 0;

    let clock = Arc::new(ManualClock(AtomicU64::new(1_700_000_000_000)));
    // Run the node at an old level that doesn't detect clock jumps. Otherwise sweeps would be
    // suspended whenever a test advances the clock.
    let level = Level::OF_LEVELS;
    let dependencies = NodeDependencies {
        clock: Arc::clone(&clock) as _,
        level,
        disk,
        ..NodeDependencies::default()
    };
    let node = Node::start(config, dependencies).await.unwrap();
    node.wait_ready(Instant::now() + TEST_TIMEOUT).await.unwrap();

    let settings = TenantSettings::default();
    let tenant = CreateTenant { settings, key: KeyMaterial([7; 32]), reuse_name: false };
    propose_ok(&node, command(1, Operation::CreateTenant(tenant))).await;
    propose_ok(&node, command(2, create_family())).await;
    let rotated_at = propose_ok(&node, command(3, rotate_operation())).await.at;
    (dir, node, clock, rotated_at)
}

/// Passes a replay of the rotated token to `handle`, and returns its result.
async fn replay_through(handle: impl FnOnce(PendingCommand)) -> Result<Reply, ProposeError> {
    let (sender, mut replies) = mpsc::unbounded_channel();
    let deadline = Instant::now() + TEST_TIMEOUT;
    let rotation = Arc::new(command(4, rotate_operation()));
    handle(PendingCommand::new(rotation, deadline, 0, Arc::new(ReplyChannel(sender)), None));
    replies.recv().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn read_that_outlasts_its_undo_log_fails_only_its_own_call() {
    let (_dir, node, ..) = node_with_rotated_token().await;
    let writes = &node.inner.components.writes;
    let error = TablesError(Box::new(RowsError::ViewTooOld));

    let result = replay_through(|pending| writes.fail_read(pending, &error)).await;
    assert!(matches!(result, Err(ProposeError::NotProposed { .. })), "{result:?}");
    propose_ok(&node, command(4, rotate_operation())).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_a_full_disk_serves_a_forwarded_replay() {
    let disk = MemDisk::new();
    let (_dir, node, ..) = node_with_rotated_token_on(Arc::new(disk.clone())).await;
    let components = &node.inner.components;

    // The log notices a full disk when it prepares another segment.
    disk.limit(Some(0));
    let log = components.replica.log();
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !log.is_disk_full() {
        assert!(Instant::now() < deadline, "the log has not noticed the full disk");
        let (sender, sealed) = tokio::sync::oneshot::channel();
        log.seal(Box::new(move |outcome| drop(sender.send(outcome))));
        sealed.await.unwrap().unwrap();
    }

    let reply = replay_through(|pending| components.writes.route_forwarded(pending)).await.unwrap();
    assert!(matches!(reply.outcome, Ok(Success::Replayed(_))), "{reply:?}");
    disk.limit(None);
    node.shutdown().await;
}

/// A lagging node doesn't know a new family yet, and so sends all its rotations to a read first.
/// The runtime has one thread, so the batcher can't empty the queue during the count.
#[tokio::test]
async fn duplicate_rotations_are_queued_once_after_a_read() {
    let (_dir, node, _clock, rotated_at) = node_with_rotated_token().await;
    let writes = &node.inner.components.writes;
    let index = ConfirmedIndex { index: 0, term: 0, stamp: rotated_at };
    let round = ConfirmedRound { index, sent_at: Instant::now(), leader_reached_quorum: false };
    let deadline = Instant::now() + TEST_TIMEOUT;
    let (sender, _replies) = mpsc::unbounded_channel();

    let queued_before = writes.queued_count();
    for request_number in 4..14 {
        let rotation = Arc::new(command(request_number, rotate_generation(1)));
        let sink = Arc::new(ReplyChannel(sender.clone()));
        writes.decide_rotation(PendingCommand::new(rotation, deadline, 0, sink, None), round);
    }

    assert_eq!(writes.queued_count(), queued_before + 1);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_read_index_does_not_hide_token_reuse() {
    let (_dir, node, clock, rotated_at) = node_with_rotated_token().await;
    // The grace is one second. The spent token was presented half a second after the grace ended.
    // The request then waited for two seconds, until this node had applied the log up to the read
    // index.
    let confirmed_at = rotated_at.plus(DurationMs(1_500));
    let sent_at = Instant::now().checked_sub(Duration::from_secs(2)).unwrap();
    clock.0.store(confirmed_at.plus(DurationMs(2_000)).0, Ordering::Release);

    let (sender, mut replies) = mpsc::unbounded_channel();
    let deadline = Instant::now() + TEST_TIMEOUT;
    let rotation = Arc::new(command(4, rotate_operation()));
    let mut pending =
        PendingCommand::new(rotation, deadline, 0, Arc::new(ReplyChannel(sender)), None);
    pending.age_updated_at = sent_at;
    let index = ConfirmedIndex { index: 0, term: 0, stamp: confirmed_at };
    node.inner
        .components
        .writes
        .decide_rotation(pending, ConfirmedRound { index, sent_at, leader_reached_quorum: false });

    let reply = replies.recv().await.unwrap().unwrap();
    assert!(matches!(reply.outcome, Err(Refusal::Reused(_))), "{reply:?}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queueing_delay_does_not_turn_a_replay_into_reuse() {
    let (_dir, node, clock, rotated_at) = node_with_rotated_token().await;
    // The token was presented within its grace of one second, but the request then waited in a
    // queue for two seconds before it was submitted.
    clock.0.store(rotated_at.plus(DurationMs(2_500)).0, Ordering::Release);
    let received_at = Instant::now().checked_sub(Duration::from_secs(2)).unwrap();

    let (sender, mut replies) = mpsc::unbounded_channel();
    let deadline = Instant::now() + TEST_TIMEOUT;
    node.submit(
        command(4, rotate_operation()),
        received_at,
        deadline,
        0,
        Arc::new(ReplyChannel(sender)),
    );

    let reply = replies.recv().await.unwrap().unwrap();
    assert!(matches!(reply.outcome, Ok(Success::Replayed(_))), "{reply:?}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_stall_during_grace_defers_reuse_detection() {
    let (_dir, node, clock, rotated_at) = node_with_rotated_token().await;
    let present_spent_token =
        async || node.propose(command(4, rotate_operation()), Instant::now() + TEST_TIMEOUT).await;

    // Advance the clock by five seconds at once. The node concludes that its process was stalled,
    // and that the stall began within the token's grace.
    clock.0.store(rotated_at.plus(DurationMs(5_000)).0, Ordering::Release);
    let Err(ProposeError::NotProposed { retry_after }) = present_spent_token().await else {
        panic!("a request that may have arrived within the grace must be deferred");
    };

    tokio::time::sleep(retry_after).await;
    // A stall begins at the detector's last sample, which must not lie within the first stall's
    // drain window.
    assert_eq!(node.inner.components.replica.stall_detector().poll(), DurationMs(0));
    // Simulate a second stall of the node. The token's grace ended before this stall began, so the
    // stall can't have made the token late, and the node reports reuse.
    clock.0.store(rotated_at.plus(DurationMs(10_000)).0, Ordering::Release);
    let reply = present_spent_token().await.unwrap();
    assert!(matches!(&reply.outcome, Err(Refusal::Reused(reuse)) if reuse.revoked), "{reply:?}");
    node.shutdown().await;
}

/// Counts the rows that store replies for deduplication.
fn cached_reply_count(node: &Node) -> usize {
    // The storage keys of the rows with cached replies begin with the byte 0x41.
    let rows = node.view(|view, _| view.scan(&[0x41], &[0x42], 1_000));
    rows.unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn sweeps_reclaim_space_under_constant_load() {
    let (_dir, node, clock, rotated_at) = node_with_rotated_token().await;
    assert!(cached_reply_count(&node) > 0);

    // Simulate constant load, and advance the clock until the cached replies have expired.
    node.inner.components.writes.start_endless_batch();
    clock.0.store(rotated_at.plus(DurationMs::from_secs(3_600)).0, Ordering::Release);

    let deadline = Instant::now() + Duration::from_secs(5);
    while cached_reply_count(&node) > 0 {
        assert!(Instant::now() < deadline, "cached replies remain after 500 sweep intervals");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A leader of release 0.3.0 changes the voters in two steps, and may crash after the first.
#[tokio::test(flavor = "multi_thread")]
async fn leader_completes_a_joint_membership_that_it_finds_in_the_log() {
    let dir = tempfile::TempDir::new().unwrap();
    let mut listeners = Vec::new();
    for _ in 0..2 {
        listeners.push(TcpListener::bind("127.0.0.1:0").await.unwrap());
    }
    let join: Vec<_> =
        listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
    let starts = listeners.into_iter().map(|listener| {
        let address = listener.local_addr().unwrap();
        let mut config = NodeConfig::new(dir.path().join(address.port().to_string()), address);
        config.timers = crate::Timers::REGIONS;
        config.bootstrap_expect = 2;
        config.join.clone_from(&join);
        Node::start(
            config,
            NodeDependencies { peer_listener: Some(listener), ..NodeDependencies::default() },
        )
    });
    let nodes = futures::future::try_join_all(starts).await.unwrap();
    for node in &nodes {
        node.wait_ready(Instant::now() + TEST_TIMEOUT).await.unwrap();
    }

    let mut replicas = nodes.iter().map(|node| &node.inner.components.replica);
    let leader = replicas.find(|replica| replica.is_leader()).unwrap();
    let members: BTreeMap<_, _> = leader.leadership().members.iter().cloned().collect();
    let voter_sets = vec![leader.leadership().voters(), BTreeSet::from([leader.id()])];
    let joint = RaftMembership::new(voter_sets, members).unwrap();
    leader.raft().append_membership(joint, Payload::Blank, []).await.unwrap();

    let mut leadership = leader.watch_leadership();
    let completion = leadership
        .wait_for(|current| !current.is_membership_changing() && current.members.len() == 1);
    tokio::time::timeout(TEST_TIMEOUT, completion).await.unwrap().unwrap();
}
