//! The first start of a cluster.

use std::collections::BTreeSet;

use super::*;
use crate::bootstrap::with_members_digest;

/// Starts three nodes in `order`, and asserts that they form one cluster with the expected ids.
async fn assert_bootstrap_in_order(order: [usize; 3]) {
    let addresses = free_addresses(3).await;
    let mut nodes = Vec::new();
    let mut tasks = Vec::new();
    for index in order {
        let node = Node::start(&addresses[index], &MemDisk::new(), false).await;
        tasks.push((index, node.spawn_bootstrap(flags(&addresses))));
        nodes.push(node);
    }

    let mut clusters = BTreeSet::new();
    for (index, task) in tasks {
        let outcome = expect_formed(task).await;
        assert_eq!(outcome.identity.node, index as NodeId + 1);
        clusters.insert(outcome.identity.cluster);

        let Some(members) = outcome.first_members else {
            assert_ne!(index, 0, "the first address forms the cluster");
            continue;
        };
        assert_eq!(index, 0, "only the first address forms a cluster");
        let expected = addresses.iter().enumerate().map(|(i, a)| (i as NodeId + 1, member(a)));
        assert_eq!(members, expected.collect());
    }
    assert_eq!(clusters.len(), 1);
}

#[tokio::test]
async fn three_nodes_bootstrap_in_any_start_order() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2]] {
        assert_bootstrap_in_order(order).await;
    }
}

#[tokio::test]
async fn cluster_forms_when_the_initiating_node_starts_last() {
    for order in [[1, 2, 0], [2, 1, 0], [2, 0, 1]] {
        assert_bootstrap_in_order(order).await;
    }
}

#[tokio::test]
async fn single_node_needs_no_join_list() {
    let addresses = free_addresses(1).await;
    let disk = MemDisk::new();
    let node = Node::start(&addresses[0], &disk, false).await;

    let bootstrap_outcome =
        expect_formed(node.spawn_bootstrap(BootstrapFlags { expect: 1, join: vec![] })).await;
    assert_eq!(bootstrap_outcome.identity.node, 1);
    assert_eq!(bootstrap_outcome.first_members.unwrap().len(), 1);

    node.crash(None).await;
    assert_eq!(
        read_stamp(&disk),
        Some(bootstrap_outcome.identity),
        "the identity must be stored on disk"
    );
}

/// No node writes a cluster id and a node id to its disk until all initial members have responded,
/// which is step 1 of the bootstrap.
#[tokio::test]
async fn no_node_stores_a_cluster_id_until_all_initial_members_respond() {
    let addresses = free_addresses(3).await;
    let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
    let first = Node::start(&addresses[0], &disks[0], false).await;
    let second = Node::start(&addresses[1], &disks[1], false).await;
    let first_task = first.spawn_bootstrap(flags(&addresses));
    let second_task = second.spawn_bootstrap(flags(&addresses));

    // The third address accepts a connection, but never responds.
    let third = TcpListener::bind(&addresses[2]).await.unwrap();
    timeout(TEST_TIMEOUT, third.accept()).await.unwrap().unwrap();
    drop(third);
    assert!(!first_task.is_finished() && !second_task.is_finished());

    first.crash(Some(first_task)).await;
    second.crash(Some(second_task)).await;
    assert_eq!((read_stamp(&disks[0]), read_stamp(&disks[1])), (None, None));

    // Restart with all three nodes, which now form the cluster.
    let mut nodes = Vec::new();
    for (address, disk) in addresses.iter().zip(&disks) {
        nodes.push(Node::start(address, disk, false).await);
    }
    let bootstrap_tasks: Vec<_> =
        nodes.iter().map(|node| node.spawn_bootstrap(flags(&addresses))).collect();
    for forming in bootstrap_tasks {
        expect_formed(forming).await;
    }
}

/// The node that forms the cluster crashes after one, two or all three nodes have stored their
/// cluster id and node id.
#[tokio::test]
async fn interrupted_bootstrap_resumes_with_the_same_cluster_id() {
    for accepted in 1..=3 {
        let addresses = free_addresses(3).await;
        let cluster = with_members_digest(ClusterId([9; 16]), &addresses);
        let disks: Vec<_> = (0..3)
            .map(|index| {
                if index < accepted {
                    stamped_disk(NodeIdentity { cluster, node: index + 1 })
                } else {
                    MemDisk::new()
                }
            })
            .collect();

        let mut nodes = Vec::new();
        for (address, disk) in addresses.iter().zip(&disks) {
            nodes.push(Node::start(address, disk, false).await);
        }

        let bootstrap_tasks: Vec<_> =
            nodes.iter().map(|node| node.spawn_bootstrap(flags(&addresses))).collect();
        for (index, forming) in bootstrap_tasks.into_iter().enumerate() {
            let bootstrap_outcome = expect_formed(forming).await;
            assert_eq!(
                bootstrap_outcome.identity,
                NodeIdentity { cluster, node: index as NodeId + 1 }
            );
            assert_eq!(bootstrap_outcome.first_members.is_some(), index == 0);
        }
    }
}

