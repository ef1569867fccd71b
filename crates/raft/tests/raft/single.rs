//! Tests of a single-node cluster.

use jeton_core::ids::Generation;
use jeton_core::reply::{Refusal, Success};
use jeton_raft::{Consistency, Node, ProposeError};
use tokio::time::Instant;

use crate::harness::{
    Family, create_tenant, create_tenant_and_family, propose_ok, read, start_single_node,
    test_deadline,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_is_seen_by_the_next_read() {
    let (_slot, node) = start_single_node().await;
    let family = create_tenant_and_family(&node).await;

    let (rotate, _) = family.rotate();
    let reply = propose_ok(&node, rotate).await;
    assert!(matches!(&reply.outcome, Ok(Success::Rotated(r)) if r.generation == Generation(1)));

    let view = read(&node, &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(1));
    let view = read(&node, &family, Consistency::AtLeast(reply.position)).await.unwrap();
    assert_eq!(view.generation, Generation(1));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_restart() {
    let (slot, node) = start_single_node().await;
    let mut family = create_tenant_and_family(&node).await;
    for _ in 0..20 {
        let (rotate, next) = family.rotate();
        propose_ok(&node, rotate).await;
        family.head = next;
    }

    let status_before = node.status();
    node.shutdown().await;
    drop(node);
    let node = Node::start(slot.config(), slot.dependencies(None)).await.unwrap();

    assert_eq!(node.cluster(), status_before.cluster);
    let view = read(&node, &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, family.head.generation);
    let (rotate, _) = family.rotate();
    propose_ok(&node, rotate).await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_dropped_without_a_shutdown_loses_nothing() {
    let (slot, node) = start_single_node().await;
    let family = create_tenant_and_family(&node).await;
    let (rotate, _) = family.rotate();
    propose_ok(&node, rotate).await;

    drop(node);
    let deadline = test_deadline();
    let node = loop {
        // The directory lock is released when the old node's last task ends.
        match Node::start(slot.config(), slot.dependencies(None)).await {
            Ok(node) => break node,
            Err(error) => assert!(Instant::now() < deadline, "{error:?}"),
        }
        crate::harness::poll_delay(deadline).await;
    };

    let view = read(&node, &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(1));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn proposal_after_shutdown_fails() {
    let (_slot, node) = start_single_node().await;
    let family = Family::new();
    propose_ok(&node, create_tenant(0)).await;
    node.shutdown().await;
    let result = node.propose(family.create(), test_deadline()).await;
    assert_eq!(result, Err(ProposeError::Shutdown));
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_token_is_refused_without_log_entry() {
    let (_slot, node) = start_single_node().await;
    propose_ok(&node, create_tenant(0)).await;

    let proposed_before = node.status().commands;
    let (rotate, _) = Family::new().rotate();
    let reply = node.propose(rotate, test_deadline()).await.unwrap();
    assert_eq!(reply.outcome, Err(Refusal::NotFound));

    let proposal_count = node.status().commands - proposed_before;
    assert!(
        proposal_count <= 2,
        "only digests and sweeps were proposed, not {proposal_count} commands"
    );
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_is_purged_only_after_base_file_is_written() {
    let (slot, node) = start_single_node().await;
    let mut family = create_tenant_and_family(&node).await;

    // Write more entries than the 1,000 that openraft retains before a snapshot by default.
    for _ in 0..1_100 {
        let (rotate, next) = family.rotate();
        propose_ok(&node, rotate).await;
        family.head = next;
    }
    assert!(node.status().first_log <= 1, "nothing is purged without a base");

    node.compact_log().await.unwrap();
    let deadline = test_deadline();
    while node.status().first_log < 1_000 {
        crate::harness::poll_delay(deadline).await;
    }

    node.shutdown().await;
    drop(node);
    let node = Node::start(slot.config(), slot.dependencies(None)).await.unwrap();
    let view = read(&node, &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(1_100));
    node.shutdown().await;
}
