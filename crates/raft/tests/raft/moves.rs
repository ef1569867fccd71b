//! Tests of members that change their address, and of copied data directories.

use std::path::Path;
use std::time::Duration;

use jeton_core::ids::Generation;
use jeton_raft::{Consistency, Node, NodeHealth, ProblemKind, StartError, Timers};
use tokio::net::TcpListener;

use crate::harness::{
    Cluster, create_tenant_and_family, new_family, poll_delay, propose_with_retry, read,
    start_single_node, test_deadline, wait_for_alarm,
};
use crate::network::Network;

impl Cluster {
    /// Stops a node, and assigns it a new address.
    async fn stop_and_change_address(&mut self, index: usize) -> TcpListener {
        self.nodes[index].shutdown().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        self.slots[index].addr = listener.local_addr().unwrap().to_string();
        listener
    }

    /// Starts a node on `listener`, with the given list of peers.
    async fn start_at_new_address(&mut self, index: usize, listener: TcpListener, join: &[String]) {
        let mut config = self.slots[index].config();
        config.bootstrap_expect = self.slots.len();
        config.join = join.to_vec();

        let deadline = test_deadline();
        let mut listener = Some(listener);
        self.nodes[index] = loop {
            match Node::start(config.clone(), self.slots[index].dependencies(listener.take())).await
            {
                Ok(node) => break node,
                // A task of the stopped node may still hold the directory lock.
                Err(StartError::InUse(_)) => poll_delay(deadline).await,
                Err(error) => panic!("{error:?}"),
            }
        };
    }

    /// Copies a node's directory. The copy has the current boot id, like a snapshot of the running
    /// node, but its files are copied during a restart so that they fit together.
    async fn copy_as_if_running(&mut self, index: usize) -> tempfile::TempDir {
        let data = self.slots[index].config().data_dir;
        let copy = tempfile::TempDir::new().unwrap();
        self.nodes[index].shutdown().await;
        copy_dir(&data, copy.path());
        self.restart(index).await;
        self.nodes[index].wait_ready(test_deadline()).await.unwrap();
        std::fs::copy(data.join("LIVES"), copy.path().join("LIVES")).unwrap();
        copy
    }