/// Once Raft has been initialised, the node that formed the cluster doesn't offer membership to the
/// other nodes again when it restarts.
#[tokio::test]
async fn node_that_formed_the_cluster_restarts_as_an_ordinary_member() {
    let addresses = free_addresses(3).await;
    let identity =
        NodeIdentity { cluster: with_members_digest(ClusterId([9; 16]), &addresses), node: 1 };
    // `true` means that the node already has a log.
    let node = Node::start(&addresses[0], &stamped_disk(identity), true).await;
    let bootstrap_outcome = expect_formed(node.spawn_bootstrap(flags(&addresses))).await;
    assert_eq!(bootstrap_outcome, BootstrapOutcome { identity, first_members: None });
}

#[tokio::test]
async fn node_that_lost_its_disk_during_bootstrap_is_assigned_its_node_id_again() {
    let addresses = free_addresses(2).await;
    let cluster = with_members_digest(ClusterId([9; 16]), &addresses);
    let first =
        Node::start(&addresses[0], &stamped_disk(NodeIdentity { cluster, node: 1 }), false).await;
    let second = Node::start(&addresses[1], &MemDisk::new(), false).await;

    let first_task = first.spawn_bootstrap(flags(&addresses));
    let second_task = second.spawn_bootstrap(flags(&addresses));
    assert_eq!(expect_formed(second_task).await.identity, NodeIdentity { cluster, node: 2 });
    assert_eq!(expect_formed(first_task).await.identity, NodeIdentity { cluster, node: 1 });
}

/// The node that forms the cluster restarts with an empty disk, and so generates a new cluster id.
/// Nodes that have stored the old id refuse the new one, with an error that contains advice for the
/// operator.
#[tokio::test]
async fn bootstrap_is_refused_by_a_node_that_already_has_another_cluster_id() {
    let addresses = free_addresses(2).await;
    let stored_identity =
        NodeIdentity { cluster: with_members_digest(ClusterId([9; 16]), &addresses), node: 2 };
    let first = Node::start(&addresses[0], &MemDisk::new(), false).await;
    let second = Node::start(&addresses[1], &stamped_disk(stored_identity), false).await;

    let second_task = second.spawn_bootstrap(flags(&addresses));
    let error = expect_failure(first.spawn_bootstrap(flags(&addresses))).await;
    assert!(matches!(error, BootstrapError::Refused { node: 2, .. }), "{error}");
    assert!(error.to_string().contains("empty the directory"), "{error}");
    assert_eq!(expect_formed(second_task).await.identity, stored_identity);
}

/// Nodes `a` and `b` have different `--join` lists, and each node's address sorts first in that
/// node's own list. So both nodes try to form a cluster.
#[tokio::test]
async fn overlapping_bootstraps_form_at_most_one_cluster() {
    let addresses = free_addresses(3).await;
    let three_node_flags = flags(&addresses);
    let two_node_flags = flags(&addresses[1..]);
    let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
    let mut nodes = Vec::new();
    for (address, disk) in addresses.iter().zip(&disks) {
        nodes.push(Node::start(address, disk, false).await);
    }

    let a = nodes[0].spawn_bootstrap(three_node_flags.clone());
    let b = nodes[1].spawn_bootstrap(two_node_flags);
    let c = nodes[2].spawn_bootstrap(three_node_flags);
    let outcomes = [timeout(TEST_TIMEOUT, a).await, timeout(TEST_TIMEOUT, b).await];
    c.abort();

    let clusters: Vec<BTreeSet<String>> = outcomes
        .into_iter()
        .filter_map(|outcome| outcome.unwrap().unwrap().ok()?.first_members)
        .map(|members| members.into_values().map(|member| member.peer_addr).collect())
        .collect();
    assert!(clusters.len() <= 1, "both were formed: {clusters:?}");
}

#[tokio::test]
async fn error_for_different_join_lists_names_the_differing_addresses() {
    let addresses = free_addresses(3).await;
    let first = Node::start(&addresses[0], &MemDisk::new(), false).await;
    let second = Node::start(&addresses[1], &MemDisk::new(), false).await;
    let _second_task = second.spawn_bootstrap(flags(&addresses));
    wait_until("the second node knows its flags", || {
        second.join_handler.expected_members().is_some()
    })
    .await;

    let error = expect_failure(first.spawn_bootstrap(flags(&addresses[..2]))).await;
    let message = error.to_string();
    assert!(message.contains("use the same flags") && message.contains(&addresses[2]), "{message}");
}

#[tokio::test]
async fn bootstrap_fails_if_the_join_list_has_changed_since_it_was_interrupted() {
    let addresses = free_addresses(3).await;
    let cluster = with_members_digest(ClusterId([9; 16]), &addresses[..2]);
    let disk = stamped_disk(NodeIdentity { cluster, node: 1 });
    let node = Node::start(&addresses[0], &disk, false).await;

    let error = expect_failure(node.spawn_bootstrap(flags(&addresses))).await;
    assert!(matches!(error, BootstrapError::FlagsChanged { cluster: c } if c == cluster));
}

