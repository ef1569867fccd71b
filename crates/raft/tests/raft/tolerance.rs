//! Tests that all nodes report partial failures, and how many more nodes the cluster can lose.

use std::sync::Arc;
use std::time::Duration;

use jeton_raft::{HealthProblem, Node, NodeStatus};

use crate::full_disk::put_record;
use crate::hanging_disk::HangingDisk;
use crate::harness::{
    Cluster, create_tenant_and_family, poll_delay, propose_with_retry, test_deadline,
};
use crate::network::{LinkLimit, Network};
use crate::partial_failures::lengthen_election_timeouts;

async fn wait_for_status(node: &Node, condition: impl Fn(&NodeStatus) -> bool) -> NodeStatus {
    let deadline = test_deadline();
    loop {
        let status = node.status();
        if condition(&status) {
            return status;
        }
        poll_delay(deadline).await;
    }
}

async fn wait_for_tolerance(cluster: &Cluster, tolerance: u32) {
    for node in &cluster.nodes {
        wait_for_status(node, |status| status.failure_tolerance == Some(tolerance)).await;
    }
}

async fn start_on_disks(disks: &[HangingDisk]) -> Cluster {
    Cluster::start_with_dependencies(disks.len(), |index, dependencies| {
        dependencies.disk = Arc::new(disks[index].clone());
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_disks_of_a_leader_and_a_follower_are_reported_in_an_idle_cluster() {
    let disks: Vec<_> = (0..5).map(|_| HangingDisk::new()).collect();
    let cluster = start_on_disks(&disks).await;
    wait_for_tolerance(&cluster, 2).await;

    let leader = cluster.leader().await;
    let hung = [leader, (leader + 1) % 5];
    let hung_ids = hung.map(|index| cluster.nodes[index].id());
    let hangs = [disks[hung[0]].hang().await, disks[hung[1]].hang().await];

    for node in cluster.nodes.iter().filter(|node| !hung_ids.contains(&node.id())) {
        let status = wait_for_status(node, |status| {
            let mut members = status.members.iter();
            members.all(|member| member.healthy == Some(!hung_ids.contains(&member.id)))
        })
        .await;
        assert_eq!(status.failure_tolerance, Some(0));
        assert!(!status.problems.contains(&HealthProblem::CommitsStalled));
    }

    drop(hangs);
    wait_for_tolerance(&cluster, 2).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_cannot_commit_reports_a_critical_problem() {
    let disks = [HangingDisk::new()];
    let cluster = start_on_disks(&disks).await;
    let node = &cluster.nodes[0];
    let status = wait_for_status(node, |status| status.problems.is_empty()).await;
    assert_eq!(status.failure_tolerance, Some(0), "a single node is healthy without tolerance");

    let hang = disks[0].hang().await;
    wait_for_status(node, |status| status.problems.contains(&HealthProblem::CommitsStalled)).await;

    drop(hang);
    wait_for_status(node, |status| status.problems.is_empty()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_behind_a_slow_link_and_a_small_mtu_are_reported() {
    let network = Network::new(Duration::ZERO);
    let cluster = Cluster::start_with_config(5, |_, config, dependencies| {
        network.attach(&config.peer_addr, dependencies);
    })
    .await;
    create_tenant_and_family(&cluster.nodes[0]).await;

    let leader = cluster.leader().await;
    let impaired = [(leader + 1) % 5, (leader + 2) % 5];
    for source in &cluster.slots {
        let [slow, lossy] = impaired.map(|index| &cluster.slots[index].addr);
        network.limit(&source.addr, slow, LinkLimit::BytesPerSecond(40_000));
        network.limit(&source.addr, lossy, LinkLimit::PacketBytes(8_000));
    }
    for number in 0..64 {
        propose_with_retry(&cluster.nodes[leader], put_record(number)).await;
    }

    let status = wait_for_status(&cluster.nodes[leader], |status| {
        status.problems.iter().filter(|problem| problem.kind().name() == "member_behind").count()
            == 2
    })
    .await;
    assert_eq!(status.failure_tolerance, Some(0));
    for member in &status.members {
        let is_impaired = impaired.iter().any(|index| cluster.nodes[*index].id() == member.id);
        assert_eq!(member.healthy, Some(!is_impaired), "{:?}", status.problems);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_link_between_followers_lowers_the_reported_failure_tolerance_to_zero() {
    let network = Network::new(Duration::ZERO);
    let cluster = Cluster::start_with_config(3, |_, config, dependencies| {
        lengthen_election_timeouts(config);
        network.attach(&config.peer_addr, dependencies);
    })
    .await;

    let leader = cluster.leader().await;
    let first = cluster.slots[(leader + 1) % 3].addr.as_str();
    let second = cluster.slots[(leader + 2) % 3].addr.as_str();
    network.block([(first, second), (second, first)]);
    for node in &cluster.nodes {
        let status = wait_for_status(node, |status| {
            status.problems.iter().any(|problem| problem.kind().name() == "member_cut_off")
        })
        .await;
        assert_eq!(status.failure_tolerance, Some(0));
    }

    // Without the leader, the two followers could not form a majority.
    let leader = &cluster.nodes[leader];
    let refusal = leader.remove(leader.id(), test_deadline()).await.unwrap_err().to_string();
    assert!(refusal.contains("would stop without node"), "{refusal}");

    network.heal();
    wait_for_tolerance(&cluster, 1).await;
    cluster.stop().await;
}
