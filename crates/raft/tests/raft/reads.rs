//! Tests of read consistency.

use std::sync::Mutex;
use std::time::Duration;

use jeton_core::ids::Generation;
use jeton_raft::{Consistency, ProposeError, ReadError};
use tokio::time::Instant;

use crate::harness::{
    Cluster, Family, create_tenant_and_family, poll_delay, propose_ok, propose_with_retry, read,
    test_deadline,
};
use crate::network::Network;

#[tokio::test(flavor = "multi_thread")]
async fn reads_on_any_node_see_acknowledged_writes() {
    let cluster = Cluster::start(3).await;
    let mut family = create_tenant_and_family(&cluster.nodes[0]).await;
    for round in 1..=30_u64 {
        let (rotate, next) = family.rotate();
        let writer = &cluster.nodes[round as usize % 3];
        let position = propose_ok(writer, rotate).await.position;
        family.head = next;

        for node in &cluster.nodes {
            let linearizable_view = read(node, &family, Consistency::Linearizable).await.unwrap();
            assert_eq!(linearizable_view.generation, Generation(round));
            let after_write = read(node, &family, Consistency::AtLeast(position)).await.unwrap();
            assert!(after_write.generation >= Generation(round));
        }
    }
    cluster.stop().await;
}

/// A deposed leader receives delayed responses to requests that it sent before the new election. It
/// must not count them as confirmation of a later read, even though they look like responses to
/// that read's heartbeats.
#[tokio::test(flavor = "multi_thread")]
async fn stale_responses_do_not_confirm_leadership() {
    let network = Network::new(Duration::ZERO);
    let cluster = Cluster::start_with_config(3, |_, config, dependencies| {
        network.attach(&config.peer_addr, dependencies);
    })
    .await;
    let addresses = cluster.peer_addresses();
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    let old_leader = cluster.leader().await;
    let follower = (old_leader + 1) % 3;
    let other = (old_leader + 2) % 3;
    let [leader_addr, follower_addr, other_addr] =
        [old_leader, follower, other].map(|index| addresses[index].as_str());

    // Both followers append an entry, but their responses are delayed.
    network.block([(follower_addr, leader_addr), (other_addr, leader_addr)]);
    let last_index = cluster.nodes[old_leader].status().last_log;
    let node = &cluster.nodes[old_leader];
    let pending_write = node.propose(Family::new().create(), test_deadline());
    let scenario = async {
        let deadline = test_deadline();
        while [follower, other]
            .iter()
            .any(|index| cluster.nodes[*index].status().last_log <= last_index)
        {
            poll_delay(deadline).await;
        }
        network.block([(leader_addr, follower_addr), (leader_addr, other_addr)]);

        // The followers elect a new leader, which applies a rotation.
        let (rotate, _) = family.rotate();
        propose_with_retry(&cluster.nodes[follower], rotate).await;

        // Start a read at the old leader, and then deliver the delayed responses one by one.
        let committed = node.status().committed;
        let read_future = read(node, &family, Consistency::Linearizable);
        let release_responses = async {
            tokio::time::sleep(Duration::from_millis(20)).await;
            network.allow_responses(follower_addr, leader_addr);
            // The first response lets the old leader commit the entry. It then sends the new commit
            // index to the other follower, in a request without entries.
            while node.status().committed <= committed {
                poll_delay(deadline).await;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
            network.allow_responses(other_addr, leader_addr);
            tokio::time::sleep(Duration::from_millis(100)).await;
            network.heal();
        };

        let (read, ()) = tokio::join!(read_future, release_responses);
        assert_eq!(read.unwrap().generation, Generation(1), "the read missed a rotation");
    };
    let (_, ()) = tokio::join!(pending_write, scenario);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_quorum_serves_only_reads_within_staleness_bound() {
    let cluster = Cluster::start(3).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    read(&cluster.nodes[0], &family, Consistency::Linearizable).await.unwrap();

    for node in &cluster.nodes[1..] {
        node.shutdown().await;
    }
    let survivor = &cluster.nodes[0];
    let short_deadline = || Instant::now() + Duration::from_millis(500);
    let read_result = survivor.read_point(Consistency::Linearizable, short_deadline()).await;
    assert!(matches!(read_result, Err(ReadError::DeadlineExceeded { .. })), "{read_result:?}");

    let stale_point =
        survivor.read_point(Consistency::Bounded(Duration::from_secs(3600)), test_deadline()).await;
    let age = stale_point.unwrap().age.unwrap();
    let read_result = survivor.read_point(Consistency::Bounded(age / 2), short_deadline()).await;
    assert!(matches!(read_result, Err(ReadError::DeadlineExceeded { .. })), "{read_result:?}");
    survivor.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bounded_staleness_reads_refresh_the_read_index_in_the_background() {
    let cluster = Cluster::start(3).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    let within_an_hour = Consistency::Bounded(Duration::from_secs(3_600));
    let reader = &cluster.nodes[2];

    // Only the first read waits for a confirmed read index. Later reads are within the staleness
    // bound, so only a background task can make their age drop.
    reader.read_point(within_an_hour, test_deadline()).await.unwrap();
    let rotation_reply = propose_ok(&cluster.nodes[1], family.rotate().0).await;

    let wait_for_refresh = async {
        loop {
            let read_point = reader.read_point(within_an_hour, test_deadline()).await.unwrap();
            let age = read_point.age.unwrap();
            if read_point.position >= rotation_reply.position && age < Duration::from_millis(100) {
                break;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout_at(test_deadline(), wait_for_refresh)
        .await
        .expect("no background refresh");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_waiting_rotation_times_out_at_its_own_deadline() {
    let cluster = Cluster::start(3).await;
    for node in &cluster.nodes[1..] {
        node.shutdown().await;
    }
    let survivor = &cluster.nodes[0];

    // Rotating an unknown family needs a confirmed read, but no log entry.
    let completed_rotations = Mutex::new(Vec::new());
    let rotate = async |label, timeout| {
        let result = survivor.propose(Family::new().rotate().0, Instant::now() + timeout).await;
        assert_eq!(result, Err(ProposeError::DeadlineExceeded { sent: false }), "{label}");
        completed_rotations.lock().unwrap().push(label);
    };

    let short_requests = async {
        let short_timeout = Duration::from_millis(200);
        rotate("first short", short_timeout).await;
        // The first request has timed out, but the node is still trying to obtain a read index. The
        // second request has to queue behind that attempt.
        rotate("second short", short_timeout).await;
    };

    tokio::join!(rotate("long", Duration::from_secs(4)), short_requests);
    assert_eq!(completed_rotations.into_inner().unwrap(), ["first short", "second short", "long"]);
    survivor.shutdown().await;
}
