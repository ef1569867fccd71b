//! Tests of members that change their address, and of copied data directories.

use std::path::Path;

use jeton_core::ids::Generation;
use jeton_raft::{Consistency, Health, Node, StartError};
use tokio::net::TcpListener;

use crate::harness::{Cluster, deadline, family, insist, pause, read};

impl Cluster {
    /// Stops a node, and assigns it a new address.
    async fn leave(&mut self, at: usize) -> TcpListener {
        self.nodes[at].shutdown().await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        self.places[at].addr = listener.local_addr().unwrap().to_string();
        listener
    }

    /// Starts a node on `listener`, with the given list of peers.
    async fn come_back(&mut self, at: usize, listener: TcpListener, join: &[String]) {
        let mut config = self.places[at].config();
        config.bootstrap_expect = self.places.len();
        config.join = join.to_vec();
        let until = deadline();
        let mut listener = Some(listener);
        self.nodes[at] = loop {
            match Node::start(config.clone(), self.places[at].seams(listener.take())).await {
                Ok(node) => break node,
                // A task of the stopped node may still hold the directory lock.
                Err(StartError::InUse(_)) => pause(until).await,
                Err(error) => panic!("{error:?}"),
            }
        };
    }

    /// Waits until every node has the current addresses of all members.
    async fn all_know_all(&self) {
        let until = deadline();
        let knows_all = |node: &Node| {
            let members = node.status().members;
            members.len() == self.places.len()
                && members.iter().all(|known| {
                    self.places.iter().any(|place| {
                        let client = format!("client-of-{}", place.addr);
                        place.addr == known.member.peer_addr && client == known.member.client_addr
                    })
                })
        };
        while !self.nodes.iter().all(knows_all) {
            pause(until).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_comes_back_elsewhere_is_caught_up_again() {
    let mut cluster = Cluster::start(3).await;
    let mut family = family(&cluster.nodes[0]).await;
    for leads in [false, true] {
        let at = (cluster.leader().await + usize::from(!leads)) % 3;
        let old_list = cluster.join();
        let listener = cluster.leave(at).await;
        let (rotate, next) = family.rotate();
        insist(&cluster.nodes[(at + 1) % 3], rotate).await;
        family.head = next;
        // The node is already a member, so the join list need not contain its new address.
        cluster.come_back(at, listener, &old_list).await;
        let view = read(&cluster.nodes[at], &family, Consistency::Linearizable).await.unwrap();
        assert_eq!(view.generation, Generation(1 + u64::from(leads)));
        cluster.all_know_all().await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_may_move_at_once_if_they_receive_the_addresses_of_the_others() {
    let mut cluster = Cluster::start(3).await;
    let family = family(&cluster.nodes[0]).await;
    let mut listeners = Vec::new();
    for at in 0..3 {
        listeners.push(cluster.leave(at).await);
    }
    // One address is enough: the node there names the others.
    let join = [cluster.places[1].addr.clone()];
    for (at, listener) in listeners.into_iter().enumerate() {
        cluster.come_back(at, listener, &join).await;
    }
    insist(&cluster.nodes[0], family.rotate().0).await;
    for node in &cluster.nodes {
        let view = read(node, &family, Consistency::Linearizable).await.unwrap();
        assert_eq!(view.generation, Generation(1));
    }
    cluster.all_know_all().await;
    cluster.stop().await;
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// Starts a node from a copied directory at a new address, and returns why it fails.
async fn refused_copy(cluster: &Cluster, data: &Path) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut config = cluster.places[0].config();
    config.data_dir = data.to_owned();
    config.peer_addr = listener.local_addr().unwrap().to_string();
    let copied = Node::start(config, cluster.places[0].seams(Some(listener))).await.unwrap();
    let until = deadline();
    let why = loop {
        if let Health::Failed(why) = copied.status().health {
            break why.to_string();
        }
        pause(until).await;
    };
    copied.shutdown().await;
    why
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_directory_does_not_take_its_nodes_place() {
    let mut cluster = Cluster::start(3).await;
    family(&cluster.nodes[0]).await;
    let copied = (cluster.leader().await + 1) % 3;
    cluster.nodes[copied].shutdown().await;
    let place = &cluster.places[copied];
    let data = place.config().data_dir;
    let scratch = tempfile::TempDir::new().unwrap();
    let old = scratch.path().join("old");
    copy(&data, &old);
    cluster.restart(copied).await;
    cluster.nodes[copied].wait_ready(deadline()).await.unwrap();
    // The original is running, and its peers have seen it restart since the copy was made.
    let why = refused_copy(&cluster, &old).await;
    assert!(why.contains("copy of"), "{why}");
    // The copy is refused again, even when the original is stopped.
    cluster.nodes[copied].shutdown().await;

    let why = refused_copy(&cluster, &old).await;
    assert!(why.contains("an old copy"), "{why}");
    cluster.restart(copied).await;
    cluster.nodes[copied].wait_ready(deadline()).await.unwrap();
    cluster.stop().await;
}

/// A node of another cluster listens at a member's former address.
#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_was_taken_over_by_another_cluster_harms_neither() {
    let mut cluster = Cluster::start(3).await;
    let family = family(&cluster.nodes[0]).await;
    let gone = (cluster.leader().await + 1) % 3;
    cluster.nodes[gone].shutdown().await;
    let stranger = tempfile::TempDir::new().unwrap();
    let mut config = cluster.places[gone].config();
    config.data_dir = stranger.path().join("data");
    let stranger = loop {
        match Node::start(config.clone(), cluster.places[gone].seams(None)).await {
            Ok(node) => break node,
            Err(StartError::Listen { .. }) => pause(deadline()).await,
            Err(error) => panic!("{error:?}"),
        }
    };
    stranger.wait_ready(deadline()).await.unwrap();
    let old_list = cluster.join();
    let listener = cluster.leave(gone).await;
    cluster.come_back(gone, listener, &old_list).await;
    read(&cluster.nodes[gone], &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(stranger.status().health, Health::Serving);
    assert_eq!(stranger.status().members.len(), 1);
    stranger.shutdown().await;
    cluster.stop().await;
}
