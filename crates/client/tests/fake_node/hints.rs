//! Tests of leader hints: failures that contain the leader's address.

use std::net::SocketAddr;
use std::time::Duration;

use jeton_client::{Client, Config, Error, Reach, RotateContext, Rotation};
use jeton_wire::failure::reason;
use tonic::Code;

use super::node::{
    Action, FakeNode, bind_free_port, config, failure, rotate_request, rotated, token,
};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// A retry delay that is longer than any call's timeout. If the client retries anyway, it must have
/// followed the leader hint without waiting.
const LONG_RETRY_DELAY: Duration = Duration::from_secs(3_600);

/// Starts a node that rotates every token successfully.
async fn start_healthy_node() -> FakeNode {
    FakeNode::start(|operation| Action::Respond(rotated(operation))).await
}

/// Starts a node that fails every operation with a long retry delay and a hint for `leader`.
async fn start_follower(leader: impl ToString) -> FakeNode {
    let leader = leader.to_string();
    FakeNode::start(move |_| {
        let failure = failure(Code::Unavailable, reason::NOT_PROPOSED).not_executed();
        Action::Fail(failure.retry_after(LONG_RETRY_DELAY).leader(Some(leader.clone())))
    })
    .await
}

/// Returns an address on which no process listens.
fn unused_address() -> SocketAddr {
    bind_free_port().local_addr().unwrap()
}

async fn rotate(client: &Client) -> Result<Rotation, Error> {
    let acme = client.tenant("acme").unwrap();
    acme.rotate(&token(4), RotateContext::new("web"), CALL_TIMEOUT).await
}

/// Connects a client to `first` and `others` so that its first attempt goes to `first`.
async fn connect_starting_at(first: &FakeNode, others: &[&FakeNode]) -> Client {
    // The seed determines which endpoint is tried first.
    for seed in 0..64 {
        let config = config([first].into_iter().chain(others.iter().copied()))
            .entropy(std::sync::Arc::new(jeton_client::SeededEntropy::new(seed)));
        let client = Client::connect(config).await.unwrap();
        if client.admin().status(CALL_TIMEOUT).await.is_ok() && first.admin.status_requests() > 0 {
            return client;
        }
    }
    panic!("no seed makes the client start at the first endpoint");
}

#[tokio::test]
async fn leader_hint_causes_immediate_retry_with_same_request_id() {
    let leader = start_healthy_node().await;
    let follower = start_follower(leader.address).await;
    let client = connect_starting_at(&follower, &[&leader]).await;
    assert!(matches!(rotate(&client).await, Ok(Rotation::Rotated(_))));

    let follower_operations = follower.operations();
    let leader_operations = leader.operations();
    assert_eq!((follower_operations.len(), leader_operations.len()), (1, 1));

    let first = rotate_request(&follower_operations[0]);
    let second = rotate_request(&leader_operations[0]);
    let request_name = |rotate: &jeton_wire::pb::v1::RotateRequest| rotate.request.clone().unwrap();
    assert_eq!(request_name(first).id, request_name(second).id);
    assert!(request_name(second).age_ms >= request_name(first).age_ms);
    assert_eq!(first.successor, second.successor);
}

#[tokio::test]
async fn redirect_to_a_known_cluster_member_is_followed() {
    let leader = start_healthy_node().await;
    let follower = start_follower(leader.address).await;
    follower.admin.report_leader(&leader);

    let client = follower.client().await;
    assert!(matches!(rotate(&client).await, Ok(Rotation::Rotated(_))));
    assert_eq!((follower.operations().len(), leader.operations().len()), (1, 1));
    assert_eq!(follower.admin.status_requests(), 1);
}

