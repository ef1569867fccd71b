//! Tests of rotations through every node, and of concurrent rotations.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::command::{Operation, RevokeFamily};
use jeton_core::ids::Generation;
use jeton_core::reply::{Event, Refusal, Reply, Success};
use jeton_raft::{Consistency, EventSink, ProposeError, ReplySink};
use parking_lot::{Condvar, Mutex};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::harness::{
    Cluster, TEST_TIMEOUT, command, create_tenant_and_family, new_family, propose_ok, read,
    start_single_node, test_deadline, wait_for_latest_level,
};

#[tokio::test(flavor = "multi_thread")]
async fn rotation_through_any_node_is_visible_on_others() {
    let cluster = Cluster::start(3).await;
    let mut family = create_tenant_and_family(&cluster.nodes[0]).await;
    for round in 0..9 {
        let (rotate, next) = family.rotate();
        let reply = propose_ok(&cluster.nodes[round % 3], rotate).await;
        assert!(matches!(reply.outcome, Ok(Success::Rotated(_))), "{reply:?}");
        family.head = next;

        let other = &cluster.nodes[(round + 1) % 3];
        let view = read(other, &family, Consistency::Linearizable).await.unwrap();
        assert_eq!(view.generation, next.generation, "a linearizable read is never stale");
    }
    cluster.stop().await;
}

/// Presents one token `callers` times at once, spread over the nodes. Asserts that exactly one call
/// rotates it, and that few of the calls are proposed.
async fn assert_concurrent_rotations_collapse(nodes: &[jeton_raft::Node], callers: usize) {
    let family = create_tenant_and_family(&nodes[0]).await;
    let count_proposed = |nodes: &[jeton_raft::Node]| -> u64 {
        nodes.iter().map(|node| node.status().commands).sum()
    };
    let proposed_before = count_proposed(nodes);

    let calls = (0..callers).map(|i| {
        let node = nodes[i % nodes.len()].clone();
        let (rotate, _) = family.rotate();
        tokio::spawn(async move { node.propose(rotate, test_deadline()).await })
    });
    let calls: Vec<_> = calls.collect();

    let mut rotation_count = 0;
    let mut successors = BTreeSet::new();
    for call in calls {
        let reply = call.await.unwrap().unwrap();
        match reply.outcome {
            Ok(Success::Rotated(rotation)) => {
                rotation_count += 1;
                assert_eq!(rotation.generation, Generation(1));
            }
            Ok(Success::Replayed(replay)) => {
                assert_eq!(replay.rotated.generation, Generation(1));
                successors.insert(replay.successor.0);
            }
            other => panic!("{other:?}"),
        }
    }

    assert_eq!(rotation_count, 1, "exactly one caller rotates");
    assert_eq!(successors.len(), 1, "all replays must return the same successor");
    let proposal_count = count_proposed(nodes) - proposed_before;
    assert!(
        proposal_count < callers as u64 / 10,
        "{proposal_count} commands for {callers} callers"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_rotations_of_one_token_on_one_node_need_few_proposals() {
    let (_slot, node) = start_single_node().await;
    assert_concurrent_rotations_collapse(std::slice::from_ref(&node), 1_000).await;
    node.shutdown().await;
}

/// An event sink that blocks the apply thread at the next event while `is_closed` is true.
#[derive(Default)]
struct BlockingEventSink {
    is_closed: Mutex<bool>,
    opened: Condvar,
}

impl EventSink for BlockingEventSink {
    fn event(&self, _: Event) {
        let mut is_closed = self.is_closed.lock();
        while *is_closed {
            self.opened.wait(&mut is_closed);
        }
    }
}

/// Forwards replies to a channel.
struct ReplyChannel(mpsc::UnboundedSender<Result<Reply, ProposeError>>);

impl ReplySink for ReplyChannel {
    fn reply(&self, _: u64, result: Result<Reply, ProposeError>) {
        // Sending fails only if the test has already dropped the receiver.
        let _ = self.0.send(result);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn identical_rotations_are_proposed_only_once_while_the_first_is_pending() {
    const CALLERS: u64 = 1_000;
    let barrier = Arc::new(BlockingEventSink::default());
    // Digests and sweeps would count as proposed commands.
    let cluster = Cluster::start_with_config(1, |_, config, dependencies| {
        config.digest_interval = Duration::ZERO;
        config.sweep_interval = Duration::ZERO;
        dependencies.events = Some(Arc::clone(&barrier) as _);
    })
    .await;
    let node = cluster.nodes[0].clone();
    wait_for_latest_level(&node).await;
    let family = create_tenant_and_family(&node).await;
    let other_family = new_family(&node).await;
    let status_before = node.status();

    *barrier.is_closed.lock() = true;
    let (sender, mut replies) = mpsc::unbounded_channel();
    let sink: Arc<dyn ReplySink> = Arc::new(ReplyChannel(sender));
    let revoke = RevokeFamily { family: other_family.id, reason: None, reused_from: None };
    let revoke = command(Operation::RevokeFamily(revoke));
    node.submit(revoke, Instant::now(), test_deadline(), 0, Arc::clone(&sink));

    // The revocation blocks the apply thread until all rotations are submitted.
    for tag in 1..=CALLERS {
        node.submit(family.rotate().0, Instant::now(), test_deadline(), tag, Arc::clone(&sink));
    }
    *barrier.is_closed.lock() = false;
    barrier.opened.notify_all();

    let mut rotation_count = 0;
    let mut replay_count = 0;
    for _ in 0..=CALLERS {
        let reply =
            tokio::time::timeout(TEST_TIMEOUT, replies.recv()).await.expect("no reply arrived");
        match reply.unwrap().unwrap().outcome {
            Ok(Success::Rotated(_)) => rotation_count += 1,
            Ok(Success::Replayed(_)) => replay_count += 1,
            Ok(Success::Revoked { .. }) => {}
            other => panic!("{other:?}"),
        }
    }

    assert_eq!((rotation_count, replay_count), (1, CALLERS - 1));
    let status_after = node.status();
    assert_eq!(status_after.collapsed - status_before.collapsed, CALLERS - 1);
    assert_eq!(
        status_after.commands - status_before.commands,
        2,
        "the revocation and one rotation"
    );
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_rotations_of_one_token_on_three_nodes_need_few_proposals() {
    let cluster = Cluster::start(3).await;
    assert_concurrent_rotations_collapse(&cluster.nodes, 1_000).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_revocation_is_enforced_on_all_nodes() {
    let cluster = Cluster::start(3).await;
    create_tenant_and_family(&cluster.nodes[0]).await;
    for round in 0..6 {
        let family = new_family(&cluster.nodes[round % 3]).await;
        let revoke = RevokeFamily { family: family.id, reason: None, reused_from: None };
        let revoke = command(Operation::RevokeFamily(revoke));
        propose_ok(&cluster.nodes[(round + 1) % 3], revoke).await;

        let (rotate, _) = family.rotate();
        let node = &cluster.nodes[(round + 2) % 3];
        let reply = node.propose(rotate, test_deadline()).await.unwrap();
        assert!(matches!(reply.outcome, Err(Refusal::Revoked(_))), "{reply:?}");
    }
    cluster.stop().await;
}
