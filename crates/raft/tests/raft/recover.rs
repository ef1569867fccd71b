//! Tests of recovery from one data directory after a permanent loss of quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use jeton_core::backup::PROOFS_LIVE;
use jeton_core::command::RevokeFamily;
use jeton_core::ids::Generation;
use jeton_core::reply::{Done, Refusal};
use jeton_raft::offline::{OfflineError, OperatorKeys, Recovered, Restore, recover};
use jeton_raft::{Consistency, Node, NodeConfig, ProposeError};

use crate::harness::{
    Cluster, Family, Place, command, deadline, done, family, insist, new_family, pause, read,
    single,
};

/// Reads all files below `dir` recursively.
fn content(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(content(&path));
        } else {
            let mut bytes = Vec::new();
            let mut file = std::fs::OpenOptions::new().read(true).open(&path).unwrap();
            std::io::Read::read_to_end(&mut file, &mut bytes).unwrap();
            found.insert(path, bytes);
        }
    }
    found
}

/// Recovers a new cluster from a data directory, and starts its node.
async fn recovered(from: &NodeConfig, cut: bool) -> (Place, Recovered, Node) {
    let (place, listener) = Place::new().await;
    let mut config = place.config();
    config.bootstrap_expect = 0;
    let restore = Restore {
        data_dir: config.data_dir.clone(),
        peer_addr: config.peer_addr.clone(),
        client_addr: config.client_addr.clone(),
        keep: BTreeSet::new(),
        ends_credentials: false,
        proofs_live: PROOFS_LIVE,
        encryption_keys: OperatorKeys::default(),
    };
    let scratch = tempfile::TempDir::new().unwrap();
    let made = recover(&from.data_dir, scratch.path(), &restore, cut).unwrap();
    let node = Node::start(config, place.seams(Some(listener))).await.unwrap();
    node.wait_ready(deadline()).await.unwrap();
    (place, made, node)
}

