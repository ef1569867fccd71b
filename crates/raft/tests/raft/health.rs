//! Tests of the readiness and reachability that nodes report.

use std::sync::Arc;
use std::time::Duration;

use jeton_core::command::{Operation, RevokeFamily};
use jeton_core::reply::Event;
use jeton_raft::{EventSink, Node, NodeId, Problem};
use parking_lot::{Condvar, Mutex};
use tokio::time::Instant;

use crate::harness::{Cluster, command, deadline, family, insist, new_family, pause};
use crate::network::Network;

/// Returns the kind of problem that makes a node unready, if any.
fn unready(node: &Node) -> Option<&'static str> {
    node.status().why_not_ready().map(Problem::kind)
}

async fn until_unready(node: &Node, why: &str) {
    let until = deadline();
    while unready(node) != Some(why) {
        pause(until).await;
    }
}

async fn until_ready(node: &Node) {
    let until = deadline();
    while unready(node).is_some() {
        pause(until).await;
    }
}

/// Waits until `node` reports the given reachability for `other`.
async fn until_reachable(node: &Node, other: NodeId, reachable: bool) {
    let until = deadline();
    loop {
        let status = node.status();
        let member = status.members.iter().find(|member| member.id == other).unwrap();
        let listed = status
            .problems
            .iter()
            .any(|it| matches!(it, Problem::MemberSilent { node, .. } if *node == other));
        if member.reachable == Some(reachable) && listed != reachable {
            assert_eq!(member.health.silent_ms.is_none(), reachable);
            return;
        }
        pause(until).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_is_cut_off_says_so_and_all_others_do_too_until_it_is_back() {
    let network = Network::new(Duration::ZERO);
    let cluster = Cluster::start_adjusted(3, |_, config, seams| {
        network.take_in(&config.peer_addr, seams);
    })
    .await;
    let leader = cluster.leader().await;
    let cut = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let address = |at: usize| cluster.places[at].addr.as_str();
    for at in [leader, other] {
        network.cut([(address(at), address(cut)), (address(cut), address(at))]);
    }
    until_unready(&cluster.nodes[cut], "leader_silent").await;
    let gone = cluster.nodes[cut].id();
    for at in [leader, other] {
        until_reachable(&cluster.nodes[at], gone, false).await;
        assert_eq!(unready(&cluster.nodes[at]), None);
        until_reachable(&cluster.nodes[cut], cluster.nodes[at].id(), false).await;
    }
    network.heal();
    until_ready(&cluster.nodes[cut]).await;
    for node in &cluster.nodes {
        until_reachable(node, gone, true).await;
        // Followers learn each member's lag from the leader.
        let until = deadline();
        while node.status().members.iter().any(|member| member.health.lag_entries != Some(0)) {
            pause(until).await;
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn while_nothing_can_be_served_no_node_is_ready() {
    let network = Network::new(Duration::ZERO);
    let cluster = Cluster::start_adjusted(3, |_, config, seams| {
        network.take_in(&config.peer_addr, seams);
    })
    .await;
    let addresses = cluster.join();
    for from in &addresses {
        let others = addresses.iter().filter(|to| *to != from);
        network.cut(others.map(|to| (from.as_str(), to.as_str())));
    }
    let until = deadline();
    while cluster.nodes.iter().any(|node| unready(node).is_none()) {
        pause(until).await;
    }
    network.heal();
    for node in &cluster.nodes {
        until_ready(node).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nobody_is_unready_for_an_ordinary_failover() {
    let mut cluster = Cluster::start(3).await;
    let term = cluster.nodes[0].status().term;
    cluster.nodes.remove(cluster.leader().await);
    let until = deadline();
    // Keep checking until well into the next term.
    let mut led_since = None;
    while led_since.is_none_or(|since: Instant| since.elapsed() < Duration::from_millis(500)) {
        for node in &cluster.nodes {
            assert_eq!(unready(node), None, "{:?}", node.status());
        }
        let statuses = || cluster.nodes.iter().map(Node::status);
        if statuses().all(|status| status.term > term && status.leader.is_some()) {
            led_since.get_or_insert_with(Instant::now);
        }
        pause(until).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_node_knows_it_also_if_it_was_down_and_the_leader_is_new() {
    let mut cluster = Cluster::start(4).await;
    let leader = cluster.leader().await;
    let [first, second, transfer_target] = [1, 2, 3].map(|next| (leader + next) % 4);
    let id = |at: usize| cluster.nodes[at].id();
    let [first_id, second_id, heir_id] = [first, second, transfer_target].map(id);
    cluster.nodes[leader].remove(first_id, deadline()).await.unwrap();
    until_unready(&cluster.nodes[first], "removed").await;
    cluster.nodes[second].shutdown().await;
    cluster.nodes[leader].transfer_leader(heir_id, deadline()).await.unwrap();
    let until = deadline();
    while cluster.nodes[transfer_target].remove(second_id, deadline()).await.is_err() {
        pause(until).await;
    }
    cluster.restart(second).await;
    until_unready(&cluster.nodes[second], "removed").await;
    assert_eq!(unready(&cluster.nodes[transfer_target]), None);
    cluster.stop().await;
}

/// Blocks the apply thread, like a hung disk.
#[derive(Default)]
struct Dam {
    closed: Mutex<bool>,
    opened: Condvar,
}

impl Dam {
    fn close(&self, closed: bool) {
        *self.closed.lock() = closed;
        self.opened.notify_all();
    }
}

impl EventSink for Dam {
    fn event(&self, _: Event) {}

    fn visible(&self) {
        self.opened.wait_while(&mut self.closed.lock(), |closed| *closed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_applies_nothing_any_more_hands_over_and_comes_back() {
    let dams: Vec<_> = (0..3).map(|_| Arc::new(Dam::default())).collect();
    let adjust = |at: usize, seams: &mut jeton_raft::Seams| seams.events = Some(dams[at].clone());
    let cluster = Cluster::start_seamed(3, adjust).await;
    let family = family(&cluster.nodes[0]).await;
    let stuck = cluster.leader().await;
    dams[stuck].close(true);
    let revoke = Operation::RevokeFamily(RevokeFamily { family: family.id, reason: None });
    insist(&cluster.nodes[(stuck + 1) % 3], command(revoke)).await;
    until_unready(&cluster.nodes[stuck], "behind").await;
    let until = deadline();
    while cluster.leader().await == stuck {
        pause(until).await;
    }
    new_family(&cluster.nodes[(stuck + 1) % 3]).await;
    dams[stuck].close(false);
    until_ready(&cluster.nodes[stuck]).await;
    cluster.stop().await;
}