#[tokio::test]
async fn contradictory_bootstrap_flags_are_refused() {
    let addresses = free_addresses(3).await;
    let node = Node::start(&addresses[0], &MemDisk::new(), false).await;
    let cases = [
        (BootstrapFlags { expect: 2, join: addresses.clone() }, "names 3 different addresses"),
        (
            BootstrapFlags { expect: 2, join: addresses[1..].to_vec() },
            "does not name this node's own",
        ),
        (BootstrapFlags { expect: 101, join: vec![] }, "at most 100"),
        (BootstrapFlags { expect: 3, join: vec![] }, "names 0 different addresses"),
    ];

    for (flags, message) in cases {
        let error = expect_failure(node.spawn_bootstrap(flags)).await;
        assert!(error.to_string().contains(message), "{message}: {error}");
    }
    assert_eq!(node.join_handler.identity(), None);
}

/// The node that formed the cluster has lost its log while the cluster is running. That node must
/// not initialise Raft a second time.
#[tokio::test]
async fn node_that_lost_its_log_does_not_bootstrap_again() {
    let addresses = free_addresses(2).await;
    let cluster = with_members_digest(ClusterId([9; 16]), &addresses);
    let second =
        Node::start(&addresses[1], &stamped_disk(NodeIdentity { cluster, node: 2 }), true).await;
    second.act_as_member(&[(1, addresses[0].clone()), (2, addresses[1].clone())]);

    let first =
        Node::start(&addresses[0], &stamped_disk(NodeIdentity { cluster, node: 1 }), false).await;
    let error = expect_failure(first.spawn_bootstrap(flags(&addresses))).await;
    assert!(matches!(error, BootstrapError::LostLog { .. }), "{error}");
}

/// The disk of either node fails after an increasing number of operations, and then both nodes lose
/// power. Whatever reached the disks, the next start must form exactly one cluster.
#[tokio::test]
async fn bootstrap_resumes_after_a_crash_at_any_disk_operation() {
    for crashing in [0, 1] {
        let mut interrupted_runs = 0;
        let mut completed_runs = 0;
        for calls in 0..12 {
            let addresses = free_addresses(2).await;
            let disks = [MemDisk::new(), MemDisk::new()];
            // Create the data directories first, so that the failure hits only the bootstrap's
            // writes.
            disks.iter().for_each(|disk| drop(open_data_dir(disk)));
            let first = Node::start(&addresses[0], &disks[0], false).await;
            let second = Node::start(&addresses[1], &disks[1], false).await;

            disks[crashing].stop_after(calls);
            let first_task = first.spawn_bootstrap(flags(&addresses));
            let second_task = second.spawn_bootstrap(flags(&addresses));
            // The bootstrap of the node that forms the cluster always returns: it succeeds, the
            // other node refuses its offer, or it fails to write its ids to disk.
            let outcome = timeout(TEST_TIMEOUT, first_task).await.unwrap().unwrap();

            first.crash(None).await;
            second.crash(Some(second_task)).await;
            disks.iter().for_each(|disk| disk.crash(jeton_storage::disk::CrashLoss::Unsynced));

            let identity_at_crash = read_stamp(&disks[0]);
            *(if outcome.is_ok() { &mut completed_runs } else { &mut interrupted_runs }) += 1;
            if outcome.is_ok() {
                let stamps =
                    [identity_at_crash, read_stamp(&disks[1])].map(|stamp| stamp.unwrap().cluster);
                assert_eq!(stamps[0], stamps[1], "both nodes must have stored the same cluster id");
            }

            // Restart both nodes with working disks.
            let first = Node::start(&addresses[0], &disks[0], false).await;
            let second = Node::start(&addresses[1], &disks[1], false).await;
            let first_task = first.spawn_bootstrap(flags(&addresses));
            let second_task = second.spawn_bootstrap(flags(&addresses));

            let first_outcome = expect_formed(first_task).await;
            let second_outcome = expect_formed(second_task).await;
            assert!(
                first_outcome.first_members.is_some() && second_outcome.first_members.is_none()
            );
            assert_eq!(first_outcome.identity.cluster, second_outcome.identity.cluster);
            if let Some(before) = identity_at_crash {
                assert_eq!(first_outcome.identity, before, "the stored identity changed");
            }
        }
        assert!(
            interrupted_runs > 1 && completed_runs > 1,
            "{interrupted_runs} interrupted, {completed_runs} not"
        );
    }
}

/// A starting node opens its peer port shortly before its join handler knows the bootstrap flags.
/// If an offer of membership arrives in that interval, the node that forms the cluster must send
/// the offer again.
#[tokio::test]
async fn membership_offer_is_resent_if_the_receiving_node_is_still_starting() {
    let addresses = free_addresses(2).await;
    let first = Node::start(&addresses[0], &MemDisk::new(), false).await;
    let second = Node::start(&addresses[1], &MemDisk::new(), false).await;

    let first_task = first.spawn_bootstrap(flags(&addresses));
    wait_until("the initiator offers", || first.join_handler.identity().is_some()).await;
    let second_task = second.spawn_bootstrap(flags(&addresses));
    assert!(expect_formed(first_task).await.first_members.is_some());
    assert_eq!(expect_formed(second_task).await.identity.node, 2);
}