/// Crashes all nodes of a new cluster. Returns it with a family and the survivor's configuration.
async fn lost() -> (Cluster, Family, NodeConfig) {
    let mut cluster = Cluster::start(3).await;
    let mut family = family(&cluster.nodes[0]).await;
    for _ in 0..5 {
        let (rotate, next) = family.rotate();
        done(&cluster.nodes[0], rotate).await;
        family.head = next;
    }
    let survivor = (cluster.leader().await + 1) % 3;
    cluster.nodes[survivor].read_point(Consistency::Linearizable, deadline()).await.unwrap();
    let from = cluster.places[survivor].config();
    // Without a clean shutdown, the last entries exist only in the log.
    cluster.nodes.clear();
    let until = deadline();
    while jeton_raft::offline::inspect::Inspection::open(
        &from.data_dir,
        tempfile::TempDir::new().unwrap().path(),
        &OperatorKeys::default(),
    )
    .is_err()
    {
        pause(until).await;
    }
    (cluster, family, from)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_directory_is_enough_for_a_new_cluster_and_stays_as_it_was() {
    let (cluster, mut family, from) = lost().await;
    let before = content(&from.data_dir);
    let (_place, made, node) = recovered(&from, false).await;
    assert!(content(&from.data_dir) == before, "the last of its kind was written to");
    assert_ne!(made.made.cluster, made.cluster);
    assert_eq!(node.cluster(), made.made.cluster);
    assert!(made.made.position > made.position, "nothing new is older than what there was");
    // Existing logins survive.
    let view = read(&node, &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(5));
    let (rotate, next) = family.rotate();
    let reply = done(&node, rotate).await;
    assert!(matches!(reply.outcome, Ok(Done::Rotated(_))), "{reply:?}");
    family.head = next;
    new_family(&node).await;

    // A node of the lost cluster restarts, and tries to join at the new cluster's address.
    let old = cluster.places.iter().find(|place| place.config().data_dir != from.data_dir).unwrap();
    let mut config = old.config();
    config.join = vec![node.status().members[0].member.peer_addr.clone()];
    let old = Node::start(config, old.seams(None)).await.unwrap();
    assert_eq!(old.cluster(), made.cluster);
    insist(&node, family.rotate().0).await;
    assert_eq!(node.status().members.len(), 1, "it was not let in");
    assert!(!old.status().ready());
    old.shutdown().await;
    node.shutdown().await;
}

/// An operator recovers twice, which creates two clusters.
#[tokio::test(flavor = "multi_thread")]
async fn the_younger_of_two_clusters_takes_no_logins_and_confirms_no_logouts_until_it_is_allowed() {
    let (_cluster, family, from) = lost().await;
    let (_elders, _, elder) = recovered(&from, false).await;
    let (place, _, younger) = recovered(&from, false).await;
    younger.shutdown().await;
    let mut config = place.config();
    config.bootstrap_expect = 0;
    config.join = vec![elder.status().members[0].member.peer_addr.clone()];
    let younger = Node::start(config.clone(), place.seams(None)).await.unwrap();
    let until = deadline();
    let why = loop {
        match younger.propose(Family::new().create(), deadline()).await {
            Err(ProposeError::OlderCluster { why }) => break why,
            other => drop(other.unwrap()),
        }
        pause(until).await;
    };
    assert!(why.contains(&elder.cluster().to_string()), "{why}");
    assert!(younger.status().problems.iter().any(|it| it.kind() == "older_cluster"));
    done(&younger, family.rotate().0).await;
    let logout = command(RevokeFamily { family: family.id, reason: None }.into());
    let unconfirmed = younger.propose(logout, deadline()).await;
    assert!(matches!(unconfirmed, Err(ProposeError::Unconfirmed { .. })), "{unconfirmed:?}");
    let reply = insist(&younger, family.rotate().0).await;
    assert!(matches!(reply.outcome, Err(Refusal::Revoked(_))), "{reply:?}");
    new_family(&elder).await;
    younger.shutdown().await;
    config.other_clusters = vec![elder.cluster()];
    let younger = Node::start(config, place.seams(None)).await.unwrap();
    for _ in 0..20 {
        new_family(&younger).await;
        pause(until).await;
    }
    younger.shutdown().await;
    elder.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn who_asks_for_it_gets_a_cluster_in_which_nothing_old_is_alive() {
    let (_cluster, family, from) = lost().await;
    let (_place, _, node) = recovered(&from, true).await;
    let reply = insist(&node, family.rotate().0).await;
    assert!(matches!(reply.outcome, Err(Refusal::Revoked(_))), "{reply:?}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_a_node_uses_is_left_alone() {
    let (place, node) = crate::harness::single().await;
    let scratch = tempfile::TempDir::new().unwrap();
    let restore = Restore {
        data_dir: scratch.path().join("new"),
        peer_addr: "a:1".to_owned(),
        client_addr: "a:2".to_owned(),
        keep: BTreeSet::new(),
        ends_credentials: false,
        proofs_live: PROOFS_LIVE,
        encryption_keys: OperatorKeys::default(),
    };
    let copies = scratch.path().join("copies");
    let refused = recover(&place.config().data_dir, &copies, &restore, false).unwrap_err();
    assert!(matches!(refused, OfflineError::Inspect(_)), "{refused:?}");
    assert!(refused.to_string().contains("in use by another process"), "{refused}");
    assert!(!restore.data_dir.exists(), "nothing was made");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_that_a_start_would_repair_is_enough() {
    let (place, node) = single().await;
    let mut family = family(&node).await;
    for _ in 0..3 {
        node.rebase().await.unwrap();
        let (rotate, next) = family.rotate();
        done(&node, rotate).await;
        family.head = next;
    }
    node.shutdown().await;
    drop(node);
    let from = place.config();
    let files = content(&from.data_dir.join("state"));
    let base = files.iter().rfind(|(path, _)| path.to_string_lossy().contains("/base-"));
    let (path, mut bytes) = base.map(|(path, bytes)| (path, bytes.clone())).unwrap();
    let at = bytes.len() / 2;
    bytes[at] ^= 1;
    let disk = jeton_storage::disk::RealDisk;
    let file = jeton_storage::disk::Disk::open_or_create(&disk, path).unwrap();
    file.write_at(&bytes, 0).unwrap();
    let (_place, made, node) = recovered(&from, false).await;
    assert!(!made.repaired.is_empty());
    let view = read(&node, &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(3));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_new_clusters_that_meet_only_the_older_stays_ready() {
    let pair = [single().await, single().await];
    let mut nodes = Vec::new();
    for ((place, node), (other, _)) in pair.iter().zip(pair.iter().rev()) {
        node.shutdown().await;
        let mut config = place.config();
        config.bootstrap_expect = 0;
        config.join = vec![other.config().peer_addr];
        nodes.push(Node::start(config, place.seams(None)).await.unwrap());
    }
    for (node, problem, ready) in [(1, "older_cluster", false), (0, "other_cluster", true)] {
        let until = deadline();
        while nodes[node].status().problems.first().is_none_or(|it| it.kind() != problem) {
            pause(until).await;
        }
        assert_eq!(nodes[node].status().ready(), ready, "{problem}");
    }
    for node in nodes {
        node.shutdown().await;
    }
}
