//! Tests of recovery from one data directory after a permanent loss of quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use jeton_core::backup::DEFAULT_PROOF_LIFETIME;
use jeton_core::command::{Operation, Renew, RevokeFamily};
use jeton_core::ids::Generation;
use jeton_core::reply::{Refusal, Success};
use jeton_raft::offline::{OfflineError, OperatorKeys, RecoveryReport, RestoreOptions, recover};
use jeton_raft::{Consistency, Node, NodeConfig, ProposeError};

use crate::harness::{
    Cluster, Family, NodeSlot, command, create_tenant_and_family, new_family, poll_delay,
    propose_ok, propose_with_retry, read, start_single_node, test_deadline,
};

/// Reads all files below `dir` recursively.
fn read_tree(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut contents = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            contents.extend(read_tree(&path));
        } else {
            let mut bytes = Vec::new();
            let mut file = std::fs::OpenOptions::new().read(true).open(&path).unwrap();
            std::io::Read::read_to_end(&mut file, &mut bytes).unwrap();
            contents.insert(path, bytes);
        }
    }
    contents
}

/// Recovers a new cluster from a data directory, and starts its node.
pub async fn recover_and_start(
    source: &NodeConfig,
    revoke_all: bool,
) -> (NodeSlot, RecoveryReport, Node) {
    let (slot, listener) = NodeSlot::new().await;
    let mut config = slot.config();
    config.bootstrap_expect = 0;
    let restore = RestoreOptions {
        data_dir: config.data_dir.clone(),
        peer_addr: config.peer_addr.clone(),
        client_addr: config.client_addr.clone(),
        keep: BTreeSet::new(),
        keep_logins_as_of: None,
        ends_credentials: false,
        proof_lifetime: DEFAULT_PROOF_LIFETIME,
        encryption_keys: OperatorKeys::default(),
    };

    let scratch = tempfile::TempDir::new().unwrap();
    let recovery = recover(&source.data_dir, scratch.path(), &restore, revoke_all).unwrap();
    let node = Node::start(config, slot.dependencies(Some(listener))).await.unwrap();
    node.wait_ready(test_deadline()).await.unwrap();
    (slot, recovery, node)
}

