//! Tests with high latency and partial network partitions.

use std::time::Duration;

use jeton_core::reply::Done;
use jeton_raft::{Consistency, Timers};
use tokio::time::{sleep, timeout};

use crate::harness::{
    Cluster, Family, create_tenant, deadline, done, family, insist, new_family, pause, read,
};
use crate::network::Network;

async fn cluster_over(network: &Network, count: usize) -> Cluster {
    Cluster::start_adjusted(count, |_, config, seams| network.take_in(&config.peer_addr, seams))
        .await
}

/// Heartbeat responses must count even if the round trip exceeds the heartbeat interval.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_cluster_over_long_round_trips_goes_on_taking_writes() {
    let cluster = cluster_over(&Network::new(Duration::from_millis(90)), 3).await;
    done(&cluster.nodes[0], create_tenant(0)).await;
    let leader = cluster.leader().await;
    let term = cluster.nodes[leader].status().term;
    // Stay idle for several leader leases of 400 ms each.
    sleep(Duration::from_millis(1_500)).await;
    for node in &cluster.nodes {
        let family = new_family(node);
        timeout(Duration::from_secs(5), family)
            .await
            .expect("a write that is not refused for ever");
    }
    assert_eq!(cluster.nodes[leader].status().term, term, "it led all the time");
    cluster.stop().await;
}

/// The reply is lost, and then the leader crashes. The next leader knows the command's outcome.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_forwarded_to_a_leader_that_dies_gets_its_answer_from_the_next() {
    let network = Network::new(Duration::ZERO);
    let mut cluster = cluster_over(&network, 3).await;
    done(&cluster.nodes[0], create_tenant(0)).await;
    let old = cluster.leader().await;
    let asked = cluster.nodes[(old + 1) % 3].clone();
    let other = cluster.nodes[(old + 2) % 3].clone();
    // Open the forwarding stream.
    new_family(&asked).await;
    let applied = other.read_point(Consistency::Linearizable, deadline()).await.unwrap().position;
    network.cut([(&*cluster.places[old].addr, &*cluster.places[(old + 1) % 3].addr)]);
    let create = Family::new().create();
    let proposed = tokio::spawn(async move { asked.propose(create, deadline()).await });
    let until = deadline();
    while other.status().position <= applied {
        pause(until).await;
    }
    drop(cluster.nodes.remove(old));
    let reply = proposed.await.unwrap().expect("an answer, not a doubt");
    assert!(matches!(reply.outcome, Ok(Done::FamilyCreated(_))), "{reply:?}");
    network.heal();
    cluster.stop().await;
}

/// The election timeout exceeds the test's timeout, so it can't be what triggers the failover.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_process_ends_is_replaced_before_any_timer_runs_out() {
    let mut cluster = Cluster::start_adjusted(3, |_, config, _| {
        config.timers.election_min = Duration::from_secs(60);
        config.timers.election_max = Duration::from_secs(61);
    })
    .await;
    let family = family(&cluster.nodes[0]).await;
    let old = cluster.leader().await;
    drop(cluster.nodes.remove(old));
    for node in &cluster.nodes {
        insist(node, family.rotate().0).await;
    }
    cluster.stop().await;
}

/// The old leader still reaches one of three connected followers. The other two need that
/// follower's vote for a majority of five.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_lets_go_of_its_followers() {
    for one_way in [false, true] {
        let network = Network::new(Duration::ZERO);
        let cluster = cluster_over(&network, 5).await;
        done(&cluster.nodes[0], create_tenant(0)).await;
        let old = cluster.leader().await;
        let at = |n: usize| (old + n) % 5;
        let address = |n: usize| cluster.places[at(n)].addr.as_str();
        let both = |a: usize, b: usize| [(address(a), address(b)), (address(b), address(a))];
        // Node 1 is isolated. Node 2 reaches the old leader and nodes 3 and 4.
        let cuts = [(0, 3), (0, 4), (1, 0), (1, 2), (1, 3), (1, 4)];
        network.cut(cuts.into_iter().flat_map(|(a, b)| both(a, b)));
        if one_way {
            network.cut([(address(2), address(0))]);
        }
        insist(&cluster.nodes[at(3)], Family::new().create()).await;
        network.heal();
        cluster.stop().await;
    }
}

/// The follower can't reach a quorum itself, so the leader confirms its reads.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_reaches_only_the_leader_serves_reads() {
    let network = Network::new(Duration::from_millis(20));
    let cluster = cluster_over(&network, 5).await;
    let mut family = family(&cluster.nodes[0]).await;
    let leader = cluster.leader().await;
    let address = |n: usize| cluster.places[(leader + n) % 5].addr.as_str();
    network.cut((2..5).map(|other| (address(1), address(other))));
    for turn in 1..=3 {
        let (rotate, next) = family.rotate();
        insist(&cluster.nodes[leader], rotate).await;
        family.head = next;
        let found = read(&cluster.nodes[(leader + 1) % 5], &family, Consistency::Linearizable);
        assert_eq!(found.await.unwrap().generation.0, turn);
    }
    network.heal();
    cluster.stop().await;
}

/// The first follower has let the leader's lease expire once, but must still refuse to depose it.
#[tokio::test(flavor = "multi_thread")]
async fn followers_that_miss_their_leader_one_after_the_other_do_not_replace_it() {
    let network = Network::new(Duration::ZERO);
    let cluster = Cluster::start_adjusted(3, |_, config, seams| {
        config.timers = Timers::REGIONS;
        network.take_in(&config.peer_addr, seams);
    })
    .await;
    done(&cluster.nodes[0], create_tenant(0)).await;
    let leader = cluster.leader().await;
    let term = cluster.nodes[leader].status().term;
    let address = |n: usize| cluster.places[(leader + n) % 3].addr.as_str();
    for follower in [1, 2] {
        network.cut([(address(0), address(follower))]);
        sleep(Timers::REGIONS.election_max).await;
        network.heal();
        new_family(&cluster.nodes[(leader + follower) % 3]).await;
        sleep(Timers::REGIONS.election_max).await;
    }
    assert!(cluster.nodes.iter().all(|node| node.status().term == term), "it led all the time");
    cluster.stop().await;
}
