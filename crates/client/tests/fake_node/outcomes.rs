//! Tests of the errors that callers get when a call fails.

use std::time::Duration;

use jeton_client::{Check, Client, Config, Cut, Error, Refusal, RotateContext, Rotation};
use jeton_wire::failure::reason;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::{Failure, Violation};
use tokio::net::TcpListener;
use tonic::Code;

use super::node::{Action, FakeNode, config, failure, rotate_response, rotated, token};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout of calls that are expected to time out.
const SHORT_CALL_TIMEOUT: Duration = Duration::from_millis(500);

async fn rotate(node: &FakeNode, timeout: Duration) -> Result<Rotation, Error> {
    node.acme().await.rotate(&token(4), RotateContext::new("web"), timeout).await
}

#[tokio::test]
async fn read_that_times_out_is_reported_as_having_had_no_effect() {
    let node = FakeNode::start(|_| Action::Ignore).await;
    let error =
        node.acme().await.validate(&token(4), Check::new(), SHORT_CALL_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, Error::DeadlineExceeded { outcome_unknown: false, .. }), "{error}");
}

/// Starts a node that passes the number of each call, counted from 1, to `script`.
async fn start_failing_node(script: impl Fn(u32) -> Action + Send + 'static) -> FakeNode {
    let mut calls = 0;
    FakeNode::start(move |_| {
        calls += 1;
        script(calls)
    })
    .await
}

fn not_executed() -> Failure {
    failure(Code::Unavailable, reason::NOT_PROPOSED).not_executed()
}

/// Returns an action that fails with a retry delay longer than any call's timeout.
fn fail_with_long_delay(failure: Failure) -> Action {
    Action::Fail(failure.retry_after(Duration::from_secs(3_600)))
}

#[tokio::test]
async fn failed_call_reports_no_effect_if_none_of_its_attempts_was_executed() {
    let node = start_failing_node(|call| match call {
        1..=3 => Action::Fail(not_executed()),
        _ => fail_with_long_delay(not_executed()),
    })
    .await;

    let error = rotate(&node, CALL_TIMEOUT).await.unwrap_err();
    let Error::DeadlineExceeded { outcome_unknown, attempts, .. } = error else {
        panic!("{error}")
    };
    assert!(!outcome_unknown);
    assert_eq!(attempts, 4);
    assert_eq!(node.operations().len(), 4);
}

#[tokio::test]
async fn rejected_retries_leave_the_outcome_of_a_lost_call_unknown() {
    let node = start_failing_node(|call| match call {
        1 => Action::BreakStream,
        2 => Action::Fail(not_executed()),
        _ => fail_with_long_delay(not_executed()),
    })
    .await;

    let error = rotate(&node, CALL_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, Error::DeadlineExceeded { outcome_unknown: true, .. }), "{error}");
}

#[tokio::test]
async fn access_denied_on_retry_leaves_the_outcome_unknown() {
    let node = start_failing_node(|call| match call {
        1 => Action::BreakStream,
        _ => Action::Fail(failure(Code::PermissionDenied, reason::REFUSED).not_executed()),
    })
    .await;

    let error = rotate(&node, CALL_TIMEOUT).await.unwrap_err();
    assert!(error.outcome_unknown(), "{error}");
    assert_eq!(node.operations().len(), 2);
}

#[tokio::test]
async fn rate_limited_call_is_retried_if_an_earlier_attempt_may_have_taken_effect() {
    let rate_limit_failure = failure(Code::ResourceExhausted, reason::RATE_LIMITED)
        .retry_after(Duration::from_millis(20))
        .not_executed();
    let mut calls = 0;
    let node = FakeNode::start(move |operation| {
        calls += 1;
        match calls {
            1 => Action::BreakStream,
            2 => Action::Fail(rate_limit_failure.clone()),
            _ => Action::Respond(rotated(operation)),
        }
    })
    .await;

    assert!(matches!(rotate(&node, CALL_TIMEOUT).await, Ok(Rotation::Rotated(_))));
    assert_eq!(node.operations().len(), 3);
}

#[tokio::test]
async fn call_fails_immediately_if_the_retry_delay_would_exceed_its_deadline() {
    let node = FakeNode::start(|_| {
        let failure = failure(Code::Unavailable, reason::OVERLOADED);
        Action::Fail(failure.retry_after(Duration::from_secs(3_600)).not_executed())
    })
    .await;

    let error = rotate(&node, Duration::from_secs(600)).await.unwrap_err();
    assert!(!error.outcome_unknown());
    assert_eq!(node.operations().len(), 1);
}

#[tokio::test]
async fn rate_limit_is_reported_without_retry() {
    let node = FakeNode::start(|_| {
        let failure = failure(Code::ResourceExhausted, reason::RATE_LIMITED);
        Action::Fail(failure.retry_after(Duration::from_millis(900)).not_executed())
    })
    .await;

    let error = rotate(&node, CALL_TIMEOUT).await.unwrap_err();
    let Error::RateLimited { retry_after, .. } = &error else { panic!("{error}") };
    assert_eq!(*retry_after, Some(Duration::from_millis(900)));
    assert!(error.to_string().contains("900 ms"));
    assert_eq!(node.operations().len(), 1);
}

