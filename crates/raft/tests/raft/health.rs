//! Tests of the readiness and reachability that nodes report.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jeton_core::command::{Operation, RevokeFamily};
use jeton_core::reply::Event;
use jeton_raft::peer::{Connector, TcpConnector};
use jeton_raft::{EventSink, HealthProblem, Node, NodeId, ProblemKind};
use jeton_storage::disk::MemDisk;
use parking_lot::{Condvar, Mutex};
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

use crate::harness::{
    Cluster, command, create_tenant_and_family, new_family, poll_delay, propose_with_retry,
    test_deadline,
};
use crate::network::Network;

/// Returns the kind of problem that makes a node unready, if any.
fn unready_reason(node: &Node) -> Option<&'static str> {
    node.status().why_not_ready().map(|problem| problem.kind().name())
}

async fn wait_until_unready(node: &Node, reason: &str) {
    let deadline = test_deadline();
    while unready_reason(node) != Some(reason) {
        poll_delay(deadline).await;
    }
}

async fn wait_until_ready(node: &Node) {
    let deadline = test_deadline();
    while unready_reason(node).is_some() {
        poll_delay(deadline).await;
    }
}

/// Waits until `node` reports the given reachability for `other`.
async fn wait_for_reachability(node: &Node, other: NodeId, reachable: bool) {
    let deadline = test_deadline();
    loop {
        let status = node.status();
        let member = status.members.iter().find(|member| member.id == other).unwrap();
        let is_reported_silent = status.problems.iter().any(
            |problem| matches!(problem, HealthProblem::MemberSilent { node, .. } if *node == other),
        );
        if member.reachable == Some(reachable) && is_reported_silent != reachable {
            assert_eq!(member.health.silent_ms.is_none(), reachable);
            return;
        }
        poll_delay(deadline).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_report_partitioned_follower_until_it_reconnects() {
    let network = Network::new(Duration::ZERO);
    let cluster = Cluster::start_with_config(3, |_, config, dependencies| {
        network.attach(&config.peer_addr, dependencies);
    })
    .await;

    let leader = cluster.leader().await;
    let isolated_index = (leader + 1) % 3;
    let other_index = (leader + 2) % 3;
    let address = |index: usize| cluster.slots[index].addr.as_str();
    for index in [leader, other_index] {
        network.block([
            (address(index), address(isolated_index)),
            (address(isolated_index), address(index)),
        ]);
    }

    wait_until_unready(&cluster.nodes[isolated_index], "leader_silent").await;
    let isolated_id = cluster.nodes[isolated_index].id();
    for index in [leader, other_index] {
        wait_for_reachability(&cluster.nodes[index], isolated_id, false).await;
        assert_eq!(unready_reason(&cluster.nodes[index]), None);
        wait_for_reachability(&cluster.nodes[isolated_index], cluster.nodes[index].id(), false)
            .await;
    }

    network.heal();
    wait_until_ready(&cluster.nodes[isolated_index]).await;
    for node in &cluster.nodes {
        wait_for_reachability(node, isolated_id, true).await;
        // Followers learn each member's lag from the leader.
        let deadline = test_deadline();
        while node.status().members.iter().any(|member| member.health.lag_entries != Some(0)) {
            poll_delay(deadline).await;
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_node_is_ready_during_full_partition() {
    let network = Network::new(Duration::ZERO);
    let cluster = Cluster::start_with_config(3, |_, config, dependencies| {
        network.attach(&config.peer_addr, dependencies);
    })
    .await;

    let addresses = cluster.peer_addresses();
    for from in &addresses {
        let other_addresses = addresses.iter().filter(|to| *to != from);
        network.block(other_addresses.map(|to| (from.as_str(), to.as_str())));
    }

    let deadline = test_deadline();
    while cluster.nodes.iter().any(|node| unready_reason(node).is_none()) {
        poll_delay(deadline).await;
    }

    network.heal();
    for node in &cluster.nodes {
        wait_until_ready(node).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_stay_ready_during_ordinary_failover() {
    let mut cluster = Cluster::start(3).await;
    let term = cluster.nodes[0].status().term;

    // Dropping the leader simulates a crash.
    cluster.nodes.remove(cluster.leader().await);
    let deadline = test_deadline();
    // Keep checking readiness until the new leader has been in place for 500 ms.
    let mut new_leader_since = None;
    while new_leader_since.is_none_or(|since: Instant| since.elapsed() < Duration::from_millis(500))
    {
        for node in &cluster.nodes {
            assert_eq!(unready_reason(node), None, "{:?}", node.status());
        }
        let statuses = || cluster.nodes.iter().map(Node::status);
        if statuses().all(|status| status.term > term && status.leader.is_some()) {
            new_leader_since.get_or_insert_with(Instant::now);
        }
        poll_delay(deadline).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_learns_of_its_removal_despite_downtime_and_leader_change() {
    let mut cluster = Cluster::start_steady(4).await;
    let leader = cluster.leader().await;
    let [first, second, transfer_target] = [1, 2, 3].map(|next| (leader + next) % 4);
    let id = |index: usize| cluster.nodes[index].id();
    let [first_id, second_id, target_id] = [first, second, transfer_target].map(id);

    // The first node is removed while it is running.
    cluster.nodes[leader].remove(first_id, test_deadline()).await.unwrap();
    wait_until_unready(&cluster.nodes[first], "removed").await;

    // The second node is down while the leader changes and the new leader removes it.
    cluster.nodes[second].shutdown().await;
    cluster.nodes[leader].transfer_leader(target_id, test_deadline()).await.unwrap();
    let deadline = test_deadline();
    while cluster.nodes[transfer_target].remove(second_id, test_deadline()).await.is_err() {
        poll_delay(deadline).await;
    }

    cluster.restart(second).await;
    wait_until_unready(&cluster.nodes[second], "removed").await;
    assert_eq!(unready_reason(&cluster.nodes[transfer_target]), None);
    cluster.stop().await;
}

/// An event sink that blocks the apply thread while it is closed, to simulate a hung disk.
#[derive(Default)]
struct ApplyGate {
    closed: Mutex<bool>,
    opened: Condvar,
}

impl ApplyGate {
    fn set_closed(&self, closed: bool) {
        *self.closed.lock() = closed;
        self.opened.notify_all();
    }
}

impl EventSink for ApplyGate {
    fn event(&self, _: Event) {}

    fn visible(&self) {
        self.opened.wait_while(&mut self.closed.lock(), |closed| *closed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_with_stalled_apply_transfers_leadership_and_recovers() {
    let gates: Vec<_> = (0..3).map(|_| Arc::new(ApplyGate::default())).collect();
    let install_apply_gate = |index: usize, dependencies: &mut jeton_raft::NodeDependencies| {
        dependencies.events = Some(gates[index].clone())
    };
    let cluster = Cluster::start_with_dependencies(3, install_apply_gate).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;

    let stalled_leader = cluster.leader().await;
    gates[stalled_leader].set_closed(true);
    let revoke = Operation::RevokeFamily(RevokeFamily {
        family: family.id,
        reason: None,
        reused_from: None,
    });
    propose_with_retry(&cluster.nodes[(stalled_leader + 1) % 3], command(revoke)).await;

    wait_until_unready(&cluster.nodes[stalled_leader], "behind").await;
    let deadline = test_deadline();
    while cluster.leader().await == stalled_leader {
        poll_delay(deadline).await;
    }
    new_family(&cluster.nodes[(stalled_leader + 1) % 3]).await;

    gates[stalled_leader].set_closed(false);
    wait_until_ready(&cluster.nodes[stalled_leader]).await;
    cluster.stop().await;
}

/// Like a stateful firewall, leaves open connections alone when it begins to block.
#[derive(Default)]
struct Firewall {
    is_blocking: AtomicBool,
}

impl Connector for Firewall {
    fn connect(&self, endpoint: Endpoint) -> Channel {
        if self.is_blocking.load(Ordering::Relaxed) {
            return TcpConnector.connect(Endpoint::from_static("http://127.0.0.1:1"));
        }
        TcpConnector.connect(endpoint)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_cannot_open_new_connections_is_unhealthy() {
    let firewall = Arc::new(Firewall::default());
    let cluster = Cluster::start_with_dependencies(3, |index, dependencies| {
        if index == 0 {
            dependencies.connector = firewall.clone();
        }
    })
    .await;
    let node = &cluster.nodes[0];
    let has_alarm =
        || node.status().alarms.iter().any(|(_, alarm)| alarm.kind == ProblemKind::ConnectionsFail);
    let wait_for_tolerance = async |tolerance| {
        let deadline = test_deadline();
        while node.status().failure_tolerance != Some(tolerance) {
            poll_delay(deadline).await;
        }
    };
    wait_for_tolerance(1).await;

    firewall.is_blocking.store(true, Ordering::Relaxed);
    node.check_new_connections().await;
    assert!(has_alarm());
    wait_for_tolerance(0).await;

    firewall.is_blocking.store(false, Ordering::Relaxed);
    node.check_new_connections().await;
    assert!(!has_alarm());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_a_full_disk_is_unhealthy_before_a_write_fails() {
    let disk = MemDisk::new();
    let cluster = Cluster::start_with_dependencies(3, |index, dependencies| {
        if index == 2 {
            dependencies.disk = Arc::new(disk.clone());
        }
    })
    .await;
    let wait_for_tolerance = async |tolerance| {
        let deadline = test_deadline();
        while cluster.nodes[2].status().failure_tolerance != Some(tolerance) {
            poll_delay(deadline).await;
        }
    };
    wait_for_tolerance(1).await;

    disk.limit(Some(disk.used()));
    wait_for_tolerance(0).await;
    disk.limit(None);
    wait_for_tolerance(1).await;
    cluster.stop().await;
}
