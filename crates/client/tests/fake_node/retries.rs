//! Tests of which request fields a retry preserves, and which it updates.

use std::time::Duration;

use bytes::Bytes;
use jeton_client::{Consistency, Cut, FamilyId, NewFamily, RotateContext, Rotation};
use jeton_wire::failure::reason;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;
use tonic::Code;

use super::node::{Action, FakeNode, failure, issued_token, rotate_request, rotated, token};

/// A timeout far longer than any call in these tests takes.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a script that handles the first operation with `first`, and all later operations with
/// `then`.
fn two_phase_script(
    first: impl Fn() -> Action + Send + 'static,
    then: impl Fn(&v1::Operation) -> Response + Send + 'static,
) -> impl FnMut(&v1::Operation) -> Action + Send + 'static {
    let mut calls = 0;
    move |operation| {
        calls += 1;
        if calls == 1 { first() } else { Action::Respond(then(operation)) }
    }
}

fn request_name(operation: &v1::Operation) -> &v1::RequestName {
    rotate_request(operation).request.as_ref().unwrap()
}

#[tokio::test]
async fn retry_after_lost_response_keeps_request_id_and_successor() {
    let node = FakeNode::start(two_phase_script(|| Action::BreakStream, rotated)).await;
    let outcome =
        node.acme().await.rotate(&token(4), RotateContext::new("web"), CALL_TIMEOUT).await.unwrap();
    let Rotation::Rotated(issued) = outcome else { panic!("{outcome:?}") };
    assert_eq!(issued.generation.0, 5);

    let sent_operations = node.operations();
    assert_eq!(sent_operations.len(), 2);
    assert_eq!(request_name(&sent_operations[0]).id, request_name(&sent_operations[1]).id);
    assert_eq!(
        rotate_request(&sent_operations[0]).successor,
        rotate_request(&sent_operations[1]).successor
    );
    assert_eq!(
        rotate_request(&sent_operations[0]).token,
        rotate_request(&sent_operations[1]).token
    );
}

#[tokio::test]
async fn retry_carries_a_higher_request_age_and_less_time_until_its_deadline() {
    const RETRY_DELAY: Duration = Duration::from_millis(40);
    let fail_as_busy = || {
        let failure = failure(Code::Unavailable, reason::NOT_PROPOSED);
        Action::Fail(failure.retry_after(RETRY_DELAY).not_executed())
    };
    let node = FakeNode::start(two_phase_script(fail_as_busy, rotated)).await;
    let acme = node.acme().await;
    acme.rotate(&token(4), RotateContext::new("web"), CALL_TIMEOUT).await.unwrap();

    let sent_operations = node.operations();
    let delay_ms = RETRY_DELAY.as_millis() as u64;
    assert!(
        request_name(&sent_operations[1]).age_ms
            >= request_name(&sent_operations[0]).age_ms + delay_ms,
        "the client must wait for the retry delay"
    );
    assert!(sent_operations[1].deadline_ms + delay_ms <= sent_operations[0].deadline_ms);
    assert!(sent_operations[0].deadline_ms <= 20_000 && sent_operations[1].deadline_ms > 0);
}

#[tokio::test]
async fn create_family_retry_keeps_ids_and_secret() {
    let creation_response = |_: &v1::Operation| {
        Response::CreateFamily(v1::CreateFamilyResponse {
            position: 4096,
            outcome: Some(v1::create_family_response::Outcome::Created(issued_token(0))),
            ..Default::default()
        })
    };
    let node = FakeNode::start(two_phase_script(|| Action::BreakStream, creation_response)).await;

    let new_family = NewFamily::new("alice", "web")
        .family(FamilyId([3; 16]))
        .device("laptop")
        .attribute("region", "eu");
    let issued = node.acme().await.create_family(new_family, CALL_TIMEOUT).await.unwrap();
    assert_eq!((issued.generation.0, issued.position.0), (0, 4096));

    let requests: Vec<_> = node
        .operations()
        .into_iter()
        .map(|operation| match operation.request {
            Some(Request::CreateFamily(create)) => create,
            _ => panic!("not a creation"),
        })
        .collect();
    assert_eq!(requests.len(), 2);
    assert_eq!(requests[0].family_id, requests[1].family_id);
    assert_eq!(requests[0].family_id, Bytes::copy_from_slice(&issued.family.0));
    assert_eq!(requests[0].secret_digest, requests[1].secret_digest);
    let id = |create: &v1::CreateFamilyRequest| create.request.as_ref().unwrap().id.clone();
    assert_eq!(id(&requests[0]), id(&requests[1]));
    assert_eq!(requests[0].attributes["region"], "eu");
}

