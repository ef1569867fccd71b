//! Tests with high latency and partial network partitions.

use std::time::Duration;

use jeton_core::reply::Success;
use jeton_raft::{Consistency, Timers};
use tokio::time::{sleep, timeout};

use crate::harness::{
    Cluster, Family, create_tenant, create_tenant_and_family, new_family, poll_delay, propose_ok,
    propose_with_retry, read, test_deadline,
};
use crate::network::Network;

async fn start_cluster(network: &Network, count: usize) -> Cluster {
    Cluster::start_with_config(count, |_, config, dependencies| {
        network.attach(&config.peer_addr, dependencies)
    })
    .await
}

/// Heartbeat responses must count even if the round trip exceeds the heartbeat interval.
#[tokio::test(flavor = "multi_thread")]
async fn idle_high_latency_cluster_keeps_accepting_writes() {
    let cluster = start_cluster(&Network::new(Duration::from_millis(90)), 3).await;
    propose_ok(&cluster.nodes[0], create_tenant(0)).await;
    let leader = cluster.leader().await;
    let term = cluster.nodes[leader].status().term;

    // Stay idle for several leader leases of 400 ms each.
    sleep(Duration::from_millis(1_500)).await;
    for node in &cluster.nodes {
        let creation = new_family(node);
        timeout(Duration::from_secs(5), creation)
            .await
            .expect("the write should be accepted after the idle period");
    }

    assert_eq!(cluster.nodes[leader].status().term, term, "the leader must not change");
    cluster.stop().await;
}

/// The reply is lost, and then the leader crashes. The next leader knows the command's outcome.
#[tokio::test(flavor = "multi_thread")]
async fn forwarded_write_gets_reply_from_new_leader_after_crash() {
    let network = Network::new(Duration::ZERO);
    let mut cluster = start_cluster(&network, 3).await;
    propose_ok(&cluster.nodes[0], create_tenant(0)).await;
    let old_leader = cluster.leader().await;
    let forwarder = cluster.nodes[(old_leader + 1) % 3].clone();
    let other = cluster.nodes[(old_leader + 2) % 3].clone();

    // Open the forwarding stream.
    new_family(&forwarder).await;
    let applied_position =
        other.read_point(Consistency::Linearizable, test_deadline()).await.unwrap().position;

    // Block the leader's replies, and wait until the other follower has applied the write.
    network.block([(&*cluster.slots[old_leader].addr, &*cluster.slots[(old_leader + 1) % 3].addr)]);
    let create = Family::new().create();
    let proposal_task =
        tokio::spawn(async move { forwarder.propose(create, test_deadline()).await });
    let deadline = test_deadline();
    while other.status().position <= applied_position {
        poll_delay(deadline).await;
    }

    drop(cluster.nodes.remove(old_leader));
    let reply = proposal_task.await.unwrap().expect("the new leader should know the outcome");
    assert!(matches!(reply.outcome, Ok(Success::FamilyCreated(_))), "{reply:?}");
    network.heal();
    cluster.stop().await;
}

/// The followers' election timeout exceeds the test's timeout, so it can't trigger the failover.
#[tokio::test(flavor = "multi_thread")]
async fn crashed_leader_is_replaced_before_election_timeout() {
    let mut cluster = Cluster::start_with_config(3, |_, config, _| {
        // The initiator must be able to repeat the first election, whose voters may be starting.
        let is_initiator = config.join.iter().min() == Some(&config.peer_addr);
        if !is_initiator {
            config.timers.election_min = Duration::from_secs(60);
            config.timers.election_max = Duration::from_secs(61);
        }
    })
    .await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;

    let old_leader = cluster.leader().await;
    drop(cluster.nodes.remove(old_leader));
    for node in &cluster.nodes {
        propose_with_retry(node, family.rotate().0).await;
    }
    cluster.stop().await;
}

/// In a cluster of five, three followers can reach each other, and the old leader still reaches one
/// of them. That follower must not stay loyal to the old leader, because the other two need its
/// vote for a majority.
#[tokio::test(flavor = "multi_thread")]
async fn leader_without_quorum_does_not_block_election() {
    for one_way in [false, true] {
        let network = Network::new(Duration::ZERO);
        let cluster = start_cluster(&network, 5).await;
        propose_ok(&cluster.nodes[0], create_tenant(0)).await;

        let old_leader = cluster.leader().await;
        let index = |n: usize| (old_leader + n) % 5;
        let address = |n: usize| cluster.slots[index(n)].addr.as_str();
        let both_directions =
            |a: usize, b: usize| [(address(a), address(b)), (address(b), address(a))];

        // Nodes are numbered from the old leader, which is node 0. Node 1 is isolated. Node 2
        // reaches the old leader and nodes 3 and 4.
        let blocked_links = [(0, 3), (0, 4), (1, 0), (1, 2), (1, 3), (1, 4)];
        network.block(blocked_links.into_iter().flat_map(|(a, b)| both_directions(a, b)));
        if one_way {
            network.block([(address(2), address(0))]);
        }

        propose_with_retry(&cluster.nodes[index(3)], Family::new().create()).await;
        network.heal();
        cluster.stop().await;
    }
}

/// The follower can't reach a quorum itself, so the leader confirms its reads.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_reaches_only_the_leader_serves_reads() {
    let network = Network::new(Duration::from_millis(20));
    let cluster = start_cluster(&network, 5).await;
    let mut family = create_tenant_and_family(&cluster.nodes[0]).await;
    let leader = cluster.leader().await;
    let address = |n: usize| cluster.slots[(leader + n) % 5].addr.as_str();
    network.block((2..5).map(|other| (address(1), address(other))));

    for round in 1..=3 {
        let (rotate, next) = family.rotate();
        propose_with_retry(&cluster.nodes[leader], rotate).await;
        family.head = next;
        let read_future =
            read(&cluster.nodes[(leader + 1) % 5], &family, Consistency::Linearizable);
        assert_eq!(read_future.await.unwrap().generation.0, round);
    }
    network.heal();
    cluster.stop().await;
}

/// Each follower in turn loses contact with the leader. The first follower has seen the leader's
/// lease expire, but after reconnecting it must refuse to vote for the second follower.
#[tokio::test(flavor = "multi_thread")]
async fn leader_keeps_leading_when_its_followers_are_disconnected_one_at_a_time() {
    let network = Network::new(Duration::ZERO);
    let cluster = Cluster::start_with_config(3, |_, config, dependencies| {
        config.timers = Timers::REGIONS;
        network.attach(&config.peer_addr, dependencies);
    })
    .await;

    propose_ok(&cluster.nodes[0], create_tenant(0)).await;
    let leader = cluster.leader().await;
    let term = cluster.nodes[leader].status().term;
    let address = |n: usize| cluster.slots[(leader + n) % 3].addr.as_str();

    for follower in [1, 2] {
        network.block([(address(0), address(follower))]);
        sleep(Timers::REGIONS.election_max).await;
        network.heal();
        new_family(&cluster.nodes[(leader + follower) % 3]).await;
        sleep(Timers::REGIONS.election_max).await;
    }

    assert!(cluster.nodes.iter().all(|node| node.status().term == term), "the leader changed");
    cluster.stop().await;
}
