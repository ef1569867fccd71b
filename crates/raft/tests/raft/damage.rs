//! Tests of replicas with lost or corrupt data.

use std::sync::Arc;

use jeton_core::ids::{ClusterId, Generation};
use jeton_core::tables::digest::row_digest;
use jeton_core::tables::{ReadTables, Tables};
use jeton_raft::{Consistency, Node, NodeConfig, NodeHealth, ReadError, StartError};
use jeton_storage::data_dir::{DataDir, ExpectedOwner, Incarnation};
use jeton_storage::disk::{Disk, RealDisk};
use jeton_storage::log::{LogOptions, RaftLog};
use jeton_storage::ownership::NodeDirs;
use jeton_storage::state::{State, StateMarker, StateOptions};

use crate::harness::{
    Cluster, Family, NodeSlot, TEST_TIMEOUT, create_tenant_and_family, poll_delay, propose_ok,
    propose_with_retry, read, start_single_node, test_deadline,
};

/// Returns the key of a family's main row, which is the largest row whose key contains its id.
fn family_key(cluster: &Cluster, index: usize, family: &Family) -> Vec<u8> {
    let contains_id = |key: &[u8]| key.windows(16).any(|part| part == family.id.0);
    let rows = cluster.nodes[index].view(|view, _| view.scan(&[0x00], &[0xff], 64)).unwrap();
    let largest_row =
        rows.iter().filter(|(key, _)| contains_id(key)).max_by_key(|(_, value)| value.len());
    largest_row.expect("the family has a row").0.to_vec()
}

