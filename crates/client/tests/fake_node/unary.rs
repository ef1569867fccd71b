//! The fake node's unary service, and tests of the client in unary mode.

use std::convert::Infallible;
use std::task::{Context, Poll};
use std::time::Duration;

use jeton_client::{Client, Error, RotateContext, Rotation};
use jeton_wire::failure::reason;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::rpc::server::Limits;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use tonic::{Code, Status};

use super::node::{Action, FakeNode, config, failure, rotate_request, rotated, token};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Serves the unary calls of a fake node.
#[derive(Clone)]
pub struct UnaryService(pub FakeNode);

impl NamedService for UnaryService {
    const NAME: &'static str = "jeton.v1.TokenService";
}

impl Service<http::Request<Body>> for UnaryService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let node = self.0.clone();
        Limits::default().unary(request, move |request| async move { node.rotate(request).await })
    }
}

impl FakeNode {
    async fn rotate(
        &self,
        request: tonic::Request<v1::RotateRequest>,
    ) -> Result<tonic::Response<v1::RotateResponse>, Status> {
        // Record only whether the call has a timeout: `deadline_ms` is 1 if it does, and 0 if not.
        let has_deadline = request.metadata().contains_key("grpc-timeout");
        let deadline_ms = u64::from(has_deadline);
        let request = Some(Request::Rotate(request.into_inner()));

        match self.run_script(v1::Operation { deadline_ms, request, ..v1::Operation::default() }) {
            Action::Respond(Response::Rotate(response)) => Ok(tonic::Response::new(response)),
            Action::Fail(failure) => Err(failure.into()),
            Action::Ignore => std::future::pending().await,
            Action::Respond(_) | Action::BreakStream => Err(Status::unknown("h2 protocol error")),
        }
    }
}

#[tokio::test]
async fn broken_unary_call_is_retried_with_same_request_id() {
    let mut calls = 0;
    let node = FakeNode::start(move |operation| {
        calls += 1;
        if calls == 1 { Action::BreakStream } else { Action::Respond(rotated(operation)) }
    })
    .await;

    let client = Client::connect(config([&node]).unary(true)).await.unwrap();
    let acme = client.tenant("acme").unwrap();
    let outcome = acme.rotate(&token(4), RotateContext::new("web"), CALL_TIMEOUT).await.unwrap();
    assert!(matches!(outcome, Rotation::Rotated(_)));

    let sent_operations = node.operations();
    assert_eq!(sent_operations.len(), 2);
    let first = rotate_request(&sent_operations[0]);
    let second = rotate_request(&sent_operations[1]);
    assert_eq!(first.request.as_ref().unwrap().id, second.request.as_ref().unwrap().id);
    assert_eq!(first.successor, second.successor);
    assert!(
        sent_operations.iter().all(|operation| operation.deadline_ms == 1),
        "grpc-timeout is missing"
    );
    assert!(node.batch_sizes().is_empty(), "unary calls must not use the pipeline");
}

#[tokio::test]
async fn error_of_unary_call_contains_the_retry_delay_that_the_node_sent() {
    let node = FakeNode::start(|_| {
        Action::Fail(
            failure(Code::ResourceExhausted, reason::RATE_LIMITED)
                .retry_after(Duration::from_millis(700))
                .not_executed(),
        )
    })
    .await;

    let client = Client::connect(config([&node]).unary(true)).await.unwrap();
    let acme = client.tenant("acme").unwrap();
    let error = acme.rotate(&token(4), RotateContext::new("web"), CALL_TIMEOUT).await.unwrap_err();
    let Error::RateLimited { retry_after, .. } = error else { panic!("{error}") };
    assert_eq!(retry_after, Some(Duration::from_millis(700)));
}
