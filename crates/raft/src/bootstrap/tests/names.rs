//! Tests of DNS discovery, where one name resolves to all nodes.

use super::*;

const SERVICE: &str = "dns+srv://_peer._tcp.jeton";

async fn start_with_resolver(address: &str, resolver: &Arc<FakeResolver>) -> Node {
    let node = Node::start(address, &MemDisk::new(), false).await;
    Node { resolver: resolver.clone(), ..node }
}

fn discovery_flags(join: &str) -> BootstrapFlags {
    BootstrapFlags { expect: 3, join: vec![join.to_owned()] }
}

/// The nodes' addresses are added to DNS one at a time.
#[tokio::test]
async fn discovered_nodes_form_one_cluster_once_all_respond() {
    for join in ["jeton:0", SERVICE] {
        let addresses = free_addresses(3).await;
        let resolver = Arc::new(FakeResolver::default());
        let mut nodes = Vec::new();
        let mut bootstrap_tasks = Vec::new();
        for address in addresses.iter().rev() {
            assert!(bootstrap_tasks.iter().all(|forming: &JoinHandle<_>| !forming.is_finished()));
            let node = start_with_resolver(address, &resolver).await;
            resolver.0.lock().push(address.clone());
            bootstrap_tasks.push(node.spawn_bootstrap(discovery_flags(join)));
            nodes.push(node);
        }

        let mut clusters = std::collections::BTreeSet::new();
        for (node_id, forming) in (1..=3).rev().zip(bootstrap_tasks) {
            let bootstrap_outcome = expect_formed(forming).await;
            assert_eq!(bootstrap_outcome.identity.node, node_id);
            assert_eq!(
                bootstrap_outcome.first_members.is_some(),
                node_id == 1,
                "only node 1 initiates"
            );
            clusters.insert(bootstrap_outcome.identity.cluster);
        }
        assert_eq!(clusters.len(), 1);
    }
}

#[tokio::test]
async fn dns_name_that_resolves_to_more_nodes_than_expected_is_reported() {
    let addresses = free_addresses(4).await;
    let resolver = Arc::new(FakeResolver(parking_lot::Mutex::new(addresses.clone())));
    let mut nodes = Vec::new();
    for address in &addresses {
        nodes.push(start_with_resolver(address, &resolver).await);
    }

    let (progress, forming) = nodes[0].spawn_bootstrap_with_progress(discovery_flags("jeton:0"));
    wait_until("the node reports a refusal", || progress.state().refusal.is_some()).await;
    let message = progress.not_ready_reason();
    assert!(
        message.contains("--bootstrap-expect is 3") && message.contains(&addresses[3]),
        "{message}"
    );
    assert!(!forming.is_finished() && nodes[0].join_handler.identity().is_none());
}

/// A cluster has grown from one node to three. Two are down, and the third has lost its disk, but
/// still has `--bootstrap-expect 1`. It must not form a second cluster.
#[tokio::test]
async fn no_cluster_forms_while_dns_lists_too_many_nodes() {
    let addresses = free_addresses(3).await;
    let resolver = Arc::new(FakeResolver(parking_lot::Mutex::new(vec![addresses[1].clone()])));
    let node = start_with_resolver(&addresses[0], &resolver).await;
    let (progress, forming) = node
        .spawn_bootstrap_with_progress(BootstrapFlags { expect: 1, ..discovery_flags(SERVICE) });
    wait_until("the peer is reported missing", || !progress.state().missing.is_empty()).await;

    resolver.0.lock().clone_from(&addresses);
    wait_until("the node reports a refusal", || progress.state().refusal.is_some()).await;
    assert!(
        progress.not_ready_reason().contains("--join names 3 nodes"),
        "{}",
        progress.not_ready_reason()
    );
    assert!(node.join_handler.identity().is_none());

    // Once DNS lists only this node, it may form a cluster alone.
    resolver.0.lock().truncate(1);
    assert!(expect_formed(forming).await.first_members.is_some());
}