/// Rebuilds the state of a stopped node without one row, keeping all checksums valid.
fn drop_row(slot: &NodeSlot, key: &[u8]) {
    let dir = slot.dir.path().join("data/state");
    let open_state = || State::open(Arc::new(RealDisk), &dir, StateOptions::default()).unwrap().0;
    let (rows, marker) = {
        let state = open_state();
        let view = state.view();
        (view.scan(&[0], &[0xff], usize::MAX).unwrap(), view.marker().unwrap().clone())
    };

    // Delete the state's files, and write all other rows into a new state.
    for name in RealDisk.list(&dir).unwrap().iter().filter(|name| *name != "OWNER") {
        RealDisk.remove(&dir.join(name)).unwrap();
    }

    let state = open_state();
    let mut digest_sum = 0_u128;
    let mut changes = state.begin().unwrap();
    for (row_key, value) in rows.iter().filter(|(row_key, _)| row_key != key) {
        digest_sum = digest_sum.wrapping_add(row_digest(row_key, value));
        changes.put(row_key.to_vec(), value.to_vec());
    }
    changes.commit(StateMarker { rows: digest_sum, ..marker });
    state.checkpoint(&|_| Ok(())).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_lost_a_row_stops_serving_while_the_other_nodes_continue() {
    let mut cluster = Cluster::start(3).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;
    let damaged_node_index = (cluster.leader().await + 1) % 3;
    read(&cluster.nodes[damaged_node_index], &family, Consistency::Linearizable).await.unwrap();
    let key = family_key(&cluster, damaged_node_index, &family);

    cluster.nodes[damaged_node_index].shutdown().await;
    drop_row(&cluster.slots[damaged_node_index], &key);
    cluster.restart(damaged_node_index).await;

    // The nodes compare their digests periodically, which reveals the missing row.
    let healthy_node_index = (damaged_node_index + 1) % 3;
    let (rotate, _) = family.rotate();
    propose_with_retry(&cluster.nodes[healthy_node_index], rotate).await;
    let deadline = test_deadline();
    while !matches!(cluster.nodes[damaged_node_index].status().health, NodeHealth::Fenced(_)) {
        poll_delay(deadline).await;
    }

    let read_result = cluster.nodes[damaged_node_index]
        .read_point(Consistency::Linearizable, test_deadline())
        .await;
    assert!(matches!(read_result, Err(ReadError::NotServing { .. })), "{read_result:?}");

    let view =
        read(&cluster.nodes[healthy_node_index], &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(1));
    assert_eq!(cluster.nodes[healthy_node_index].status().health, NodeHealth::Serving);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_base_file_is_rebuilt_on_restart() {
    let mut cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let deadline = test_deadline();
    let family = create_tenant_and_family(node).await;

    // Write two base files, and wait until the log is purged up to the second one.
    node.compact_log().await.unwrap();
    propose_ok(node, family.rotate().0).await;
    node.compact_log().await.unwrap();
    let base_index = |node: &Node| node.status().base.unwrap().0;
    while (1..=base_index(node)).contains(&node.status().first_log) {
        poll_delay(deadline).await;
    }

    // Corrupt the newest base file while the node is stopped.
    let newest_base_index = base_index(node);
    node.shutdown().await;
    let path = cluster.slots[0].dir.path().join(format!("data/state/base-{newest_base_index:020}"));
    RealDisk.open(&path).unwrap().write_at(b"damage", 20).unwrap();

    cluster.restart(0).await;
    assert!(base_index(&cluster.nodes[0]) >= newest_base_index);
    let view = read(&cluster.nodes[0], &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(1));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_is_retained_for_briefly_stopped_follower() {
    let mut cluster = Cluster::start_steady(3).await;
    let mut family = create_tenant_and_family(&cluster.nodes[0]).await;
    let leader = cluster.leader().await;
    let stopped_index = (leader + 1) % 3;
    // The leader knows a member's lag only after that member has acknowledged an entry.
    let deadline = test_deadline();
    while cluster.nodes[leader].status().members.iter().any(|m| m.health.lag_entries.is_none()) {
        poll_delay(deadline).await;
    }
    cluster.nodes[stopped_index].shutdown().await;

    for _ in 0..10 {
        let (rotate, next) = family.rotate();
        propose_with_retry(&cluster.nodes[leader], rotate).await;
        family.head = next;
    }

    let max_lag =
        cluster.nodes[leader].status().members.iter().filter_map(|m| m.health.lag_entries).max();
    assert!(max_lag.unwrap() > 0);

    // Write a new base file. The leader would normally purge its log now, but it must keep the
    // entries that the stopped follower lacks.
    cluster.nodes[leader].compact_log().await.unwrap();
    cluster.restart(stopped_index).await;
    let view =
        read(&cluster.nodes[stopped_index], &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(10));
    assert!(cluster.nodes[stopped_index].status().base.is_none(), "it must catch up from the log");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_survives_full_cluster_restart() {
    let mut cluster = Cluster::start(3).await;
    let mut family = create_tenant_and_family(&cluster.nodes[0]).await;
    for _ in 0..10 {
        let (rotate, next) = family.rotate();
        propose_ok(&cluster.nodes[0], rotate).await;
        family.head = next;
    }

    let id = cluster.nodes[0].cluster();
    for node in &cluster.nodes {
        node.shutdown().await;
    }
    for index in 0..3 {
        cluster.restart(index).await;
    }

    for node in &cluster.nodes {
        assert_eq!(node.cluster(), id);
        let view = read(node, &family, Consistency::Linearizable).await.unwrap();
        assert_eq!(view.generation, Generation(10));
    }

    let (rotate, _) = family.rotate();
    propose_with_retry(&cluster.nodes[1], rotate).await;
    cluster.stop().await;
}

/// Starts a node whose log or state is missing or belongs to another node. Expects the start to
/// fail, and returns the error with all its causes.
async fn startup_error(slot: &NodeSlot, join: &[String]) -> String {
    let deadline = test_deadline();
    let error = loop {
        let config = NodeConfig {
            bootstrap_expect: join.len().max(1),
            join: join.to_vec(),
            ..slot.config()
        };
        let start_result =
            tokio::time::timeout(TEST_TIMEOUT, Node::start(config, slot.dependencies(None))).await;
        match start_result.expect("the start timed out instead of failing") {
            Ok(_) => panic!("the node started, but should have been refused"),
            // Connections to the stopped node may still hold the directory lock.
            Err(StartError::InUse(_)) => poll_delay(deadline).await,
            Err(error) => break error,
        }
    };

    assert!(matches!(error, StartError::Ownership(_)), "{error}");
    let mut message = error.to_string();
    let mut cause = std::error::Error::source(&error);
    while let Some(error) = cause {
        message = format!("{message}: {error}");
        cause = error.source();
    }
    message
}

/// The node has lost the record of its vote in this term, and must not vote twice.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lost_log_and_state_does_not_start_as_the_same_node() {
    let cluster = Cluster::start(3).await;
    let family = create_tenant_and_family(&cluster.nodes[0]).await;

    let damaged_node_index = (cluster.leader().await + 1) % 3;
    let id = cluster.nodes[damaged_node_index].id();
    cluster.nodes[damaged_node_index].shutdown().await;
    let data_path = cluster.slots[damaged_node_index].dir.path().join("data");
    for part in ["log", "state"] {
        std::fs::remove_dir_all(data_path.join(part)).unwrap();
    }

    // Start twice: the first refusal must not leave files behind that let the second start succeed.
    for _ in 0..2 {
        let message =
            startup_error(&cluster.slots[damaged_node_index], &cluster.peer_addresses()).await;
        for fragment in ["the log in", &format!("cluster remove {id}"), "cluster add"] {
            assert!(message.contains(fragment), "{fragment}: {message}");
        }
    }

    let other_index = (damaged_node_index + 1) % 3;
    let (rotate, _) = family.rotate();
    propose_with_retry(&cluster.nodes[other_index], rotate).await;
    cluster.stop().await;
}

/// A single node bootstraps its own cluster, but must not bootstrap it a second time.
#[tokio::test(flavor = "multi_thread")]
async fn single_node_refuses_to_start_after_losing_its_log() {
    let (slot, node) = start_single_node().await;
    node.shutdown().await;
    drop(node);

    std::fs::remove_dir_all(slot.dir.path().join("data/log")).unwrap();
    let message = startup_error(&slot, &[]).await;
    assert!(message.contains("the log in"), "{message}");
}

/// Both nodes have the same node id, in different clusters. The `STAMP` file alone can't tell their
/// logs apart, so the check relies on each data directory's random incarnation.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_of_another_node_is_refused() {
    let (first_slot, first) = start_single_node().await;
    let (second_slot, second) = start_single_node().await;
    first.shutdown().await;
    second.shutdown().await;
    drop((first, second));

    let log = first_slot.dir.path().join("data/log");
    std::fs::remove_dir_all(&log).unwrap();
    RealDisk.rename(&second_slot.dir.path().join("data/log"), &log).unwrap();

    let message = startup_error(&first_slot, &[]).await;
    assert!(message.contains("comes from another directory"), "{message}");
}

/// Simulates a crash during the first start. The node has not voted yet, so starting is safe.
#[tokio::test(flavor = "multi_thread")]
async fn node_starts_after_a_crash_during_its_first_start() {
    let (slot, listener) = NodeSlot::new().await;
    let data_path = slot.dir.path().join("data");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let dir = DataDir::open(disk.clone(), &data_path, ExpectedOwner::default()).unwrap();

    // Build the cluster id as a single node does: it ends with the FNV-1a hash of the address list.
    let hash = slot
        .addr
        .bytes()
        .chain([0])
        .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let mut cluster = [9; 16];
    cluster[12..].copy_from_slice(&hash.to_be_bytes());
    dir.stamp(ClusterId(cluster), 1).unwrap();

    // Mark the log and the state as owned by this node, but write no entry.
    let log_dir = data_path.join("log");
    let state_dir = data_path.join("state");
    disk.create_dir_all(&state_dir).unwrap();
    let options = LogOptions { segment_bytes: 1 << 20, ..LogOptions::default() };
    let (log, _) = RaftLog::open(disk, &log_dir, options).unwrap();
    let node_dirs = NodeDirs { dir: &dir, log: &log_dir, state: &state_dir };
    node_dirs.claim(&log, Incarnation([3; 16])).unwrap();
    drop((dir, log));

    let node = Node::start(slot.config(), slot.dependencies(Some(listener))).await.unwrap();
    node.wait_ready(test_deadline()).await.unwrap();
    assert_eq!(node.cluster(), ClusterId(cluster));
    node.shutdown().await;
}
