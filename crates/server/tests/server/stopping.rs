//! Graceful shutdown: the server completes in-flight calls and accepts no new ones.

use std::time::Duration;

use jeton_wire::Failure;
use jeton_wire::pb::v1::operation_result::Response as Answer;
use tokio::time::{Instant, timeout};
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::pipelines::{Pipeline, blocked_read, create_family_operation};
use crate::test_server::{TEST_TIMEOUT, TestServer, create_family_request, with_deadline};

#[tokio::test(flavor = "multi_thread")]
async fn health_check_reports_serving_for_every_service() {
    let server = TestServer::start().await;
    let mut health = HealthClient::new(server.channel.clone());

    for service in ["", "jeton.v1.TokenService", "jeton.v1.PipelineService"] {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let request = HealthCheckRequest { service: service.to_owned() };
            let response = health.check(with_deadline(request)).await.expect("a known service");
            if response.into_inner().status() == ServingStatus::Serving {
                break;
            }
            assert!(Instant::now() < deadline, "{service} never served");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    let unknown_service_request = HealthCheckRequest { service: "jeton.v9.Oracle".to_owned() };
    let status =
        health.check(with_deadline(unknown_service_request)).await.expect_err("no such service");
    assert_eq!(status.code(), Code::NotFound);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_completes_earlier_requests_and_ends_the_stream() {
    let mut server = TestServer::start().await;
    let mut pipeline = Pipeline::open(&server).await;
    pipeline.send((1..=100).map(create_family_operation).collect()).await;
    let responses = pipeline.responses(100).await;
    assert!(responses.values().all(|response| matches!(response, Answer::CreateFamily(_))));

    server.request_stop();
    // The server ends the stream. Requests sent in the meantime are refused, not lost.
    let read_to_end =
        timeout(TEST_TIMEOUT, async { while let Ok(Some(_)) = pipeline.message().await {} });
    read_to_end.await.expect("the stream ends");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_server_refuses_new_requests_and_completes_pending_ones() {
    let mut server = TestServer::start().await;
    let mut pipeline = Pipeline::open(&server).await;

    // This read (tag 1,000) blocks until its timeout of 1.5 s, which keeps the server draining.
    pipeline.send(vec![blocked_read(1_000, 1_500)]).await;

    // The response to this write proves that the server has received the read.
    pipeline.send(vec![create_family_operation(1)]).await;
    pipeline.responses(1).await;

    // Send writes until the server has noticed the stop request and refuses one.
    server.request_stop();
    for tag in 2.. {
        pipeline.send(vec![create_family_operation(tag)]).await;
        match pipeline.responses(1).await.remove(&tag) {
            Some(Answer::CreateFamily(_)) => {}
            Some(Answer::Failure(failure)) => {
                assert_eq!(failure.reason, "SHUTTING_DOWN");
                assert!(failure.not_executed && failure.retry_after_ms.is_some());
                break;
            }
            other => panic!("unexpected response to {tag}: {other:?}"),
        }
    }

    // The pending read runs to its own deadline; the shutdown doesn't cancel it.
    let in_flight = pipeline.responses(1).await;
    assert!(
        matches!(&in_flight[&1_000], Answer::Failure(f) if f.code == Code::DeadlineExceeded as i32)
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_server_refuses_connections_and_frees_port_and_directory() {
    let server = TestServer::start().await;
    let addr = server.addr;
    let channel = server.channel.clone();
    let dir = server.stop().await;

    assert!(tokio::net::TcpStream::connect(addr).await.is_err(), "the port is closed");
    let mut tokens = jeton_wire::pb::v1::token_service_client::TokenServiceClient::new(channel);
    let status = tokens
        .create_family(with_deadline(create_family_request(1)))
        .await
        .expect_err("the server has stopped");
    let failure = Failure::from(&status);
    assert_eq!(status.code(), Code::Unavailable);
    assert!(!failure.not_executed, "after a connection error, the outcome is unknown");

    // A new server can lock the data directory.
    TestServer::start_in(dir).await.stop().await;
}
