//! Tests of mixed-release clusters. The highest level that all members support is in force, and a
//! node that doesn't support that level is rejected. Releases are simulated by limiting the highest
//! level that each node supports.

use std::error::Error as _;
use std::time::Duration;

use jeton_core::level::Level;
use jeton_raft::{Member, MembershipError, Node, NodeDependencies, NodeHealth, StartError};
use tokio::time::Instant;

use crate::harness::{
    Cluster, NodeSlot, TEST_TIMEOUT, create_tenant_and_family, poll_delay, purge_log, test_deadline,
};

/// Long enough for the leader to collect all members' levels and reevaluate the cluster's level.
const LEVEL_PROPAGATION_DELAY: Duration = Duration::from_secs(3);

fn with_max_level(level: u32) -> impl Fn(usize, &mut NodeDependencies) {
    move |_, dependencies| dependencies.level = Level(level)
}

async fn wait_for_level(cluster: &Cluster, level: u32) {
    let deadline = test_deadline();
    while cluster.nodes.iter().any(|node| node.status().level != Level(level)) {
        poll_delay(deadline).await;
    }
}

/// Starts an empty node that waits to be added.
async fn start_empty_node(level: u32) -> (NodeSlot, tokio::task::JoinHandle<Node>) {
    let (slot, listener) = NodeSlot::new().await;
    let mut config = slot.config();
    config.bootstrap_expect = 0;
    let dependencies =
        NodeDependencies { level: Level(level), ..slot.dependencies(Some(listener)) };
    (slot, tokio::spawn(async move { Node::start(config, dependencies).await.unwrap() }))
}

