//! Tests that any node of a three-node cluster serves any call.

use futures::future::join_all;
use jeton_nodes::ports::free_address;
use jeton_server::Config;
use jeton_wire::pb::v1;

use crate::test_server::{TestServer, config, expect_rotated, with_deadline};

/// Picks three free peer addresses. Returns one list of them for each node, in which that node's
/// own address comes first.
pub fn peer_address_lists() -> [Vec<String>; 3] {
    let peers = [(); 3].map(|()| free_address().expect("a free port").to_string());
    [0, 1, 2].map(|first| (0..3).map(|offset| peers[(first + offset) % 3].clone()).collect())
}

/// Configures a member of a three-node cluster that listens on `peers[0]`.
pub fn member_config(mut config: Config, peers: &[String]) -> Config {
    config.peer_listen = peers[0].parse().expect("an address");
    config.bootstrap_expect = 3;
    config.join = peers.to_vec();
    config
}

async fn start_cluster() -> Vec<TestServer> {
    start_cluster_with(|config| config).await
}

/// Starts a three-node cluster, applying `change` to each node's configuration.
pub async fn start_cluster_with(change: fn(Config) -> Config) -> Vec<TestServer> {
    let starting_nodes = peer_address_lists().map(|peers| {
        let dir = tempfile::tempdir().expect("a directory");
        let config = change(member_config(config(dir.path()), &peers));
        TestServer::start_with(dir, config)
    });
    join_all(starting_nodes).await
}

#[tokio::test(flavor = "multi_thread")]
async fn token_can_be_created_rotated_and_validated_on_different_nodes() {
    let servers = start_cluster().await;
    let leader = servers[0].status().await.leader_id;
    let mut followers = Vec::new();
    for server in &servers {
        if server.status().await.node_id != leader {
            followers.push(server);
        }
    }
    let follower_a = followers[0];
    let follower_b = followers[1];

    // Write through the first follower. When the second follower is called, it may not have applied
    // the tenant, its key or the family yet, and must catch up first.
    follower_a.create_tenant().await;
    let first_token = follower_b.family(1).await;
    let response = follower_a
        .tokens()
        .rotate(with_deadline(first_token.rotate(10)))
        .await
        .expect("a response");
    let second_token = first_token.next(&expect_rotated(response.into_inner()));

    // Every node accepts the successor, and replays the rotation with the same result.
    for server in &servers {
        let validate_response = server
            .tokens()
            .validate(with_deadline(second_token.validate()))
            .await
            .expect("a response");
        let outcome = validate_response.into_inner().outcome;
        assert!(matches!(outcome, Some(v1::validate_response::Outcome::Active(_))), "{outcome:?}");

        let retry = server
            .tokens()
            .rotate(with_deadline(first_token.rotate(10)))
            .await
            .expect("a response");
        let outcome = retry.into_inner().outcome;
        let Some(v1::rotate_response::Outcome::Replayed(replayed)) = outcome else {
            panic!("not replayed: {outcome:?}")
        };
        assert_eq!(replayed.token.map(|t| t.mac), Some(second_token.token.mac.clone()));
    }

    for server in servers {
        server.stop().await;
    }
}
