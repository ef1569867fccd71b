//! Tests of DNS discovery, where one name resolves to all nodes.

use super::*;

const SERVICE: &str = "dns+srv://_peer._tcp.jeton";

async fn knowing(address: &str, names: &Arc<Names>) -> Node {
    let node = Node::start(address, &MemDisk::new(), false).await;
    Node { names: names.clone(), ..node }
}

fn flags_of(join: &str) -> Flags {
    Flags { expect: 3, join: vec![join.to_owned()] }
}

/// The nodes appear in the name service one after the other.
#[tokio::test]
async fn nodes_that_share_a_name_form_one_cluster_when_all_are_there() {
    for join in ["jeton:0", SERVICE] {
        let addresses = addresses(3).await;
        let names = Arc::new(Names::default());
        let mut nodes = Vec::new();
        let mut forming = Vec::new();
        for address in addresses.iter().rev() {
            assert!(forming.iter().all(|forming: &JoinHandle<_>| !forming.is_finished()));
            let node = knowing(address, &names).await;
            names.0.lock().push(address.clone());
            forming.push(node.form(flags_of(join)));
            nodes.push(node);
        }
        let mut clusters = std::collections::BTreeSet::new();
        for (place, forming) in (1..=3).rev().zip(forming) {
            let formed = formed(forming).await;
            assert_eq!(formed.identity.node, place);
            assert_eq!(formed.first_members.is_some(), place == 1, "the first one begins");
            clusters.insert(formed.identity.cluster);
        }
        assert_eq!(clusters.len(), 1);
    }
}

#[tokio::test]
async fn a_name_that_stands_for_more_nodes_than_expected_is_reported() {
    let addresses = addresses(4).await;
    let names = Arc::new(Names(parking_lot::Mutex::new(addresses.clone())));
    let mut nodes = Vec::new();
    for address in &addresses {
        nodes.push(knowing(address, &names).await);
    }
    let (progress, forming) = nodes[0].form_with_progress(flags_of("jeton:0"));
    until("it says why", || progress.state().refusal.is_some()).await;
    let words = progress.why();
    assert!(words.contains("--bootstrap-expect is 3") && words.contains(&addresses[3]), "{words}");
    assert!(!forming.is_finished() && nodes[0].join_handler.identity().is_none());
}

/// A cluster has grown from one node to three. Two are down, and the third has lost its disk.
#[tokio::test]
async fn a_node_forms_no_cluster_while_further_nodes_behind_its_name_are_silent() {
    let addresses = addresses(3).await;
    let names = Arc::new(Names(parking_lot::Mutex::new(vec![addresses[1].clone()])));
    let node = knowing(&addresses[0], &names).await;
    let (progress, forming) = node.form_with_progress(Flags { expect: 1, ..flags_of(SERVICE) });
    until("it has probed the only name", || !progress.state().missing.is_empty()).await;
    names.0.lock().clone_from(&addresses);
    until("it says why", || progress.state().refusal.is_some()).await;
    assert!(progress.why().contains("--join names 3 nodes"), "{}", progress.why());
    assert!(node.join_handler.identity().is_none());

    names.0.lock().truncate(1);
    assert!(formed(forming).await.first_members.is_some());
}