#[tokio::test]
async fn validation_error_from_the_server_contains_the_name_of_the_invalid_field() {
    let node =
        FakeNode::start(|_| Action::Fail(Violation::new("binding.jkt", "is not base64url").into()))
            .await;

    let error = rotate(&node, CALL_TIMEOUT).await.unwrap_err();
    let Error::InvalidArgument { violations } = &error else { panic!("{error}") };
    assert_eq!(violations[0].field, "binding.jkt");
    assert_eq!(node.operations().len(), 1);
}

#[tokio::test]
async fn invalid_fields_are_rejected_before_sending() {
    let node = FakeNode::start(|_| Action::Ignore).await;
    let context = RotateContext::new("").device("x\n");
    let error = node.acme().await.rotate(&token(4), context, CALL_TIMEOUT).await.unwrap_err();
    let Error::InvalidArgument { violations } = &error else { panic!("{error}") };
    let fields: Vec<_> = violations.iter().map(|v| v.field.as_str()).collect();
    assert_eq!(fields, ["client", "origin.device"]);
    assert!(node.operations().is_empty());
}

#[tokio::test]
async fn refusal_is_returned_without_retry() {
    let node = FakeNode::start(|_| {
        let refusal = v1::Refusal {
            code: v1::refusal::Code::ClientMismatch.into(),
            ..v1::Refusal::default()
        };
        Action::Respond(rotate_response(v1::rotate_response::Outcome::Refusal(refusal)))
    })
    .await;

    let rotation = rotate(&node, CALL_TIMEOUT).await.unwrap();
    assert_eq!(rotation, Rotation::Refused(Refusal::ClientMismatch));
    assert_eq!(node.operations().len(), 1);
}

#[tokio::test]
async fn refresh_with_superseded_token_reports_the_generation_of_the_newest_token() {
    let node = FakeNode::start(|_| {
        let superseded = v1::Superseded { head_generation: 9 };
        Action::Respond(rotate_response(v1::rotate_response::Outcome::Superseded(superseded)))
    })
    .await;

    let rotation = rotate(&node, CALL_TIMEOUT).await.unwrap();
    let Rotation::Superseded { head, position } = rotation else { panic!("{rotation:?}") };
    assert_eq!((head.0, position.0), (9, 4096));
}

#[tokio::test]
async fn an_internal_error_is_reported_with_its_description() {
    let node = FakeNode::start(|_| Action::Fail(failure(Code::Internal, reason::INTERNAL))).await;
    let error = rotate(&node, CALL_TIMEOUT).await.unwrap_err();
    assert!(error.outcome_unknown(), "the write may have been applied");
    assert!(matches!(error, Error::Failed { code: "INTERNAL", .. }), "{error}");
    assert!(error.to_string().contains("scripted test failure"));
}

#[tokio::test]
async fn response_with_wrong_type_or_generation_is_protocol_error() {
    // Rotating generation 4 must return generation 5, but this node returns 9.
    let node = FakeNode::start(|_| {
        Action::Respond(rotate_response(v1::rotate_response::Outcome::Rotated(
            super::node::issued_token(9),
        )))
    })
    .await;
    let error = rotate(&node, CALL_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, Error::Protocol { .. }), "{error}");

    // This node responds to a rotation with the response of a revocation.
    let node = FakeNode::start(|_| {
        let position = 1;
        let response = v1::RevokeWhereResponse { position, ..Default::default() };
        Action::Respond(Response::RevokeWhere(response))
    })
    .await;
    let error = rotate(&node, CALL_TIMEOUT).await.unwrap_err();
    assert!(matches!(error, Error::Protocol { .. }), "{error}");
    assert!(error.outcome_unknown(), "the write may have been applied");
}

#[tokio::test]
async fn refused_connection_returns_unavailable_error_that_reports_no_effect() {
    // Bind a port and close it again, to get an address that refuses connections.
    let port = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = port.local_addr().unwrap().to_string();
    drop(port);

    let error = Client::connect(Config::new([&address])).await.unwrap_err();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    assert!(error.to_string().contains(&address), "the address is missing: {error}");
    assert!(!error.outcome_unknown());
}

#[tokio::test]
async fn call_while_all_nodes_are_down_returns_unavailable_error_that_reports_no_effect() {
    let node = FakeNode::start(|_| Action::Ignore).await;
    let client = Client::connect(config([&node])).await.unwrap();
    let acme = client.tenant("acme").unwrap();
    node.go_down();

    // The client may not have noticed yet that the stream is broken. It then sends the request, and
    // the call times out. Repeat the call until it fails without being sent.
    let first_other_error = tokio::time::timeout(CALL_TIMEOUT, async {
        loop {
            let revocation = Cut::of_subject("alice");
            match acme.revoke_where(revocation, SHORT_CALL_TIMEOUT).await.unwrap_err() {
                Error::DeadlineExceeded { .. } => {}
                error => return error,
            }
        }
    });

    let error = first_other_error.await.unwrap();
    assert!(matches!(error, Error::Unavailable { .. }), "{error}");
    assert!(!error.outcome_unknown());
}