#[tokio::test]
async fn repeated_calls_can_share_one_request_id_for_ten_minutes_but_not_longer() {
    let node = FakeNode::start(|_| Action::Fail(failure(Code::Internal, "INTERNAL"))).await;
    let acme = node.acme().await;
    let login_handle = acme.repeatable().unwrap();
    let logout_handle = acme.repeatable().unwrap();

    for _ in 0..2 {
        login_handle.create_family(NewFamily::new("alice", "web"), CALL_TIMEOUT).await.unwrap_err();
        logout_handle.require_reauthentication("alice", None, CALL_TIMEOUT).await.unwrap_err();
    }

    // `login` and `logout` must each send the same random values both times, but their request ids
    // must differ from each other.
    let random_fields = |operation: v1::Operation| match operation.request {
        Some(Request::CreateFamily(create)) => {
            vec![create.request.unwrap().id, create.family_id, create.secret_digest]
        }
        Some(Request::RequireReauthentication(require)) => vec![require.request.unwrap().id],
        _ => panic!("unexpected operation"),
    };
    let sent_random_fields: Vec<Vec<Bytes>> =
        node.operations().into_iter().map(random_fields).collect();
    assert_eq!(sent_random_fields[..2], sent_random_fields[2..]);
    assert_ne!(sent_random_fields[0][0], sent_random_fields[1][0]);

    // After ten minutes, the value that `repeatable()` returned refuses to reuse its request id.
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(601)).await;
    let error =
        logout_handle.require_reauthentication("alice", None, CALL_TIMEOUT).await.unwrap_err();
    assert!(error.to_string().contains("10 minutes ago"), "{error}");
}

#[tokio::test]
async fn separate_calls_have_distinct_request_ids_and_successors() {
    let node = FakeNode::start(|operation| Action::Respond(rotated(operation))).await;
    let acme = node.acme().await;
    for _ in 0..2 {
        acme.rotate(&token(4), RotateContext::new("web"), CALL_TIMEOUT).await.unwrap();
    }

    let sent_operations = node.operations();
    assert_ne!(request_name(&sent_operations[0]).id, request_name(&sent_operations[1]).id);
    let successor_in_request =
        |index: usize| rotate_request(&sent_operations[index]).successor.clone().unwrap();
    assert_ne!(successor_in_request(0).secret_digest, successor_in_request(1).secret_digest);
    assert_ne!(successor_in_request(0).seal, successor_in_request(1).seal);
}

#[tokio::test]
async fn reads_and_revocations_are_retried() {
    let mut calls = 0;
    let node = FakeNode::start(move |operation| {
        calls += 1;
        // The first attempt of each call fails, and its retry succeeds.
        if calls % 2 == 1 {
            return Action::Fail(failure(Code::Unavailable, reason::OUTCOME_UNKNOWN));
        }

        Action::Respond(match &operation.request {
            Some(Request::RevokeWhere(_)) => {
                Response::RevokeWhere(v1::RevokeWhereResponse { position: 7, ..Default::default() })
            }
            Some(Request::RevokeFamily(_)) => Response::RevokeFamily(v1::RevokeFamilyResponse {
                position: 8,
                outcome: Some(v1::revoke_family_response::Outcome::Result(1)),
            }),
            Some(Request::GetFamily(_)) => Response::GetFamily(v1::GetFamilyResponse {
                read: Some(v1::ReadMark { position: 9, age_ms: Some(0) }),
                outcome: Some(v1::get_family_response::Outcome::Refusal(v1::Refusal {
                    code: v1::refusal::Code::NotFound.into(),
                    ..v1::Refusal::default()
                })),
            }),
            other => panic!("unexpected request: {other:?}"),
        })
    })
    .await;

    let acme = node.acme().await;
    let position = acme.revoke_where(Cut::of_subject("alice"), CALL_TIMEOUT).await.unwrap();
    assert_eq!(position.0, 7);

    let revoke_response =
        acme.revoke_family(FamilyId([3; 16]), Some("stolen"), CALL_TIMEOUT).await.unwrap();
    assert_eq!(revoke_response.position.0, 8);

    let error = acme.get_family(FamilyId([3; 16]), Consistency::Linearizable, CALL_TIMEOUT).await;
    assert_eq!(error.unwrap_err().refusal(), Some(&jeton_client::Refusal::NotFound));
    assert_eq!(node.operations().len(), 6);
}

#[tokio::test]
async fn logging_out_all_users_on_an_older_node_fails_with_advice_to_upgrade() {
    // Imitate an older node. It ignores the request field that selects all users, and so rejects
    // the request for having no criteria.
    let node = FakeNode::start(|_| {
        Action::Fail(jeton_wire::Violation::new("whole_tenant", "is false: set it").into())
    })
    .await;

    let error =
        node.acme().await.log_out_all_users(None, CALL_TIMEOUT).await.unwrap_err().to_string();
    assert!(error.contains("upgrade") && !error.contains("whole_tenant"), "{error}");
    assert_eq!(node.operations().len(), 1, "the client must not fall back to another request");
}

#[tokio::test]
async fn revocation_blocked_by_pending_sweeps_is_retried_with_same_request_id() {
    let mut calls = 0;
    let node = FakeNode::start(move |_| {
        calls += 1;
        if calls < 3 {
            let delay = Duration::from_millis(20);
            let sweeps_pending = failure(Code::ResourceExhausted, reason::SWEEPS_PENDING);
            return Action::Fail(sweeps_pending.retry_after(delay).not_executed());
        }
        let response = v1::RevokeWhereResponse { position: 7, ..Default::default() };
        Action::Respond(Response::RevokeWhere(response))
    })
    .await;

    let revocation = Cut::of_whole_tenant().ip("10.0.0.0/8");
    let position = node.acme().await.revoke_where(revocation, CALL_TIMEOUT).await.unwrap();
    assert_eq!(position.0, 7);

    let ids = node.operations().into_iter().map(|operation| match operation.request {
        Some(Request::RevokeWhere(revoke)) => revoke.request.unwrap().id,
        other => panic!("unexpected request: {other:?}"),
    });
    let request_ids: Vec<_> = ids.collect();
    assert_eq!(request_ids, vec![request_ids[0].clone(); 3]);
}
