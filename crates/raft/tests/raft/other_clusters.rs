//! Tests of a cluster that has formed while an older cluster still exists.

use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::UnixMs;
use jeton_raft::{
    Clock, Node, NodeConfig, NodeDependencies, ProblemKind, ProposeError, SystemClock,
};
use tokio::time::Instant;

use crate::harness::{
    Cluster, Family, create_tenant, create_tenant_and_family, new_family, poll_delay, propose_ok,
    propose_with_retry, start_single_node, test_deadline, wait_for_alarm,
};
use crate::recover::recover_and_start;

#[tokio::test(flavor = "multi_thread")]
async fn all_members_remember_that_their_cluster_is_a_duplicate() {
    let (slot, older) = start_single_node().await;
    propose_ok(&older, create_tenant(0)).await;
    let mut duplicate_cluster = Cluster::start(3).await;

    // Only one member contacts the older cluster, but every member must record it in a file.
    duplicate_cluster
        .try_restart_with_config(0, |config, _| config.join.push(slot.addr.clone()))
        .await
        .unwrap();
    for slot in &duplicate_cluster.slots {
        let file = slot.config().data_dir.join("YIELDED");
        let deadline = test_deadline();
        while !file.exists() {
            poll_delay(deadline).await;
        }
    }

    // Restarted members still know of the older cluster, even though that cluster and the member
    // that detected it are both stopped.
    older.shutdown().await;
    duplicate_cluster.nodes[0].shutdown().await;
    for index in [1, 2] {
        duplicate_cluster.restart(index).await;
        let reason = duplicate_cluster.nodes[index].duplicate_cluster_reason().unwrap();
        assert!(reason.contains(&older.cluster().to_string()), "{reason}");
    }

    // The operator lifts the restriction by listing the older cluster in `other_clusters`.
    for index in 0..3 {
        let restart = duplicate_cluster.try_restart_with_config(index, |config, _| {
            config.other_clusters = vec![older.cluster()];
        });
        restart.await.unwrap();
    }

    for node in &duplicate_cluster.nodes {
        node.wait_ready(test_deadline()).await.unwrap();
        assert_eq!(node.duplicate_cluster_reason(), None);
    }
    duplicate_cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_cluster_keeps_refusing_logins_while_a_member_restarts() {
    let (slot, older) = start_single_node().await;
    propose_ok(&older, create_tenant(0)).await;
    let mut second_cluster = Cluster::start(3).await;
    create_tenant_and_family(&second_cluster.nodes[0]).await;

    let join_older = |config: &mut NodeConfig, _: &mut _| config.join.push(slot.addr.clone());
    second_cluster.try_restart_with_config(0, join_older).await.unwrap();
    let deadline = test_deadline();
    for node in &second_cluster.nodes {
        let log_in = || node.propose(Family::new().create(), test_deadline());
        while !matches!(log_in().await, Err(ProposeError::OlderCluster { .. })) {
            poll_delay(deadline).await;
        }
    }

    // Restart the member that detected the older cluster. The other two must keep refusing logins.
    second_cluster.try_restart_with_config(0, join_older).await.unwrap();
    let restarted_at = Instant::now();
    while restarted_at.elapsed() < Duration::from_millis(2_500) {
        for node in &second_cluster.nodes[1..] {
            let login = node.propose(Family::new().create(), test_deadline()).await;
            assert!(matches!(login, Err(ProposeError::OlderCluster { .. })), "{login:?}");
        }
        poll_delay(test_deadline()).await;
    }

    older.shutdown().await;
    second_cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn older_cluster_at_a_members_host_name_raises_an_alarm_but_logins_continue() {
    let (slot, stranger) = start_single_node().await;
    create_tenant_and_family(&stranger).await;
    stranger.shutdown().await;
    let cluster = Cluster::start_with_config(3, |_, config, _| {
        for address in config.join.iter_mut().chain([&mut config.peer_addr]) {
            *address = address.replace("127.0.0.1", "localhost");
        }
    })
    .await;
    create_tenant_and_family(&cluster.nodes[0]).await;

    cluster.nodes[2].shutdown().await;
    let mut config = slot.config();
    config.peer_listen = cluster.slots[2].addr.parse().unwrap();
    let stranger = Node::start(config, slot.dependencies(None)).await.unwrap();
    for node in &cluster.nodes[..2] {
        wait_for_alarm(node, ProblemKind::OtherCluster).await;
        assert_eq!(node.duplicate_cluster_reason(), None);
        propose_with_retry(node, Family::new().create()).await;
    }
    stranger.shutdown().await;
    cluster.stop().await;
}

/// A clock that is two hours ahead, so that a cluster no longer counts as new.
#[derive(Debug)]
struct LaterClock;

impl Clock for LaterClock {
    fn wall(&self) -> UnixMs {
        UnixMs(SystemClock.wall().0 + 2 * 3_600_000)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn established_cluster_reports_a_conflict_only_if_both_join_lists_name_the_other() {
    let mut older = Cluster::start(1).await;
    let mut younger = Cluster::start(1).await;
    create_tenant_and_family(&older.nodes[0]).await;
    create_tenant_and_family(&younger.nodes[0]).await;

    let name_older = |config: &mut NodeConfig, dependencies: &mut NodeDependencies| {
        config.join = older.peer_addresses();
        dependencies.clock = Arc::new(LaterClock);
    };
    younger.try_restart_with_config(0, name_older).await.unwrap();
    let node = &younger.nodes[0];
    node.wait_ready(test_deadline()).await.unwrap();
    wait_for_alarm(node, ProblemKind::OtherCluster).await;
    new_family(node).await;

    let name_younger = |config: &mut NodeConfig, _: &mut _| config.join = younger.peer_addresses();
    older.try_restart_with_config(0, name_younger).await.unwrap();
    wait_for_alarm(node, ProblemKind::OlderCluster).await;
    assert_eq!(node.duplicate_cluster_reason(), None, "one sighting is not final");
    older.stop().await;
    younger.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovered_cluster_reports_a_conflict_when_it_finds_its_original_still_running() {
    let (original_slot, original) = start_single_node().await;
    create_tenant_and_family(&original).await;
    original.shutdown().await;
    let (copy_slot, _, copy) = recover_and_start(&original_slot.config(), false).await;
    copy.shutdown().await;

    let original =
        Node::start(original_slot.config(), original_slot.dependencies(None)).await.unwrap();
    original.wait_ready(test_deadline()).await.unwrap();
    let mut config = copy_slot.config();
    config.join = vec![original_slot.addr.clone()];
    let mut dependencies = copy_slot.dependencies(None);
    dependencies.clock = Arc::new(LaterClock);
    let copy = Node::start(config, dependencies).await.unwrap();

    wait_for_alarm(&copy, ProblemKind::OlderCluster).await;
    original.shutdown().await;
    copy.shutdown().await;
}