    /// Waits until every node has the current addresses of all members.
    async fn wait_for_address_updates(&self) {
        let deadline = test_deadline();
        let has_all_addresses = |node: &Node| {
            let members = node.status().members;
            members.len() == self.slots.len()
                && members.iter().all(|known| {
                    self.slots.iter().any(|slot| {
                        let client = format!("client-of-{}", slot.addr);
                        slot.addr == known.member.peer_addr && client == known.member.client_addr
                    })
                })
        };

        while !self.nodes.iter().all(has_all_addresses) {
            poll_delay(deadline).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_catches_up_after_address_change() {
    let mut cluster = Cluster::start(3).await;
    let mut family = create_tenant_and_family(&cluster.nodes[0]).await;

    for is_leader in [false, true] {
        let index = (cluster.leader().await + usize::from(!is_leader)) % 3;
        let old_addresses = cluster.peer_addresses();
        let listener = cluster.stop_and_change_address(index).await;

        let (rotate, next) = family.rotate();
        propose_with_retry(&cluster.nodes[(index + 1) % 3], rotate).await;
        family.head = next;

        // The node is already a member, so the join list need not contain its new address.
        cluster.start_at_new_address(index, listener, &old_addresses).await;
        let view = read(&cluster.nodes[index], &family, Consistency::Linearizable).await.unwrap();
        assert_eq!(view.generation, Generation(1 + u64::from(is_leader)));
        cluster.wait_for_address_updates().await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_can_change_address_at_once() {
    let mut cluster = Cluster::start(3).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;

    let mut listeners = Vec::new();
    for index in 0..3 {
        listeners.push(cluster.stop_and_change_address(index).await);
    }

    // One address is enough, because the node at that address passes on the other members' new
    // addresses.
    let join = [cluster.slots[1].addr.clone()];
    for (index, listener) in listeners.into_iter().enumerate() {
        cluster.start_at_new_address(index, listener, &join).await;
    }

    propose_with_retry(&cluster.nodes[0], family.rotate().0).await;
    for node in &cluster.nodes {
        let view = read(node, &family, Consistency::Linearizable).await.unwrap();
        assert_eq!(view.generation, Generation(1));
    }
    cluster.wait_for_address_updates().await;
    cluster.stop().await;
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let destination = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &destination);
        } else {
            std::fs::copy(entry.path(), destination).unwrap();
        }
    }
}

/// Starts a node from a copied directory at a new address, and returns why it fails.
async fn copy_failure_reason(cluster: &Cluster, data: &Path) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut config = cluster.slots[0].config();
    config.data_dir = data.to_owned();
    config.peer_addr = listener.local_addr().unwrap().to_string();
    let node = Node::start(config, cluster.slots[0].dependencies(Some(listener))).await.unwrap();

    let deadline = test_deadline();
    let reason = loop {
        if let NodeHealth::Failed(reason) = node.status().health {
            break reason.to_string();
        }
        poll_delay(deadline).await;
    };
    node.shutdown().await;
    reason
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_data_directory_cannot_replace_its_node() {
    let mut cluster = Cluster::start(3).await;
    create_tenant_and_family(&cluster.nodes[0]).await;

    let index = (cluster.leader().await + 1) % 3;
    cluster.nodes[index].shutdown().await;
    let slot = &cluster.slots[index];
    let data = slot.config().data_dir;
    let scratch = tempfile::TempDir::new().unwrap();
    let stale_copy = scratch.path().join("old");
    let other_stale_copy = scratch.path().join("other");
    copy_dir(&data, &stale_copy);
    copy_dir(&data, &other_stale_copy);
    cluster.restart(index).await;
    cluster.nodes[index].wait_ready(test_deadline()).await.unwrap();

    // The copy is refused: the original node is running, and its peers know that it has restarted
    // since the copy was made.
    let reason = copy_failure_reason(&cluster, &stale_copy).await;
    assert!(reason.contains("copy of"), "{reason}");

    // Such a copy is refused even when the original is stopped.
    cluster.nodes[index].shutdown().await;

    let reason = copy_failure_reason(&cluster, &other_stale_copy).await;
    assert!(reason.contains("an old copy"), "{reason}");

    // The original directory still works.
    cluster.restart(index).await;
    cluster.nodes[index].wait_ready(test_deadline()).await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_data_directory_cannot_replace_a_node_that_is_briefly_unreachable() {
    let network = Network::new(Duration::ZERO);
    let mut cluster = start_on(&network).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    let index = (cluster.leader().await + 1) % 3;

    let copy = cluster.copy_as_if_running(index).await;

    let addresses = cluster.peer_addresses();
    network.block(addresses.iter().map(|from| (from.as_str(), addresses[index].as_str())));
    let heal = async {
        // The length of the fault.
        tokio::time::sleep(Duration::from_millis(1500)).await;
        network.heal();
    };
    tokio::join!(copy_failure_reason(&cluster, copy.path()), heal);

    cluster.wait_for_address_updates().await;
    propose_with_retry(&cluster.nodes[index], family.rotate().0).await;
    assert_eq!(cluster.nodes[index].status().health, NodeHealth::Serving);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_copy_stays_refused_while_its_original_restarts() {
    let mut cluster = Cluster::start(3).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    let index = (cluster.leader().await + 1) % 3;
    let copy = cluster.copy_as_if_running(index).await;

    let reason = copy_failure_reason(&cluster, copy.path()).await;
    assert!(reason.contains("Don't start the copy again"), "{reason}");
    cluster.nodes[index].shutdown().await;
    let reason = copy_failure_reason(&cluster, copy.path()).await;
    assert!(reason.contains("Don't start the copy again"), "{reason}");

    cluster.restart(index).await;
    propose_with_retry(&cluster.nodes[index], family.rotate().0).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn running_node_finds_the_member_that_has_accepted_its_copy() {
    let network = Network::new(Duration::ZERO);
    let mut cluster = Cluster::start_with_config(3, |_, config, dependencies| {
        config.timers = Timers::REGIONS;
        network.attach(&config.peer_addr, dependencies);
    })
    .await;
    let leader_index = cluster.leader().await;
    let index = (leader_index + 1) % 3;
    let copy = cluster.copy_as_if_running(index).await;
    assert_eq!(cluster.nodes[index].find_refusing_member().await, None);

    // The copy reaches only one member, which can't reach the original.
    let [leader, original, member] =
        [0, 1, 2].map(|offset| cluster.slots[(leader_index + offset) % 3].addr.as_str());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let copy_address = listener.local_addr().unwrap().to_string();
    network.block([(member, original), (&copy_address, original), (&copy_address, leader)]);
    network.allow_responses(member, original);

    let mut config = cluster.slots[index].config();
    config.data_dir = copy.path().to_owned();
    config.peer_addr.clone_from(&copy_address);
    let mut dependencies = cluster.slots[index].dependencies(Some(listener));
    network.attach(&copy_address, &mut dependencies);
    let copied_node = Node::start(config, dependencies).await.unwrap();

    let deadline = test_deadline();
    while cluster.nodes[index].find_refusing_member().await.as_deref() != Some(member) {
        poll_delay(deadline).await;
    }
    copied_node.shutdown().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_ignores_a_leader_that_copies_of_the_other_members_have_elected() {
    let mut cluster = Cluster::start(3).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    let copies = [cluster.copy_as_if_running(1).await, cluster.copy_as_if_running(2).await];
    propose_with_retry(&cluster.nodes[0], family.rotate().0).await;

    // The copies form a majority in an isolated network.
    let listeners = [
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
    ];
    let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap().to_string());
    let originals = cluster.peer_addresses();
    let network = Network::new(Duration::ZERO);
    let block = |targets: &[String]| {
        for from in &addresses {
            network.block(targets.iter().map(|to| (from.as_str(), to.as_str())));
        }
    };
    block(&originals);

    let mut copied_nodes = Vec::new();
    for (number, listener) in listeners.into_iter().enumerate() {
        let mut config = cluster.slots[0].config();
        config.data_dir = copies[number].path().to_owned();
        config.peer_addr.clone_from(&addresses[number]);
        config.bootstrap_expect = 0;
        config.join = addresses.to_vec();
        let mut dependencies = cluster.slots[0].dependencies(Some(listener));
        network.attach(&addresses[number], &mut dependencies);
        copied_nodes.push(Node::start(config, dependencies).await.unwrap());
    }
    for node in &copied_nodes {
        node.wait_ready(test_deadline()).await.unwrap();
    }

    network.heal();
    block(&originals[1..]);
    // The length of the fault.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let view = read(&cluster.nodes[0], &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(1));
    assert_eq!(cluster.nodes[0].status().health, NodeHealth::Serving);

    for node in &copied_nodes {
        node.shutdown().await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_can_move_to_a_new_address_while_its_old_address_drops_all_packets() {
    let network = Network::new(Duration::ZERO);
    let mut cluster = start_on(&network).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    let index = (cluster.leader().await + 1) % 3;

    let addresses = cluster.peer_addresses();
    network.block(addresses.iter().map(|from| (from.as_str(), addresses[index].as_str())));
    let listener = cluster.stop_and_change_address(index).await;
    cluster.start_at_new_address(index, listener, &addresses).await;

    cluster.wait_for_address_updates().await;
    read(&cluster.nodes[index], &family, Consistency::Linearizable).await.unwrap();
    cluster.stop().await;
}

async fn start_on(network: &Network) -> Cluster {
    Cluster::start_with_config(3, |_, config, dependencies| {
        network.attach(&config.peer_addr, dependencies);
    })
    .await
}

/// A node of another cluster listens at a member's former address.
#[tokio::test(flavor = "multi_thread")]
async fn moved_node_keeps_serving_when_another_cluster_reuses_its_old_address() {
    let mut cluster = Cluster::start(3).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    let moved_index = (cluster.leader().await + 1) % 3;
    cluster.nodes[moved_index].shutdown().await;

    // Start an unrelated single-node cluster at the stopped member's address.
    let foreign_dir = tempfile::TempDir::new().unwrap();
    let mut config = cluster.slots[moved_index].config();
    config.data_dir = foreign_dir.path().join("data");
    let foreign_node = loop {
        match Node::start(config.clone(), cluster.slots[moved_index].dependencies(None)).await {
            Ok(node) => break node,
            Err(StartError::Listen { .. }) => poll_delay(test_deadline()).await,
            Err(error) => panic!("{error:?}"),
        }
    };
    foreign_node.wait_ready(test_deadline()).await.unwrap();

    let old_addresses = cluster.peer_addresses();
    let listener = cluster.stop_and_change_address(moved_index).await;
    cluster.start_at_new_address(moved_index, listener, &old_addresses).await;
    read(&cluster.nodes[moved_index], &family, Consistency::Linearizable).await.unwrap();

    assert_eq!(foreign_node.status().health, NodeHealth::Serving);
    assert_eq!(foreign_node.status().members.len(), 1);
    foreign_node.shutdown().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_node_does_not_yield_to_an_older_cluster_at_its_old_address() {
    let (slot, stranger) = start_single_node().await;
    create_tenant_and_family(&stranger).await;
    stranger.shutdown().await;
    let mut cluster = Cluster::start(3).await;
    create_tenant_and_family(&cluster.nodes[0]).await;

    let old_addresses = cluster.peer_addresses();
    let listener = cluster.stop_and_change_address(2).await;
    let mut config = slot.config();
    config.peer_listen = old_addresses[2].parse().unwrap();
    let stranger = Node::start(config, slot.dependencies(None)).await.unwrap();
    stranger.wait_ready(test_deadline()).await.unwrap();

    cluster.start_at_new_address(2, listener, &old_addresses).await;
    cluster.wait_for_address_updates().await;
    // The length of the fault: the node searches for other clusters every 5 s.
    tokio::time::sleep(Duration::from_secs(6)).await;
    wait_for_alarm(&cluster.nodes[2], ProblemKind::OtherCluster).await;
    assert_eq!(cluster.nodes[2].duplicate_cluster_reason(), None);
    new_family(&cluster.nodes[2]).await;
    stranger.shutdown().await;
    cluster.stop().await;
}
