//! Tests of files that are damaged or deleted, and of their repair.

use std::path::{Path, PathBuf};

use jeton_core::ids::Generation;
use jeton_raft::{Consistency, Member, Node, NodeHealth, StartError};
use jeton_storage::disk::{Disk as _, RealDisk};
use jeton_storage::state::StateEngine;

use crate::harness::{
    Cluster, NodeSlot, create_tenant_and_family, poll_delay, propose_with_retry, purge_log, read,
    start_single_node, test_deadline,
};

#[tokio::test(flavor = "multi_thread")]
async fn leader_repairs_the_base_file_that_a_new_member_refuses() {
    let (slot, leader) = start_single_node().await;
    let family = create_tenant_and_family(&leader).await;
    purge_log(&leader).await;
    let (base_index, base_bytes) = leader.status().base.unwrap();
    let base = slot.config().data_dir.join(format!("state/base-{base_index:020}"));
    RealDisk.open(&base).unwrap().write_at(b"damage", base_bytes - 100).unwrap();

    let (new_slot, listener) = NodeSlot::new().await;
    let mut config = new_slot.config();
    config.bootstrap_expect = 0;
    config.join = vec![slot.addr.clone()];
    let member =
        Member { peer_addr: new_slot.addr.clone(), client_addr: config.client_addr.clone() };
    let (new_node, added) = tokio::join!(
        Node::start(config, new_slot.dependencies(Some(listener))),
        leader.add_learner(member, test_deadline()),
    );
    added.unwrap();
    let new_node = new_node.unwrap();
    new_node.wait_ready(test_deadline()).await.unwrap();
    read(&new_node, &family, Consistency::Linearizable).await.unwrap();
    new_node.shutdown().await;
    leader.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_fails_when_its_data_directory_is_emptied() {
    let (slot, node) = start_single_node().await;
    let deadline = test_deadline();
    while let Err(error) = RealDisk.remove_dir_all(&slot.config().data_dir) {
        // The node may create a file during the deletion.
        assert_eq!(error.kind(), std::io::ErrorKind::DirectoryNotEmpty);
        poll_delay(deadline).await;
    }
    while !matches!(node.status().health, NodeHealth::Failed(_)) {
        poll_delay(deadline).await;
    }
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_node_replaces_a_damaged_log_so_that_it_can_restart() {
    let mut cluster = Cluster::start(1).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    let data_dir = cluster.slots[0].config().data_dir;
    let [live_segment, blank_segment] = [1, 2].map(|n| data_dir.join(format!("log/log-{n:016}")));

    RealDisk.open(&live_segment).unwrap().write_at(b"damage", 100).unwrap();
    // The missing file makes the node verify all others.
    let deadline = test_deadline();
    while RealDisk.remove(&blank_segment).is_err() {
        poll_delay(deadline).await;
    }
    while live_segment.exists() {
        poll_delay(deadline).await;
    }

    cluster.restart(0).await;
    read(&cluster.nodes[0], &family, Consistency::Linearizable).await.unwrap();
    cluster.stop().await;
}

/// Leaves a node with a corrupt base file, no fallback and a purged log. Returns the file's path.
async fn corrupt_only_base(cluster: &Cluster, index: usize) -> PathBuf {
    let node = &cluster.nodes[index];
    node.read_point(Consistency::Linearizable, test_deadline()).await.unwrap();
    node.compact_log().await.unwrap();
    let (base_index, _) = node.status().base.unwrap();
    let deadline = test_deadline();
    while node.status().first_log <= base_index {
        poll_delay(deadline).await;
    }

    // Delete the fallback without the node's knowledge, or it would build the next base at once.
    let dir = cluster.slots[index].config().data_dir.join("state");
    for name in RealDisk.list(&dir).unwrap().iter().filter(|name| name.starts_with("redo-")) {
        RealDisk.remove(&dir.join(name)).unwrap();
    }
    let base = dir.join(format!("base-{base_index:020}"));
    corrupt_rows(&base);
    base
}

fn corrupt_rows(path: &Path) {
    let file = RealDisk.open(path).unwrap();
    file.write_at(b"damage", file.len().unwrap() - 100).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn running_leader_repairs_its_only_base_file_from_a_follower() {
    for engine in [StateEngine::Native, StateEngine::Sled] {
        let mut cluster =
            Cluster::start_with_config(3, |_, config, _| config.state_engine = engine).await;
        let family = create_tenant_and_family(&cluster.nodes[0]).await;
        let leader = cluster.leader().await;
        let base = corrupt_only_base(&cluster, leader).await;
        propose_with_retry(&cluster.nodes[leader], family.rotate().0).await;

        // The build runs into the damage, unless a periodic check has repaired it already.
        let _ = cluster.nodes[leader].compact_log().await;
        let deadline = test_deadline();
        while base.exists() {
            poll_delay(deadline).await;
        }
        assert_eq!(cluster.nodes[leader].status().health, NodeHealth::Serving);

        cluster.restart(leader).await;
        let view = read(&cluster.nodes[leader], &family, Consistency::Linearizable).await.unwrap();
        assert_eq!(view.generation, Generation(1));
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_lost_its_state_fetches_it_from_a_peer_at_startup_and_stays_a_voter() {
    let mut cluster = Cluster::start(3).await;
    let mut family = create_tenant_and_family(&cluster.nodes[0]).await;
    let damaged = cluster.leader().await;
    let other = (damaged + 1) % 3;
    let base = corrupt_only_base(&cluster, damaged).await;
    cluster.nodes[damaged].shutdown().await;
    let (rotate, next) = family.rotate();
    propose_with_retry(&cluster.nodes[other], rotate).await;
    family.head = next;

    // The others are ahead, in a later term. Only the damaged file's header has their addresses.
    cluster.try_restart_with_config(damaged, |config, _| config.join.clear()).await.unwrap();
    let view = read(&cluster.nodes[damaged], &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(1));

    // Now the whole directory of the state is gone.
    cluster.nodes[damaged].shutdown().await;
    RealDisk.remove_dir_all(base.parent().unwrap()).unwrap();
    cluster
        .try_restart_with_config(damaged, |config, _| config.state_engine = StateEngine::Sled)
        .await
        .unwrap();

    cluster.nodes[other].shutdown().await;
    propose_with_retry(&cluster.nodes[damaged], family.rotate().0).await;
    let view = read(&cluster.nodes[damaged], &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(2));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_peers_keeps_its_damaged_base_file_and_refuses_to_start() {
    let mut cluster = Cluster::start(1).await;
    create_tenant_and_family(&cluster.nodes[0]).await;
    let base = corrupt_only_base(&cluster, 0).await;

    let error = cluster.try_restart(0, |_| {}).await.unwrap_err();
    assert!(matches!(error, StartError::State(_)), "{error}");
    assert!(base.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_replaces_a_corrupt_redo_file_without_a_restart() {
    let (slot, node) = start_single_node().await;
    let family = create_tenant_and_family(&node).await;
    node.checkpoint().await.unwrap();
    let dir = slot.config().data_dir.join("state");
    let names = RealDisk.list(&dir).unwrap();
    let redo = dir.join(names.iter().find(|name| name.starts_with("redo-")).unwrap());

    corrupt_rows(&redo);
    node.compact_log().await.unwrap_err();
    let deadline = test_deadline();
    while redo.exists() {
        poll_delay(deadline).await;
    }
    node.compact_log().await.unwrap();
    read(&node, &family, Consistency::Linearizable).await.unwrap();
    node.shutdown().await;
}
