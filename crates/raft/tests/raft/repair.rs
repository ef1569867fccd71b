//! Tests of files that are damaged or deleted while their node runs.

use jeton_raft::{Consistency, Health, Member, Node};
use jeton_storage::disk::{Disk as _, RealDisk};

use crate::harness::{
    Cluster, NodeSlot, create_tenant_and_family, poll_delay, read, start_single_node, test_deadline,
};

#[tokio::test(flavor = "multi_thread")]
async fn leader_repairs_the_base_file_that_a_new_member_refuses() {
    let (slot, leader) = start_single_node().await;
    let family = create_tenant_and_family(&leader).await;
    leader.rebase().await.unwrap();
    let (base_index, base_bytes) = leader.status().base.unwrap();
    let deadline = test_deadline();
    while leader.status().first_log <= base_index {
        poll_delay(deadline).await;
    }
    let base = slot.config().data_dir.join(format!("state/base-{base_index:020}"));
    RealDisk.open(&base).unwrap().write_at(b"damage", base_bytes - 100).unwrap();

    let (new_slot, listener) = NodeSlot::new().await;
    let mut config = new_slot.config();
    config.bootstrap_expect = 0;
    config.join = vec![slot.addr.clone()];
    let member =
        Member { peer_addr: new_slot.addr.clone(), client_addr: config.client_addr.clone() };
    let (new_node, added) = tokio::join!(
        Node::start(config, new_slot.seams(Some(listener))),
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
    RealDisk.remove_dir_all(&slot.config().data_dir).unwrap();
    let deadline = test_deadline();
    while !matches!(node.status().health, Health::Failed(_)) {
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
