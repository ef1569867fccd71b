//! Tests of membership changes.

use std::time::Duration;

use jeton_core::ids::Generation;
use jeton_raft::{
    Consistency, Health, Member, MemberStatus, MembersError, Node, ProposeError, Timers,
};

use crate::harness::{
    Cluster, Place, WAIT, create_tenant, deadline, done, family, insist, pause, read,
};
use crate::network::Network;

/// Starts an empty node that waits to be added.
async fn waiting_node() -> (Place, tokio::task::JoinHandle<Node>) {
    let (place, listener) = Place::new().await;
    let mut config = place.config();
    config.bootstrap_expect = 0;
    let seams = place.seams(Some(listener));
    let starting = tokio::spawn(async move { Node::start(config, seams).await.unwrap() });
    (place, starting)
}

async fn add(cluster: &Cluster, place: &Place) -> u64 {
    let leader = &cluster.nodes[cluster.leader().await];
    let member = Member { peer_addr: place.addr.clone(), client_addr: String::new() };
    let until = deadline();
    loop {
        match leader.add_learner(member.clone(), deadline()).await {
            Ok(id) => return id,
            // The new node may not listen yet.
            Err(jeton_raft::MembersError::Refused(_)) => pause(until).await,
            Err(error) => panic!("{error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_is_fed_a_base_file_when_the_log_is_gone_and_then_votes() {
    let mut cluster = Cluster::start(3).await;
    let mut family = family(&cluster.nodes[0]).await;
    for _ in 0..20 {
        let (rotate, next) = family.rotate();
        done(&cluster.nodes[0], rotate).await;
        family.head = next;
    }
    let leader = cluster.leader().await;
    cluster.nodes[leader].rebase().await.unwrap();
    assert!(cluster.nodes[leader].status().base.is_some());
    let until = deadline();
    while cluster.nodes[leader].status().first_log <= 1 {
        pause(until).await;
    }
    let (place, starting) = waiting_node().await;
    let id = add(&cluster, &place).await;
    let node = starting.await.unwrap();
    assert_eq!(node.id(), id);
    let view = read(&node, &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(20));
    assert!(node.status().base.is_some(), "it was sent a base file");
    let until = deadline();
    while cluster.nodes[leader].promote(id, deadline()).await.is_err() {
        pause(until).await;
    }
    let is_voter = |node: &Node| node.status().members.iter().any(|m| m.id == id && m.voter);
    let until = deadline();
    while !is_voter(&node) {
        pause(until).await;
    }
    cluster.places.push(place);
    cluster.nodes.push(node);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_is_gone_and_the_others_go_on() {
    let mut cluster = Cluster::start(3).await;
    let family = family(&cluster.nodes[0]).await;
    let leader = cluster.leader().await;
    let gone = (leader + 1) % 3;
    let id = cluster.nodes[gone].id();
    cluster.nodes[leader].remove(id, deadline()).await.unwrap();
    cluster.nodes[gone].shutdown().await;
    let node = cluster.nodes[leader].clone();
    assert!(node.status().members.iter().all(|member| member.id != id));
    let (rotate, _) = family.rotate();
    insist(&node, rotate).await;
    cluster.nodes.remove(gone);
    cluster.stop().await;
}

/// Returns the number of voters that the leader reports.
async fn voters(cluster: &Cluster) -> usize {
    let status = cluster.nodes[cluster.leader().await].status();
    status.members.iter().filter(|member| member.voter).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_would_stop_the_cluster_is_refused_before_it_is_written() {
    let cluster = Cluster::start(3).await;
    let family = family(&cluster.nodes[0]).await;
    let at = cluster.leader().await;
    let leader = &cluster.nodes[at];
    let dead = &cluster.nodes[(at + 1) % 3];
    let healthy = &cluster.nodes[(at + 2) % 3];
    dead.shutdown().await;
    let refused = leader.remove(healthy.id(), deadline()).await.unwrap_err();
    assert_eq!(refused, MembersError::WouldStop { silent: vec![dead.id()], voters: 2 });
    let words = refused.to_string();
    assert!(words.contains(&format!("node {} does not answer", dead.id())), "{words}");
    assert!(words.contains(&format!("jeton cluster remove {}", dead.id())), "{words}");
    // Nothing was written: the cluster still works, and tolerates the same failures as before.
    insist(leader, family.rotate().0).await;
    assert_eq!(voters(&cluster).await, 3);
    // Removing the stopped node first is safe.
    leader.remove(dead.id(), deadline()).await.unwrap();
    leader.remove(healthy.id(), deadline()).await.unwrap();
    insist(leader, family.rotate().0).await;
    assert_eq!(voters(&cluster).await, 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_not_given_to_a_node_that_does_not_answer() {
    let cluster = Cluster::start(3).await;
    let family = family(&cluster.nodes[0]).await;
    let at = cluster.leader().await;
    let leader = &cluster.nodes[at];
    let dead = &cluster.nodes[(at + 1) % 3];
    let term = leader.status().term;
    dead.shutdown().await;
    let refused = leader.transfer_leader(dead.id(), deadline()).await;
    assert_eq!(refused, Err(MembersError::Silent(dead.id())));
    insist(leader, family.rotate().0).await;
    assert_eq!(leader.status().term, term, "it led all the time");
    assert_eq!(leader.transfer_target().await, Ok(cluster.nodes[(at + 2) % 3].id()));
    cluster.stop().await;
}

/// The leader crashes during joint consensus. Unless the next leader completes the change,
/// majorities of both voter sets stay required.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_a_leader_did_not_live_to_finish_is_finished_by_the_next() {
    let network = Network::new(Duration::from_millis(200));
    let mut cluster = Cluster::start_adjusted(4, |_, config, seams| {
        config.timers = Timers::REGIONS;
        network.take_in(&config.peer_addr, seams);
    })
    .await;
    done(&cluster.nodes[0], create_tenant(0)).await;
    let at = cluster.leader().await;
    let leader = cluster.nodes[at].clone();
    let removed = cluster.nodes[(at + 1) % 4].id();
    let others: Vec<_> = (0..4).filter(|other| *other != at).collect();
    let removing = tokio::spawn(async move { leader.remove(removed, deadline()).await });
    let until = deadline();
    while !others.iter().any(|other| cluster.nodes[*other].status().changing) {
        pause(until).await;
    }
    // The second step is at least one round trip away.
    let own = cluster.places[at].addr.as_str();
    let ways = others.iter().map(|other| cluster.places[*other].addr.as_str());
    network.cut(ways.flat_map(|other| [(own, other), (other, own)]));
    removing.abort();
    let gone = cluster.nodes.remove(at);
    let until = deadline();
    let settled = |node: &Node| {
        let status = node.status();
        !status.changing && status.members.len() == 3 && status.leader.is_some()
    };
    while cluster.nodes.iter().filter(|node| settled(node)).count() < 2 {
        pause(until).await;
    }
    drop(gone);
    network.heal();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_is_to_vote_does_so_under_any_leader_when_it_has_caught_up() {
    let mut cluster = Cluster::start(3).await;
    let (place, starting) = waiting_node().await;
    let at = cluster.leader().await;
    let id = add_voter(cluster.nodes[at].clone(), place.addr.clone()).await;
    // Drop the leader without a shutdown, so that it can't transfer leadership.
    drop(cluster.nodes.remove(at));
    let node = starting.await.unwrap();
    let until = deadline();
    while !node.status().members.iter().any(|member| member.id == id && member.voter) {
        pause(until).await;
    }
    cluster.nodes.push(node);
    cluster.stop().await;
}

/// Adds a fourth node to a high-latency cluster. Isolates the leader as soon as `is_written` holds,
/// before that entry reaches another voter (unless the machine is very busy). Returns the remaining
/// cluster, and the new node once it has started.
async fn add_with_lost_leader(
    is_written: impl Fn(&[MemberStatus]) -> bool,
) -> (Cluster, Place, Node) {
    let network = Network::new(Duration::from_millis(200));
    let mut cluster = Cluster::start_adjusted(3, |_, config, seams| {
        config.timers = Timers::REGIONS;
        network.take_in(&config.peer_addr, seams);
    })
    .await;
    let (place, listener) = Place::new().await;
    let mut config = place.config();
    config.bootstrap_expect = 0;
    config.timers = Timers::REGIONS;
    let mut seams = place.seams(Some(listener));
    network.take_in(&place.addr, &mut seams);
    let starting = tokio::spawn(async move { Node::start(config, seams).await.unwrap() });
    let at = cluster.leader().await;
    let leader = cluster.nodes[at].clone();
    let adding = tokio::spawn(add_voter(leader, place.addr.clone()));
    let until = deadline();
    while !is_written(&cluster.nodes[at].status().members) {
        pause(until).await;
    }
    let lost = (cluster.places.remove(at), cluster.nodes.remove(at));
    // The new node talks to the lost leader only, and is not elected.
    let ways = cluster.places.iter().flat_map(|other| {
        let alone = [&lost.0, &place].into_iter();
        alone.flat_map(|one| [(&*one.addr, &*other.addr), (&*other.addr, &*one.addr)])
    });
    network.cut(ways);
    cluster.leader().await;
    adding.abort();
    drop(lost);
    network.heal();
    (cluster, place, starting.await.unwrap())
}

/// Adds a voter, retrying on failure as an operator would.
async fn add_voter(leader: Node, address: String) -> u64 {
    let until = deadline();
    loop {
        let member = Member { peer_addr: address.clone(), client_addr: String::new() };
        match leader.add_voter(member, deadline()).await {
            Ok(id) => return id,
            // The new node may not be listening yet, or has just been added.
            Err(MembersError::Refused(_) | MembersError::Lagging { .. }) => pause(until).await,
            Err(error) => panic!("{error}"),
        }
    }
}

async fn votes(node: &Node) {
    let until = deadline();
    let is_voter = |node: &Node| {
        let status = node.status();
        status.members.iter().any(|member| member.id == status.node && member.voter)
    };
    while !is_voter(node) {
        pause(until).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_be_added_again_if_its_addition_was_lost_with_the_leader() {
    let (cluster, place, node) = add_with_lost_leader(|members| members.len() == 4).await;
    let leader = cluster.nodes[cluster.leader().await].clone();
    assert_eq!(add_voter(leader, place.addr.clone()).await, node.id());
    votes(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_that_is_to_vote_does_so_even_if_its_promotion_was_lost_with_the_leader() {
    let promoted = |members: &[MemberStatus]| members.iter().filter(|it| it.voter).count() == 4;
    let (cluster, _place, node) = add_with_lost_leader(promoted).await;
    // The new node may still have the lost promotion in its log, so check the leader first.
    let leader = cluster.nodes[cluster.leader().await].clone();
    let until = deadline();
    while !promoted(&leader.status().members) {
        pause(until).await;
    }
    votes(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_says_so_and_leaves_the_others_alone() {
    let mut cluster = Cluster::start(4).await;
    let family = family(&cluster.nodes[0]).await;
    let at = cluster.leader().await;
    let running = (at + 1) % 4;
    let stopped = (at + 2) % 4;
    cluster.nodes[stopped].shutdown().await;
    for gone in [stopped, running] {
        let id = cluster.nodes[gone].id();
        cluster.nodes[at].remove(id, deadline()).await.unwrap();
    }
    let term = cluster.nodes[at].status().term;
    // One node learns of its removal while running, the other at its restart.
    cluster.restart(stopped).await;
    for gone in [running, stopped] {
        let node = &cluster.nodes[gone];
        let mut health = node.health();
        let removed = health.wait_for(|health| matches!(health, Health::Removed(_)));
        let removed =
            tokio::time::timeout(WAIT, removed).await.expect("it learns of its removal").unwrap();
        let Health::Removed(why) = &*removed else { unreachable!() };
        assert!(why.contains(&format!("node {} was removed", node.id())), "{why}");
    }
    let refused = cluster.nodes[running].propose(family.rotate().0, deadline()).await.unwrap_err();
    assert!(matches!(refused, ProposeError::NotServing { .. }), "{refused:?}");
    insist(&cluster.nodes[at], family.rotate().0).await;
    assert_eq!(cluster.nodes[at].status().term, term, "nobody stood for election");
    cluster.stop().await;
}
