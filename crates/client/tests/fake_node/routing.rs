//! Tests of node selection and failover.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use jeton_client::{Client, Config, RedisConnection, RotateContext, Rotation, TenantId};
use jeton_wire::failure::reason;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tonic::Code;

use super::node::{Action, FakeNode, config, failure, rotated, token};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);

async fn rotate(client: &Client) -> Rotation {
    let acme = client.tenant("acme").unwrap();
    acme.rotate(&token(4), RotateContext::new("web"), CALL_TIMEOUT).await.unwrap()
}

async fn healthy_node() -> FakeNode {
    FakeNode::start(|operation| Action::Respond(rotated(operation))).await
}

#[tokio::test]
async fn client_stays_with_one_node_until_it_goes_down() {
    let nodes = [healthy_node().await, healthy_node().await, healthy_node().await];
    let client = Client::connect(config(&nodes)).await.unwrap();
    for _ in 0..5 {
        rotate(&client).await;
    }

    let request_counts: Vec<_> = nodes.iter().map(|node| node.operations().len()).collect();
    let mut sorted_counts = request_counts.clone();
    sorted_counts.sort_unstable();
    assert_eq!(sorted_counts, [0, 0, 5], "all requests must go to one node");

    let selected_node_index = request_counts.iter().position(|count| *count == 5).unwrap();
    nodes[selected_node_index].go_down();
    for _ in 0..5 {
        assert!(matches!(rotate(&client).await, Rotation::Rotated(_)));
    }

    let requests_at_other_nodes: usize = nodes
        .iter()
        .enumerate()
        .filter(|(index, _)| *index != selected_node_index)
        .map(|(_, node)| node.operations().len())
        .sum();
    assert_eq!(requests_at_other_nodes, 5);
}

#[tokio::test]
async fn client_fails_over_from_unavailable_node() {
    let unavailable_node = || {
        FakeNode::start(|_| {
            Action::Fail(failure(Code::Unavailable, reason::SHUTTING_DOWN).not_executed())
        })
    };
    let nodes = [unavailable_node().await, unavailable_node().await, healthy_node().await];
    let client = Client::connect(config(&nodes)).await.unwrap();

    rotate(&client).await;
    rotate(&client).await;
    assert_eq!(nodes[2].operations().len(), 2);
    assert!(nodes[0].operations().len() <= 1 && nodes[1].operations().len() <= 1);
}

#[tokio::test]
async fn unresponsive_node_is_tried_only_once() {
    let unresponsive_node = FakeNode::start(|_| Action::Ignore).await;
    let nodes = [unresponsive_node, healthy_node().await];
    let config = config(&nodes).attempt_timeout(Duration::from_millis(500));
    let client = Client::connect(config).await.unwrap();

    for _ in 0..3 {
        assert!(matches!(rotate(&client).await, Rotation::Rotated(_)));
    }
    assert!(nodes[0].operations().len() <= 1);
    assert_eq!(nodes[1].operations().len(), 3);
}

#[tokio::test]
async fn fast_failures_do_not_increase_attempt_timeout() {
    const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);
    let fail_as_busy = || {
        let failure = failure(Code::Unavailable, reason::NOT_PROPOSED).not_executed();
        // The retry delay doesn't count towards the attempt's timeout.
        Action::Fail(failure.retry_after(ATTEMPT_TIMEOUT))
    };

    // Eight attempts fail fast, and the ninth gets no response. If the fast failures had increased
    // the attempt timeout, the ninth attempt would use up the call's whole timeout.
    let count = Arc::new(AtomicUsize::new(0));
    let node = || {
        let count = Arc::clone(&count);
        FakeNode::start(move |operation| match count.fetch_add(1, Ordering::SeqCst) {
            ..8 => fail_as_busy(),
            8 => Action::Ignore,
            _ => Action::Respond(rotated(operation)),
        })
    };

    let nodes = [node().await, node().await];
    let client = Client::connect(config(&nodes).attempt_timeout(ATTEMPT_TIMEOUT)).await.unwrap();
    assert!(matches!(rotate(&client).await, Rotation::Rotated(_)));
}

#[tokio::test]
async fn attempt_timeout_grows_after_deadline_exceeded() {
    // The node fails every attempt that has less than a second left, and does so before the
    // client's own timer fires. The call succeeds only if the attempt timeout grows.
    let node = FakeNode::start(|operation| match operation.deadline_ms {
        ..1_000 => Action::Fail(failure(Code::DeadlineExceeded, reason::DEADLINE_EXCEEDED)),
        _ => Action::Respond(rotated(operation)),
    })
    .await;

    let config = config([&node]).attempt_timeout(Duration::from_millis(300));
    let client = Client::connect(config).await.unwrap();
    assert!(matches!(rotate(&client).await, Rotation::Rotated(_)));
}

#[tokio::test]
async fn unreachable_endpoints_are_skipped() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let node = healthy_node().await;

    // Use several seeds, because the seed determines which endpoint is tried first.
    for seed in 0..4 {
        let config = jeton_client::Config::new([address.to_string(), node.address.to_string()])
            .entropy(Arc::new(jeton_client::SeededEntropy::new(seed)));
        let client = Client::connect(config).await.unwrap();
        assert!(matches!(rotate(&client).await, Rotation::Rotated(_)));
    }
}

#[tokio::test]
async fn redis_connection_skips_an_unresponsive_node() {
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let healthy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoints = [&frozen, &healthy].map(|node| node.local_addr().unwrap().to_string());
    tokio::spawn(async move {
        let (mut connection, _) = healthy.accept().await.unwrap();
        connection.write_all(b"+OK\r\n").await.unwrap();
        let _ = connection.read_to_end(&mut Vec::new()).await;
    });

    let config = Config::new(endpoints).attempt_timeout(Duration::from_secs(1));
    let tenant = TenantId::new("acme").unwrap();
    let connecting = tokio::time::timeout(CALL_TIMEOUT, RedisConnection::log_in(&config, &tenant));
    connecting.await.unwrap().unwrap();
}