/// Adds a learner, retrying until it is added or rejected because of its level.
async fn add_learner(cluster: &Cluster, slot: &NodeSlot) -> Result<u64, String> {
    let member = Member { peer_addr: slot.addr.clone(), client_addr: String::new() };
    let deadline = test_deadline();
    loop {
        let leader = &cluster.nodes[cluster.leader().await];
        match leader.add_learner(member.clone(), test_deadline()).await {
            Ok(id) => return Ok(id),
            Err(MembershipError::Refused(message)) if message.contains("level") => {
                return Err(message);
            }
            // The new node may not be listening yet, or the leader has just changed.
            Err(_) => poll_delay(deadline).await,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn level_rises_once_all_members_support_it_and_persists() {
    let mut cluster = Cluster::start_with_dependencies(3, |index, dependencies| {
        dependencies.level = Level(if index == 2 { 0 } else { 3 });
    })
    .await;
    create_tenant_and_family(&cluster.nodes[0]).await;

    let deadline = Instant::now() + LEVEL_PROPAGATION_DELAY;
    while Instant::now() < deadline {
        let levels = cluster.nodes.iter().map(|node| node.status().level.0);
        assert_eq!(levels.max(), Some(0), "one member supports only level 0");
        poll_delay(test_deadline()).await;
    }

    // A learner of an older release keeps the cluster's level from rising, just as a voter does.
    let (slot, startup) = start_empty_node(1).await;
    add_learner(&cluster, &slot).await.unwrap();
    let learner = startup.await.unwrap();
    cluster.restart_with_dependencies(2, with_max_level(3)).await;
    wait_for_level(&cluster, 1).await;

    let leader_status = cluster.nodes[cluster.leader().await].status();
    let member_levels = leader_status.members.iter().map(|member| member.health.level);
    assert_eq!(member_levels.max(), Some(Some(3)), "{:?}", leader_status.members);
    let member_level =
        |id| leader_status.members.iter().find(|member| member.id == id).unwrap().health.level;
    assert_eq!(member_level(learner.id()), Some(1));

    cluster.nodes[cluster.leader().await].remove(learner.id(), test_deadline()).await.unwrap();
    learner.shutdown().await;
    wait_for_level(&cluster, 3).await;

    // The level is stored in the state. A restarted node therefore knows the level before it
    // contacts any peer, and a new node learns it from the base file.
    for index in 0..3 {
        cluster.restart_with_dependencies(index, with_max_level(3)).await;
        assert_eq!(cluster.nodes[index].status().level, Level(3));
    }

    // Any voter may lead by the time the new node joins.
    for node in &cluster.nodes {
        purge_log(node).await;
    }
    let (slot, startup) = start_empty_node(3).await;
    add_learner(&cluster, &slot).await.unwrap();
    let new_node = startup.await.unwrap();
    new_node.wait_ready(test_deadline()).await.unwrap();
    assert!(new_node.status().base.is_some(), "it was not sent a base file");
    assert_eq!(new_node.status().level, Level(3));
    new_node.shutdown().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_below_cluster_level_cannot_join() {
    let cluster = Cluster::start_with_dependencies(1, with_max_level(2)).await;
    wait_for_level(&cluster, 2).await;

    let (slot, startup) = start_empty_node(1).await;
    let message = add_learner(&cluster, &slot).await.unwrap_err();
    assert!(message.contains("knows levels up to 1, and level 2 is in force"), "{message}");
    assert!(message.contains("the release that the members run"), "{message}");
    assert!(!slot.dir.path().join("data/STAMP").exists(), "the node was given an identity");
    assert_eq!(cluster.nodes[0].status().members.len(), 1);
    startup.abort();
    cluster.stop().await;
}

/// Starts the node at `index` as a release that supports levels up to `level`.
async fn start_with_max_level(
    cluster: &Cluster,
    index: usize,
    level: u32,
) -> Result<Node, StartError> {
    let mut config = cluster.slots[index].config();
    config.bootstrap_expect = cluster.slots.len();
    config.join = cluster.peer_addresses();
    let deadline = test_deadline();
    loop {
        let dependencies =
            NodeDependencies { level: Level(level), ..cluster.slots[index].dependencies(None) };
        match Node::start(config.clone(), dependencies).await {
            // A task of the stopped node may still hold the directory lock.
            Err(StartError::InUse(_)) => poll_delay(deadline).await,
            start_result => return start_result,
        }
    }
}

/// Returns why a node fails, either when it opens its state or when it replays its log.
async fn failure_message(start_result: Result<Node, StartError>) -> String {
    let node = match start_result {
        Ok(node) => node,
        Err(error) => {
            let mut message = error.to_string();
            let mut cause = error.source();
            while let Some(next) = cause {
                message = format!("{message}: {next}");
                cause = next.source();
            }
            return message;
        }
    };

    let mut health = node.health();
    let wait_for_failure = health.wait_for(|health| matches!(health, NodeHealth::Failed(_)));
    let failed_health =
        tokio::time::timeout(TEST_TIMEOUT, wait_for_failure).await.unwrap().unwrap().clone();
    node.shutdown().await;
    let NodeHealth::Failed(reason) = failed_health else { panic!("{failed_health:?}") };
    reason.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn downgraded_member_stops_with_clear_error() {
    let mut cluster = Cluster::start_with_dependencies(3, with_max_level(2)).await;
    wait_for_level(&cluster, 2).await;

    // After a clean shutdown the level is in the state. After a crash it is only in the log.
    for crash in [false, true] {
        let index = (cluster.leader().await + 1) % 3;
        let node = cluster.nodes.remove(index);
        if !crash {
            node.shutdown().await;
        }
        drop(node);

        let message = failure_message(start_with_max_level(&cluster, index, 1).await).await;
        assert!(message.contains("level 2 is in force"), "crash: {crash}: {message}");
        assert!(message.contains("start the release that the other members run"), "{message}");

        // With a release that knows the level the node works again.
        let node = start_with_max_level(&cluster, index, 3).await.unwrap();
        node.wait_ready(test_deadline()).await.unwrap();
        cluster.nodes.insert(index, node);
    }
    cluster.stop().await;
}
