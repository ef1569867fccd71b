//! Tests of leader failover and follower catch-up.

use jeton_core::ids::Generation;
use jeton_core::reply::Success;
use jeton_raft::Consistency;

use crate::harness::{
    Cluster, create_tenant_and_family, poll_delay, propose_with_retry, read, test_deadline,
};

#[tokio::test(flavor = "multi_thread")]
async fn crashed_leader_is_replaced_without_data_loss() {
    let mut cluster = Cluster::start(3).await;
    let mut family = create_tenant_and_family(&cluster.nodes[0]).await;
    let old_leader = cluster.leader().await;

    // Drop the leader without a shutdown, so that it can't transfer leadership.
    drop(cluster.nodes.remove(old_leader));

    for round in 0..10 {
        let (rotate, next) = family.rotate();
        let reply = propose_with_retry(&cluster.nodes[round % 2], rotate).await;
        assert!(
            matches!(reply.outcome, Ok(Success::Rotated(_) | Success::Replayed(_))),
            "{reply:?}"
        );
        family.head = next;
    }

    for node in &cluster.nodes {
        let view = read(node, &family, Consistency::Linearizable).await.unwrap();
        assert_eq!(view.generation, Generation(10));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_follower_catches_up_before_serving_reads() {
    let mut cluster = Cluster::start(3).await;
    let mut family = create_tenant_and_family(&cluster.nodes[0]).await;
    let stopped_index = (cluster.leader().await + 1) % 3;
    cluster.nodes[stopped_index].shutdown().await;

    let running_index = (stopped_index + 1) % 3;
    for _ in 0..20 {
        let (rotate, next) = family.rotate();
        propose_with_retry(&cluster.nodes[running_index], rotate).await;
        family.head = next;
    }

    cluster.restart(stopped_index).await;
    let view =
        read(&cluster.nodes[stopped_index], &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(20));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_transfers_leadership_before_shutdown() {
    let mut cluster = Cluster::start(3).await;
    let old_leader = cluster.leader().await;
    let old_leader_id = cluster.nodes[old_leader].id();
    cluster.nodes.remove(old_leader).shutdown().await;

    let deadline = test_deadline();
    loop {
        let leaders: Vec<_> =
            cluster.nodes.iter().filter_map(|node| node.status().leader).collect();
        if leaders.len() == 2 && leaders.iter().all(|leader| *leader != old_leader_id) {
            break;
        }
        poll_delay(deadline).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_transfers_to_requested_node() {
    let cluster = Cluster::start_steady(3).await;
    let leader = cluster.leader().await;
    let transfer_target = &cluster.nodes[(leader + 1) % 3];
    cluster.nodes[leader].transfer_leader(transfer_target.id(), test_deadline()).await.unwrap();

    let family = create_tenant_and_family(transfer_target).await;
    assert_eq!(transfer_target.status().leader, Some(transfer_target.id()));
    let view = read(&cluster.nodes[leader], &family, Consistency::Linearizable).await.unwrap();
    assert_eq!(view.generation, Generation(0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_agree_on_their_digests() {
    let cluster = Cluster::start(3).await;
    create_tenant_and_family(&cluster.nodes[0]).await;

    // Wait for a position at which every node has a digest, and compare the digests there.
    let deadline = test_deadline();
    loop {
        let digests: Vec<_> = cluster.nodes.iter().map(|node| node.status().digests).collect();
        let common_digest = digests[0].iter().find(|(digest_position, _)| {
            digests
                .iter()
                .all(|other| other.iter().any(|(position, _)| position == digest_position))
        });
        if let Some((digest_position, digest)) = common_digest {
            for other in &digests {
                assert!(
                    other.contains(&(*digest_position, *digest)),
                    "a replica differs at {digest_position}"
                );
            }
            break;
        }
        poll_delay(deadline).await;
    }

    for node in &cluster.nodes {
        assert_eq!(node.status().health, jeton_raft::NodeHealth::Serving);
    }
    cluster.stop().await;
}
