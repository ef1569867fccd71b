//! Tests of membership changes.

use std::time::Duration;

use jeton_core::ids::Generation;
use jeton_raft::{
    Consistency, Member, MemberStatus, MembershipError, Node, NodeHealth, ProposeError, Timers,
};

use crate::harness::{
    Cluster, NodeSlot, TEST_TIMEOUT, create_tenant, create_tenant_and_family, poll_delay,
    propose_ok, propose_with_retry, purge_log, read, test_deadline,
};
use crate::network::Network;

/// Starts an empty node that waits to be added.
async fn start_empty_node() -> (NodeSlot, tokio::task::JoinHandle<Node>) {
    let (slot, listener) = NodeSlot::new().await;
    let mut config = slot.config();
    config.bootstrap_expect = 0;
    let dependencies = slot.dependencies(Some(listener));
    let startup = tokio::spawn(async move { Node::start(config, dependencies).await.unwrap() });
    (slot, startup)
}

async fn add_learner(cluster: &Cluster, slot: &NodeSlot) -> u64 {
    let leader = &cluster.nodes[cluster.leader().await];
    let member = Member { peer_addr: slot.addr.clone(), client_addr: String::new() };
    let deadline = test_deadline();
    loop {
        match leader.add_learner(member.clone(), test_deadline()).await {
            Ok(id) => return id,
            // The new node may not listen yet.
            Err(jeton_raft::MembershipError::Refused(_)) => poll_delay(deadline).await,
            Err(error) => panic!("{error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_catches_up_from_base_file_and_is_promoted() {
    let mut cluster = Cluster::start(3).await;
    let mut family = create_tenant_and_family(&cluster.nodes[0]).await;
    for _ in 0..20 {
        let (rotate, next) = family.rotate();
        propose_ok(&cluster.nodes[0], rotate).await;
        family.head = next;
    }

    // Purge all logs, so that the new node can only catch up from a base file.
    for node in &cluster.nodes {
        purge_log(node).await;
    }

    let (slot, startup) = start_empty_node().await;
    let id = add_learner(&cluster, &slot).await;
    let node = startup.await.unwrap();
    assert_eq!(node.id(), id);
    let view = read(&node, &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(20));
    assert!(node.status().base.is_some(), "the learner must have received a base file");

    let deadline = test_deadline();
    while cluster.nodes[cluster.leader().await].promote(id, test_deadline()).await.is_err() {
        poll_delay(deadline).await;
    }
    let is_voter = |node: &Node| node.status().members.iter().any(|m| m.id == id && m.voter);
    let deadline = test_deadline();
    while !is_voter(&node) {
        poll_delay(deadline).await;
    }

    cluster.slots.push(slot);
    cluster.nodes.push(node);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_receives_a_new_base_file_only_if_the_log_is_long() {
    const LOG_BYTES_MAX: u64 = 32 * 1024;
    for (log_percent, new_bases) in [(5, 0), (70, 1)] {
        let mut cluster = Cluster::start_with_config(1, |_, config, dependencies| {
            config.base_bytes_min = LOG_BYTES_MAX;
            dependencies.permit_bytes_min = 0;
        })
        .await;
        let leader = &cluster.nodes[0];
        let mut family = create_tenant_and_family(leader).await;
        purge_log(leader).await;

        let before = leader.status();
        while leader.status().log.bytes - before.log.bytes < LOG_BYTES_MAX * log_percent / 100 {
            let (rotate, next) = family.rotate();
            propose_ok(leader, rotate).await;
            family.head = next;
        }

        let (slot, startup) = start_empty_node().await;
        add_learner(&cluster, &slot).await;
        let learner = startup.await.unwrap();
        let view = read(&learner, &family, Consistency::Linearizable).await.unwrap();
        assert_eq!(view.generation, family.head.generation);
        assert_eq!(leader.status().bases - before.bases, new_bases);
        // The learner may have built a base file of its own since.
        assert!(learner.status().base >= leader.status().base);

        cluster.slots.push(slot);
        cluster.nodes.push(learner);
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_keeps_serving_after_member_removal() {
    let mut cluster = Cluster::start(3).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;

    let leader = cluster.leader().await;
    let removed_index = (leader + 1) % 3;
    let id = cluster.nodes[removed_index].id();
    cluster.nodes[leader].remove(id, test_deadline()).await.unwrap();
    cluster.nodes[removed_index].shutdown().await;

    let node = cluster.nodes[leader].clone();
    assert!(node.status().members.iter().all(|member| member.id != id));
    let (rotate, _) = family.rotate();
    propose_with_retry(&node, rotate).await;
    cluster.nodes.remove(removed_index);
    cluster.stop().await;
}

/// Returns the number of voters that the leader reports.
async fn voter_count(cluster: &Cluster) -> usize {
    let status = cluster.nodes[cluster.leader().await].status();
    status.members.iter().filter(|member| member.voter).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_would_stop_the_cluster_is_refused_before_it_is_written() {
    let cluster = Cluster::start_steady(3).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    let leader_index = cluster.leader().await;
    let leader = &cluster.nodes[leader_index];
    let stopped_node = &cluster.nodes[(leader_index + 1) % 3];
    let healthy_node = &cluster.nodes[(leader_index + 2) % 3];
    stopped_node.shutdown().await;

    let removal_error = leader.remove(healthy_node.id(), test_deadline()).await.unwrap_err();
    assert_eq!(
        removal_error,
        MembershipError::WouldStop { silent: vec![stopped_node.id()], voters: 2 }
    );
    let message = removal_error.to_string();
    assert!(message.contains(&format!("node {} does not answer", stopped_node.id())), "{message}");
    assert!(message.contains(&format!("jeton cluster remove {}", stopped_node.id())), "{message}");

    // The refused membership change was not written to the log. So the cluster still works, and
    // tolerates the same failures as before.
    propose_with_retry(leader, family.rotate().0).await;
    assert_eq!(voter_count(&cluster).await, 3);

    // Removing the stopped node first is safe.
    leader.remove(stopped_node.id(), test_deadline()).await.unwrap();
    leader.remove(healthy_node.id(), test_deadline()).await.unwrap();
    propose_with_retry(leader, family.rotate().0).await;
    assert_eq!(voter_count(&cluster).await, 1);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_transfer_to_unreachable_node_is_refused() {
    let cluster = Cluster::start_steady(3).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    let leader_index = cluster.leader().await;
    let leader = &cluster.nodes[leader_index];
    let stopped_node = &cluster.nodes[(leader_index + 1) % 3];
    let term = leader.status().term;
    stopped_node.shutdown().await;

    let transfer_result = leader.transfer_leader(stopped_node.id(), test_deadline()).await;
    assert_eq!(transfer_result, Err(MembershipError::Unreachable(stopped_node.id())));

    propose_with_retry(leader, family.rotate().0).await;
    assert_eq!(leader.status().term, term, "the leader must not change");

    // A voter qualifies only if it responds within two heartbeat intervals.
    let deadline = test_deadline();
    let target = loop {
        match leader.transfer_target().await {
            Err(MembershipError::NoTransferTarget) => poll_delay(deadline).await,
            result => break result,
        }
    };
    assert_eq!(target, Ok(cluster.nodes[(leader_index + 2) % 3].id()));
    cluster.stop().await;
}

/// The leader crashes before it knows that its change is committed.
#[tokio::test(flavor = "multi_thread")]
async fn new_leader_completes_interrupted_membership_change() {
    let network = Network::new(Duration::from_millis(200));
    let mut cluster = Cluster::start_with_config(4, |_, config, dependencies| {
        config.timers = Timers::REGIONS;
        network.attach(&config.peer_addr, dependencies);
    })
    .await;
    propose_ok(&cluster.nodes[0], create_tenant(0)).await;

    let leader_index = cluster.leader().await;
    let leader = cluster.nodes[leader_index].clone();
    let removed_id = cluster.nodes[(leader_index + 1) % 4].id();
    let other_indexes: Vec<_> = (0..4).filter(|other| *other != leader_index).collect();
    let removal_task =
        tokio::spawn(async move { leader.remove(removed_id, test_deadline()).await });
    let deadline = test_deadline();
    // A voter that remains must have the change, so that the next leader can complete it.
    let has_change = |node: &Node| node.id() != removed_id && node.status().members.len() == 3;
    while !other_indexes.iter().any(|other| has_change(&cluster.nodes[*other])) {
        poll_delay(deadline).await;
    }

    // Disconnect the leader while the followers' acknowledgements are still on their way.
    let leader_addr = cluster.slots[leader_index].addr.as_str();
    let links = other_indexes.iter().map(|other| cluster.slots[*other].addr.as_str());
    network.block(links.flat_map(|other| [(leader_addr, other), (other, leader_addr)]));
    removal_task.abort();
    let old_leader = cluster.nodes.remove(leader_index);

    let deadline = test_deadline();
    let is_change_complete = |node: &Node| {
        let status = node.status();
        !status.changing && status.members.len() == 3 && status.leader.is_some()
    };
    while cluster.nodes.iter().filter(|node| is_change_complete(node)).count() < 2 {
        poll_delay(deadline).await;
    }

    drop(old_leader);
    network.heal();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_is_being_added_as_voter_is_promoted_even_if_the_leader_crashes() {
    let mut cluster = Cluster::start(3).await;
    let (slot, startup) = start_empty_node().await;
    let leader_index = cluster.leader().await;
    let id = add_voter(cluster.nodes[leader_index].clone(), slot.addr.clone()).await;

    // Drop the leader without a shutdown, so that it can't transfer leadership.
    drop(cluster.nodes.remove(leader_index));

    let node = startup.await.unwrap();
    let deadline = test_deadline();
    while !node.status().members.iter().any(|member| member.id == id && member.voter) {
        poll_delay(deadline).await;
    }
    cluster.nodes.push(node);
    cluster.stop().await;
}

/// Starts adding a fourth node to a high-latency cluster, and isolates the leader as soon as
/// `is_written` is true for its member list. The leader's membership entry then reaches no other
/// voter, unless the machine is very busy. Returns the remaining cluster, and the new node once it
/// has started.
async fn add_with_lost_leader(
    is_written: impl Fn(&[MemberStatus]) -> bool,
) -> (Cluster, NodeSlot, Node) {
    let network = Network::new(Duration::from_millis(200));
    let mut cluster = Cluster::start_with_config(3, |_, config, dependencies| {
        config.timers = Timers::REGIONS;
        network.attach(&config.peer_addr, dependencies);
    })
    .await;

    let (slot, listener) = NodeSlot::new().await;
    let mut config = slot.config();
    config.bootstrap_expect = 0;
    config.timers = Timers::REGIONS;
    let mut dependencies = slot.dependencies(Some(listener));
    network.attach(&slot.addr, &mut dependencies);
    let startup = tokio::spawn(async move { Node::start(config, dependencies).await.unwrap() });

    let leader_index = cluster.leader().await;
    let leader = cluster.nodes[leader_index].clone();
    let add_task = tokio::spawn(add_voter(leader, slot.addr.clone()));
    let deadline = test_deadline();
    while !is_written(&cluster.nodes[leader_index].status().members) {
        poll_delay(deadline).await;
    }

    let old_leader = (cluster.slots.remove(leader_index), cluster.nodes.remove(leader_index));
    // Isolate the new node together with the old leader, so that the new node can't be elected.
    let links = cluster.slots.iter().flat_map(|other| {
        let isolated_nodes = [&old_leader.0, &slot].into_iter();
        isolated_nodes
            .flat_map(|source| [(&*source.addr, &*other.addr), (&*other.addr, &*source.addr)])
    });
    network.block(links);

    cluster.leader().await;
    add_task.abort();
    drop(old_leader);
    network.heal();
    (cluster, slot, startup.await.unwrap())
}

/// Adds a voter, retrying on failure as an operator would.
async fn add_voter(leader: Node, address: String) -> u64 {
    let deadline = test_deadline();
    loop {
        let member = Member { peer_addr: address.clone(), client_addr: String::new() };
        match leader.add_voter(member, test_deadline()).await {
            Ok(id) => return id,
            // The new node may not be listening yet, or has just been added.
            Err(MembershipError::Refused(_) | MembershipError::Lagging { .. }) => {
                poll_delay(deadline).await
            }
            Err(error) => panic!("{error}"),
        }
    }
}

async fn wait_until_voter(node: &Node) {
    let deadline = test_deadline();
    let is_voter = |node: &Node| {
        let status = node.status();
        status.members.iter().any(|member| member.id == status.node && member.voter)
    };
    while !is_voter(node) {
        poll_delay(deadline).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn adding_a_node_can_be_retried_after_the_leader_fails() {
    let (cluster, slot, node) = add_with_lost_leader(|members| members.len() == 4).await;
    let leader = cluster.nodes[cluster.leader().await].clone();
    assert_eq!(add_voter(leader, slot.addr.clone()).await, node.id());
    wait_until_voter(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_repeats_an_uncommitted_learner_promotion() {
    let is_promoted =
        |members: &[MemberStatus]| members.iter().filter(|member| member.voter).count() == 4;
    let (cluster, _slot, node) = add_with_lost_leader(is_promoted).await;
    // The new node may already consider itself a voter, because of the old leader's uncommitted
    // entry in its log. So first wait until the new leader lists the node as a voter.
    let leader = cluster.nodes[cluster.leader().await].clone();
    let deadline = test_deadline();
    while !is_promoted(&leader.status().members) {
        poll_delay(deadline).await;
    }
    wait_until_voter(&node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_node_reports_removal_and_starts_no_election() {
    let mut cluster = Cluster::start(4).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    let leader_index = cluster.leader().await;
    let running_index = (leader_index + 1) % 4;
    let stopped_index = (leader_index + 2) % 4;

    cluster.nodes[stopped_index].shutdown().await;
    for removed_index in [stopped_index, running_index] {
        let id = cluster.nodes[removed_index].id();
        cluster.nodes[leader_index].remove(id, test_deadline()).await.unwrap();
    }
    let term = cluster.nodes[leader_index].status().term;

    // One node learns of its removal while running, the other at its restart.
    cluster.restart(stopped_index).await;
    for removed_index in [running_index, stopped_index] {
        let node = &cluster.nodes[removed_index];
        let mut health = node.health();
        let wait_for_removal = health.wait_for(|health| matches!(health, NodeHealth::Removed(_)));
        let health_after_removal = tokio::time::timeout(TEST_TIMEOUT, wait_for_removal)
            .await
            .expect("the node should learn of its removal")
            .unwrap();
        let NodeHealth::Removed(reason) = &*health_after_removal else { unreachable!() };
        assert!(reason.contains(&format!("node {} was removed", node.id())), "{reason}");
    }

    let refused =
        cluster.nodes[running_index].propose(family.rotate().0, test_deadline()).await.unwrap_err();
    assert!(matches!(refused, ProposeError::NotServing { .. }), "{refused:?}");

    propose_with_retry(&cluster.nodes[leader_index], family.rotate().0).await;
    assert_eq!(cluster.nodes[leader_index].status().term, term, "an election was started");
    cluster.stop().await;
}