#[tokio::test]
async fn leader_at_connection_limit_still_serves_admin_calls() {
    let leader = start_healthy_node().await;
    leader.exhaust_connections();

    // The follower redirects the first request to the leader, and serves all later requests.
    let address = leader.address;
    let mut request_count = 0;
    let follower = FakeNode::start(move |operation| {
        request_count += 1;
        if request_count > 1 {
            return Action::Respond(rotated(operation));
        }
        let failure = failure(Code::Unavailable, reason::NOT_PROPOSED).not_executed();
        Action::Fail(failure.leader(Some(address.to_string())))
    })
    .await;

    let client = connect_starting_at(&follower, &[&leader]).await;
    assert!(matches!(rotate(&client).await, Ok(Rotation::Rotated(_))));
    assert_eq!((follower.operations().len(), leader.operations().len()), (2, 0));

    // The leader still serves admin calls, because its connection limit applies only to pipeline
    // streams.
    leader.client().await.admin().status(CALL_TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn redirect_to_an_address_that_is_not_a_cluster_member_is_ignored() {
    let non_member = start_healthy_node().await;
    let member = start_healthy_node().await;
    let follower = start_follower(non_member.address).await;
    follower.admin.report_leader(&member);

    let error = rotate(&follower.client().await).await.unwrap_err();
    assert!(!error.outcome_unknown(), "{error}");
    assert_eq!(follower.admin.status_requests(), 1, "the hint is checked against the status");
    assert!(non_member.operations().is_empty());
}

#[tokio::test]
async fn client_limited_to_configured_nodes_ignores_redirects_elsewhere() {
    let leader = start_healthy_node().await;
    let follower = start_follower(leader.address).await;
    follower.admin.report_leader(&leader);
    let config = config([&follower]).reach(Reach::Configured);
    let client = Client::connect(config).await.unwrap();

    let error = rotate(&client).await.unwrap_err();
    assert!(!error.outcome_unknown(), "{error}");
    assert_eq!(follower.admin.status_requests(), 0);
    assert!(leader.operations().is_empty());
}

#[tokio::test]
async fn redirect_is_ignored_if_its_address_is_malformed_or_points_to_the_same_node() {
    for hint in ["", "nonsense", "ftp://10.0.0.1:7401", "10.0.0.1"] {
        let follower = start_follower(hint).await;
        rotate(&follower.client().await).await.unwrap_err();
        assert_eq!(follower.operations().len(), 1, "{hint}");
        assert_eq!(follower.admin.status_requests(), 0, "{hint}");
    }

    // A node that names itself as the leader must not cause an immediate retry.
    let node = FakeNode::start_with_own_address(|own_address, _| {
        let failure = failure(Code::Unavailable, reason::NOT_PROPOSED).not_executed();
        Action::Fail(failure.retry_after(LONG_RETRY_DELAY).leader(Some(own_address.to_string())))
    })
    .await;
    rotate(&node.client().await).await.unwrap_err();
    assert_eq!(node.operations().len(), 1, "the retry delay is honoured");
}

#[tokio::test]
async fn nodes_that_name_each_other_as_leader_do_not_cause_a_redirect_loop() {
    let port = bind_free_port();
    let other_address = port.local_addr().unwrap();
    let first = start_follower(other_address).await;
    let first_address = first.address.to_string();
    let other = FakeNode::start_on(port, move |_| {
        let failure = failure(Code::Unavailable, reason::NOT_PROPOSED).not_executed();
        Action::Fail(failure.retry_after(LONG_RETRY_DELAY).leader(Some(first_address.clone())))
    })
    .await;

    let client = connect_starting_at(&first, &[&other]).await;
    let error = rotate(&client).await.unwrap_err();
    let Error::DeadlineExceeded { attempts, outcome_unknown, .. } = error else {
        panic!("{error}")
    };

    // The client follows the first hint. After the second failure it would have to wait for the
    // retry delay, which exceeds the remaining time.
    assert_eq!((attempts, outcome_unknown), (2, false));
    assert_eq!((first.operations().len(), other.operations().len()), (1, 1));
}

#[tokio::test]
async fn client_reaches_healthy_node_although_two_others_redirect_to_each_other() {
    // Start two nodes, each of which names the other as the leader.
    let ports = [bind_free_port(), bind_free_port()];
    let addresses = ports.each_ref().map(|port| port.local_addr().unwrap());
    let mut nodes = Vec::new();
    for (port, other) in ports.into_iter().zip([addresses[1], addresses[0]]) {
        let script = move |_: &_| {
            let failure = failure(Code::Unavailable, reason::NOT_PROPOSED).not_executed();
            Action::Fail(failure.leader(Some(other.to_string())))
        };
        nodes.push(FakeNode::start_on(port, script).await);
    }

    let healthy = start_healthy_node().await;
    let client = connect_starting_at(&nodes[0], &[&nodes[1], &healthy]).await;
    assert!(matches!(rotate(&client).await, Ok(Rotation::Rotated(_))));

    let request_count = nodes[0].operations().len() + nodes[1].operations().len();
    // The two redirecting nodes get the first attempt and three redirected attempts. Each may get
    // one more attempt when the client then tries all endpoints in order.
    assert!((4..=6).contains(&request_count), "{request_count}");
}

#[tokio::test]
async fn error_explains_why_leader_is_unreachable() {
    let unreachable_address = unused_address();
    let follower = start_follower(unreachable_address).await;
    let endpoints = [follower.address.to_string(), unreachable_address.to_string()];
    let client = Client::connect(Config::new(endpoints)).await.unwrap();

    let error = rotate(&client).await.unwrap_err().to_string();
    let expected = format!("http://{unreachable_address}, the reported leader, can't be reached: ");
    assert!(error.contains(&expected), "{error}");
}

#[tokio::test]
async fn call_is_retried_at_the_follower_if_the_reported_leader_is_unreachable() {
    let unreachable_address = unused_address();

    // The follower redirects the first attempt of each call, and serves the retry.
    let mut calls = 0;
    let follower = FakeNode::start(move |operation| {
        calls += 1;
        if calls % 2 == 0 {
            return Action::Respond(rotated(operation));
        }
        let failure = failure(Code::Unavailable, reason::NOT_PROPOSED).not_executed();
        Action::Fail(failure.leader(Some(unreachable_address.to_string())))
    })
    .await;

    let endpoints = [follower.address.to_string(), unreachable_address.to_string()];
    let client = Client::connect(Config::new(endpoints)).await.unwrap();
    for _ in 0..2 {
        assert!(matches!(rotate(&client).await, Ok(Rotation::Rotated(_))));
    }
    assert_eq!(follower.operations().len(), 4);
}

#[tokio::test]
async fn membership_changes_reuse_cached_leader_hint() {
    let follower = start_healthy_node().await;
    let leader = start_healthy_node().await;
    follower.admin.redirect_to(leader.address);
    follower.admin.report_leader(&leader);
    let admin = follower.client().await.admin();

    // Only the first change goes to the follower. The later changes use the cached hint.
    for _ in 0..3 {
        assert_eq!(admin.add_member("10.0.0.4:7402", false, CALL_TIMEOUT).await, Ok(4));
    }
    assert_eq!((follower.admin.membership_changes(), leader.admin.membership_changes()), (1, 3));

    admin.status(CALL_TIMEOUT).await.unwrap();
    assert_eq!(
        (follower.admin.status_requests(), leader.admin.status_requests()),
        (2, 0),
        "status requests must not follow the cached hint"
    );
}

#[tokio::test]
async fn cached_leader_address_is_not_used_after_it_expires() {
    let follower = start_healthy_node().await;
    let leader = start_healthy_node().await;
    follower.admin.redirect_to(leader.address);
    follower.admin.report_leader(&leader);
    let config = config([&follower]).hint_lifetime(Duration::ZERO);
    let admin = Client::connect(config).await.unwrap().admin();

    for _ in 0..3 {
        assert_eq!(admin.add_member("10.0.0.4:7402", false, CALL_TIMEOUT).await, Ok(4));
    }
    assert_eq!((follower.admin.membership_changes(), leader.admin.membership_changes()), (3, 3));
}

#[tokio::test]
async fn cached_leader_address_is_replaced_after_the_leader_steps_down() {
    let follower = start_healthy_node().await;
    let former_leader = start_healthy_node().await;
    let new_leader = start_healthy_node().await;
    follower.admin.redirect_to(former_leader.address);

    let client = connect_starting_at(&follower, &[&former_leader, &new_leader]).await;
    let admin = client.admin();
    assert_eq!(admin.add_member("10.0.0.4:7402", false, CALL_TIMEOUT).await, Ok(4));

    // The leader steps down, and redirects to its successor.
    former_leader.admin.redirect_to(new_leader.address);
    for _ in 0..2 {
        assert_eq!(admin.add_member("10.0.0.5:7402", false, CALL_TIMEOUT).await, Ok(4));
    }

    assert_eq!(
        follower.admin.membership_changes(),
        1,
        "later changes must go to the former leader and then to the new leader"
    );
    assert_eq!(
        (former_leader.admin.membership_changes(), new_leader.admin.membership_changes()),
        (2, 2)
    );
}

#[tokio::test]
async fn client_that_prefers_the_leader_sends_later_calls_there_after_a_redirect() {
    let leader = start_healthy_node().await;
    let follower = start_follower(leader.address).await;
    let client_config = config([&follower]).prefer_leader(true);
    follower.admin.report_leader(&leader);
    let client = Client::connect(client_config).await.unwrap();

    for _ in 0..4 {
        assert!(matches!(rotate(&client).await, Ok(Rotation::Rotated(_))));
    }
    assert!(follower.operations().len() <= 1, "leader discovery may have finished first");
    assert_eq!(leader.operations().len(), 4);
}