/// Starts a cluster and crashes all its nodes. Returns the cluster, a family in it, and the
/// configuration of an up-to-date follower to recover from.
async fn crashed_cluster() -> (Cluster, Family, NodeConfig) {
    let mut cluster = Cluster::start(3).await;
    let mut family = create_tenant_and_family(&cluster.nodes[0]).await;
    for _ in 0..5 {
        let (rotate, next) = family.rotate();
        propose_ok(&cluster.nodes[0], rotate).await;
        family.head = next;
    }

    let survivor = (cluster.leader().await + 1) % 3;
    cluster.nodes[survivor].read_point(Consistency::Linearizable, test_deadline()).await.unwrap();
    let source = cluster.slots[survivor].config();

    // Without a clean shutdown, the last entries exist only in the log.
    cluster.nodes.clear();
    // Wait until the directory's lock is released.
    let deadline = test_deadline();
    while jeton_raft::offline::inspect::Inspection::open(
        &source.data_dir,
        tempfile::TempDir::new().unwrap().path(),
        &OperatorKeys::default(),
    )
    .is_err()
    {
        poll_delay(deadline).await;
    }
    (cluster, family, source)
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_creates_new_cluster_without_modifying_source() {
    let (cluster, mut family, source) = crashed_cluster().await;
    // An outdated directory may be the last copy, so it causes only a warning.
    std::fs::File::create_new(source.data_dir.join("OUTDATED")).unwrap();
    let files_before = read_tree(&source.data_dir);

    let (_slot, recovery, node) = recover_and_start(&source, false).await;
    assert!(read_tree(&source.data_dir) == files_before, "the source directory was modified");
    assert!(recovery.start_obstacles[0].contains("OUTDATED"));
    assert_ne!(recovery.restored.cluster, recovery.cluster);
    assert_eq!(node.cluster(), recovery.restored.cluster);
    assert!(
        recovery.restored.position > recovery.position,
        "the new cluster's positions must be higher than the old cluster's"
    );

    // Existing logins survive.
    let view = read(&node, &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(5));
    let (rotate, next) = family.rotate();
    let reply = propose_ok(&node, rotate).await;
    assert!(matches!(reply.outcome, Ok(Success::Rotated(_))), "{reply:?}");
    family.head = next;
    new_family(&node).await;

    // A node of the lost cluster restarts, and tries to join at the new cluster's address.
    let old_slot =
        cluster.slots.iter().find(|slot| slot.config().data_dir != source.data_dir).unwrap();
    let mut config = old_slot.config();
    config.join = vec![node.status().members[0].member.peer_addr.clone()];
    let old_node = Node::start(config, old_slot.dependencies(None)).await.unwrap();
    assert_eq!(old_node.cluster(), recovery.cluster);
    propose_with_retry(&node, family.rotate().0).await;
    assert_eq!(node.status().members.len(), 1, "the old node must not be admitted");
    assert!(!old_node.status().ready());

    old_node.shutdown().await;
    node.shutdown().await;
}

/// An operator recovers twice, which creates two clusters.
#[tokio::test(flavor = "multi_thread")]
async fn recovering_twice_creates_a_duplicate_cluster_that_refuses_logins() {
    let (_cluster, family, source) = crashed_cluster().await;
    let (_older_slot, _, older) = recover_and_start(&source, false).await;
    let (slot, _, younger) = recover_and_start(&source, false).await;

    younger.shutdown().await;
    let mut config = slot.config();
    config.bootstrap_expect = 0;
    config.join = vec![older.status().members[0].member.peer_addr.clone()];
    let second_cluster_node = Node::start(config.clone(), slot.dependencies(None)).await.unwrap();

    // Once the younger cluster detects the older one, it refuses logins.
    let deadline = test_deadline();
    let refusal_reason = loop {
        match second_cluster_node.propose(Family::new().create(), test_deadline()).await {
            Err(ProposeError::OlderCluster { why }) => break why,
            other => drop(other.unwrap()),
        }
        poll_delay(deadline).await;
    };
    assert!(refusal_reason.contains(&older.cluster().to_string()), "{refusal_reason}");
    assert!(
        second_cluster_node
            .status()
            .problems
            .iter()
            .any(|reported| reported.kind().name() == "older_cluster")
    );

    // Locks are not renewed. So no waiter gets one either, because its node must renew it first.
    let renew = command(Operation::Renew(Renew { leases: Vec::new() }));
    let renewal = second_cluster_node.propose(renew, test_deadline()).await;
    assert!(matches!(renewal, Err(ProposeError::OlderCluster { .. })), "{renewal:?}");

    // Rotations still work. A logout takes effect, but returns an error.
    propose_ok(&second_cluster_node, family.rotate().0).await;
    let logout =
        command(RevokeFamily { family: family.id, reason: None, reused_from: None }.into());
    let logout_result = second_cluster_node.propose(logout, test_deadline()).await;
    assert!(matches!(logout_result, Err(ProposeError::Unconfirmed { .. })), "{logout_result:?}");
    let reply = propose_with_retry(&second_cluster_node, family.rotate().0).await;
    assert!(matches!(reply.outcome, Err(Refusal::Revoked(_))), "{reply:?}");

    // The older cluster is not restricted.
    new_family(&older).await;

    // The operator lifts the restriction by listing the older cluster in `other_clusters`.
    second_cluster_node.shutdown().await;
    config.other_clusters = vec![older.cluster()];
    let second_cluster_node = Node::start(config, slot.dependencies(None)).await.unwrap();
    for _ in 0..20 {
        new_family(&second_cluster_node).await;
        poll_delay(deadline).await;
    }

    second_cluster_node.shutdown().await;
    older.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_with_cutoff_revokes_existing_logins() {
    let (_cluster, family, source) = crashed_cluster().await;
    // With `true`, the recovery also revokes all existing logins.
    let (_slot, _, node) = recover_and_start(&source, true).await;
    let reply = propose_with_retry(&node, family.rotate().0).await;
    assert!(matches!(reply.outcome, Err(Refusal::Revoked(_))), "{reply:?}");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_refuses_directory_in_use() {
    let (slot, node) = crate::harness::start_single_node().await;
    let scratch = tempfile::TempDir::new().unwrap();
    let restore = RestoreOptions {
        data_dir: scratch.path().join("new"),
        peer_addr: "a:1".to_owned(),
        client_addr: "a:2".to_owned(),
        keep: BTreeSet::new(),
        keep_logins_as_of: None,
        ends_credentials: false,
        proof_lifetime: DEFAULT_PROOF_LIFETIME,
        encryption_keys: OperatorKeys::default(),
    };

    let copies_dir = scratch.path().join("copies");
    let recovery_error =
        recover(&slot.config().data_dir, &copies_dir, &restore, false).unwrap_err();
    assert!(matches!(recovery_error, OfflineError::Inspect(_)), "{recovery_error:?}");
    assert!(recovery_error.to_string().contains("in use by another process"), "{recovery_error}");
    assert!(!restore.data_dir.exists(), "no directory may be created");
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_repairs_corrupt_base_file() {
    let (slot, node) = start_single_node().await;
    let mut family = create_tenant_and_family(&node).await;
    for _ in 0..3 {
        node.compact_log().await.unwrap();
        let (rotate, next) = family.rotate();
        propose_ok(&node, rotate).await;
        family.head = next;
    }
    node.shutdown().await;
    drop(node);

    // Flip a bit in the middle of the newest base file.
    let source = slot.config();
    let files = read_tree(&source.data_dir.join("state"));
    let base_file = files.iter().rfind(|(path, _)| path.to_string_lossy().contains("/base-"));
    let (path, mut bytes) = base_file.map(|(path, bytes)| (path, bytes.clone())).unwrap();
    let offset = bytes.len() / 2;
    bytes[offset] ^= 1;
    let disk = jeton_storage::disk::RealDisk;
    let file = jeton_storage::disk::Disk::open_or_create(&disk, path).unwrap();
    file.write_at(&bytes, 0).unwrap();

    let (_slot, recovery, node) = recover_and_start(&source, false).await;
    assert!(!recovery.repaired.is_empty());
    let view = read(&node, &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(3));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_created_of_two_conflicting_clusters_stays_ready() {
    let two_clusters = [start_single_node().await, start_single_node().await];
    // Restart each single-node cluster with the other one's address in its join list.
    let mut nodes = Vec::new();
    for ((slot, node), (other, _)) in two_clusters.iter().zip(two_clusters.iter().rev()) {
        node.shutdown().await;
        let mut config = slot.config();
        config.bootstrap_expect = 0;
        config.join = vec![other.config().peer_addr];
        nodes.push(Node::start(config, slot.dependencies(None)).await.unwrap());
    }

    for (node, problem, ready) in [(1, "older_cluster", false), (0, "other_cluster", true)] {
        let deadline = test_deadline();
        while nodes[node]
            .status()
            .problems
            .first()
            .is_none_or(|reported| reported.kind().name() != problem)
        {
            poll_delay(deadline).await;
        }
        assert_eq!(nodes[node].status().ready(), ready, "{problem}");
    }

    for node in nodes {
        node.shutdown().await;
    }
}
