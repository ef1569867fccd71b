//! Transactions through the client port: the tokens they issue, and the refusals they report.

use bytes::Bytes;
use jeton_wire::Failure;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::refusal::Code;
use jeton_wire::pb::v1::transact_answer::Answer;
use jeton_wire::pb::v1::transact_operation::Operation;
use jeton_wire::pb::v1::transact_response::Outcome;
use jeton_wire::pb::v1::transaction_service_client::TransactionServiceClient;
use serde_json::json;
use tonic::{Code as Grpc, Status};

use crate::test_server::{
    TENANT, TestServer, TokenHolder, create, expect_rotated, id, name, with_deadline,
};
use crate::web::{call, get};

fn transact_request(number: u8, then: Vec<Operation>) -> v1::TransactRequest {
    v1::TransactRequest {
        tenant: TENANT.into(),
        request: name(number),
        compare: Vec::new(),
        then: operations(then),
        otherwise: Vec::new(),
    }
}

fn operations(operations: Vec<Operation>) -> Vec<v1::TransactOperation> {
    operations
        .into_iter()
        .map(|operation| v1::TransactOperation { operation: Some(operation) })
        .collect()
}

async fn transact(
    server: &TestServer,
    request: v1::TransactRequest,
) -> Result<v1::TransactResponse, Status> {
    let mut transactions = TransactionServiceClient::new(server.channel.clone());
    transactions.transact(with_deadline(request)).await.map(tonic::Response::into_inner)
}

/// Returns the results of a completed transaction's operations. Panics on any other outcome.
fn expect_done(response: v1::TransactResponse) -> Vec<Answer> {
    match response.outcome {
        Some(Outcome::Done(done)) => {
            done.answers.into_iter().map(|result| result.answer.expect("a response")).collect()
        }
        other => panic!("not done: {other:?}"),
    }
}

/// Builds a rotation step for a transaction. The step has no tenant or request id, because those
/// are set on the transaction.
fn rotate(holder: &TokenHolder) -> Operation {
    let request = v1::RotateRequest { tenant: String::new(), request: None, ..holder.rotate(0) };
    Operation::Rotate(request)
}

fn create_family(holder: &TokenHolder) -> Operation {
    let request = create(0, holder);
    let request = v1::CreateFamilyRequest { tenant: String::new(), request: None, ..request };
    Operation::CreateFamily(request)
}

fn put(key: u8, value: &'static [u8]) -> Operation {
    Operation::PutRecord(v1::PutRecordRequest {
        kind: "consent".into(),
        key: id(key),
        value: Bytes::from_static(value),
        ..v1::PutRecordRequest::default()
    })
}

fn key(key: u8) -> v1::RecordKey {
    v1::RecordKey { kind: "consent".into(), key: id(key) }
}

fn record_is_absent(key_number: u8) -> v1::Comparison {
    v1::Comparison { holds: Some(v1::comparison::Holds::RecordAbsent(key(key_number))) }
}

async fn is_active(server: &TestServer, holder: &TokenHolder) -> bool {
    let response =
        server.tokens().validate(with_deadline(holder.validate())).await.expect("a response");
    matches!(response.into_inner().outcome, Some(v1::validate_response::Outcome::Active(_)))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_token_that_a_transaction_issues_has_its_own_mac() {
    let server = TestServer::start().await;
    let existing_holder = server.family(1).await;
    let second_family = TokenHolder::first(2);
    let third_family = TokenHolder::first(3);
    let request = transact_request(
        10,
        vec![
            create_family(&second_family),
            put(1, b"yes"),
            rotate(&existing_holder),
            create_family(&third_family),
        ],
    );
    let first_response = transact(&server, request.clone()).await.expect("a response");

    // Collect the issued tokens by pairing each step's result with its token. The second step is a
    // `PutRecord`, which issues no token, so its entry is a placeholder.
    let mut holders = Vec::new();
    for (result, holder) in expect_done(first_response.clone()).into_iter().zip([
        &second_family,
        &existing_holder,
        &existing_holder,
        &third_family,
    ]) {
        match result {
            Answer::CreateFamily(response) => match response.outcome {
                Some(v1::create_family_response::Outcome::Created(token)) => {
                    holders.push(holder.clone().with_issued(&token));
                }
                other => panic!("not created: {other:?}"),
            },
            Answer::Rotate(response) => {
                holders.push(existing_holder.next(&expect_rotated(response)))
            }
            Answer::PutRecord(response) => assert_eq!(response.version, 1),
            other => panic!("unexpected result: {other:?}"),
        }
    }

    assert_eq!(holders.len(), 3);
    for holder in &holders {
        assert!(is_active(&server, holder).await, "family {}", holder.family);
    }
    assert!(!is_active(&server, &existing_holder).await, "the rotated token is spent");

    // A retry gets identical tokens, including their MACs.
    assert_eq!(transact(&server, request).await.expect("a response"), first_response);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_with_a_forged_token_is_refused_without_writing_a_log_entry() {
    let server = TestServer::start().await;
    let holder = server.family(1).await;
    let commands_applied_before = server.status().await.commands_applied;

    let mut forged_holder = holder.clone();
    forged_holder.token.mac = id(0);
    let mut other_key = holder.clone();
    other_key.token.kid = 77;

    // A transaction with a forged token is refused, even if the token is in the branch that would
    // not run.
    for (number, forgery) in [(10, forged_holder), (11, other_key)] {
        let mut forged_in_otherwise = transact_request(number, vec![put(1, b"yes")]);
        forged_in_otherwise.otherwise = operations(vec![rotate(&forgery)]);
        for request in [
            transact_request(number + 20, vec![put(1, b"yes"), rotate(&forgery)]),
            forged_in_otherwise,
        ] {
            let response = transact(&server, request).await.expect("a response");
            let Some(Outcome::Refusal(refusal)) = response.outcome else {
                panic!("not refused: {response:?}")
            };
            assert_eq!(refusal.code(), Code::NotFound);
        }
    }

    assert_eq!(
        server.status().await.commands_applied,
        commands_applied_before,
        "no forgery entered the log"
    );
    assert!(is_active(&server, &holder).await);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reused_token_revokes_its_family_and_aborts_the_transaction() {
    let server = TestServer::start().await;
    let first_holder = server.family(1).await;
    let second = expect_rotated(
        server
            .tokens()
            .rotate(with_deadline(first_holder.rotate(10)))
            .await
            .expect("rotated")
            .into_inner(),
    );
    let second_holder = first_holder.next(&second);

    // Set the grace to zero, so that presenting the spent token counts as reuse.
    let update = v1::UpdateFamilyRequest {
        tenant: TENANT.into(),
        request: name(11),
        family_id: id(1),
        version: 1,
        grace_ms: Some(0),
        ..v1::UpdateFamilyRequest::default()
    };
    server.tokens().update_family(with_deadline(update)).await.expect("a response");

    // The transaction stops at its second operation, which presents the spent token.
    let mut stolen_token_request =
        transact_request(12, vec![put(1, b"stolen"), rotate(&first_holder)]);
    stolen_token_request.compare = vec![record_is_absent(9)];
    let response = transact(&server, stolen_token_request).await.expect("a response");
    assert_eq!(response.unmet, None);
    let Some(Outcome::Stopped(stopped)) = response.outcome else {
        panic!("not stopped: {response:?}")
    };
    assert_eq!(stopped.operation, 1);
    let Some(Answer::Rotate(rotation)) = stopped.answer.and_then(|result| result.answer) else {
        panic!("expected the result of the rotation")
    };
    assert_eq!(crate::test_server::expect_refusal(rotation).code(), Code::Reused);
    assert!(!is_active(&server, &second_holder).await, "the family is revoked");

    // The aborted transaction did not write the record.
    let mut check_request = transact_request(13, vec![put(1, b"good")]);
    check_request.compare = vec![record_is_absent(1)];
    let check_response = transact(&server, check_request).await.expect("a response");
    assert_eq!((check_response.unmet, expect_done(check_response).len()), (None, 1));

    let metrics = get(server.addr, "/metrics").await.body;
    for line in [
        "jeton_operations_total{operation=\"transact\",outcome=\"ok\"} 1",
        "jeton_operations_total{operation=\"transact\",outcome=\"reused\"} 1",
    ] {
        assert!(metrics.lines().any(|l| l == line), "{line} is not in\n{metrics}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn second_transaction_with_the_same_token_replays_the_first_rotation() {
    let server = TestServer::start().await;
    let first_holder = server.family(1).await;
    let first_response =
        transact(&server, transact_request(10, vec![rotate(&first_holder), put(1, b"one")])).await;
    let first_results = expect_done(first_response.expect("a response"));
    let Answer::Rotate(first_rotation) = first_results[0].clone() else {
        panic!("expected a rotation")
    };
    let successor = expect_rotated(first_rotation);

    // A second transaction presents the same token, and proposes a different successor.
    let mut competing_rotation = first_holder.rotate_to(0, 99);
    (competing_rotation.tenant, competing_rotation.request) = (String::new(), None);
    let second_response = transact(
        &server,
        transact_request(11, vec![Operation::Rotate(competing_rotation), put(2, b"two")]),
    )
    .await;
    let second_results = expect_done(second_response.expect("a response"));
    let Answer::Rotate(second_rotation) = second_results[0].clone() else {
        panic!("expected a rotation")
    };
    let Some(v1::rotate_response::Outcome::Replayed(replayed)) = second_rotation.outcome else {
        panic!("not replayed: {second_rotation:?}")
    };

    assert_eq!(replayed.token, Some(successor.clone()));
    assert_eq!(&replayed.seal[..], b"sealed 1");
    assert!(is_active(&server, &first_holder.next(&successor)).await);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_can_be_sent_as_json() {
    let server = TestServer::start().await;
    const PATH: &str = "/v1/TransactionService/Transact";
    const KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQ==";
    let request = json!({
        "tenant": TENANT,
        "request": { "id": "CQkJCQkJCQkJCQkJCQkJCQ==" },
        "compare": [{ "recordAbsent": { "kind": "consent", "key": KEY } }],
        "then": [{ "putRecord": { "kind": "consent", "key": KEY, "value": "eWVz" } }],
        "otherwise": [{ "deleteRecord": { "kind": "consent", "key": KEY } }],
    });

    let first = call(server.addr, PATH, &request).await;
    assert_eq!(first.status, 200, "{first:?}");
    let body = first.json();
    assert_eq!(body["done"]["answers"][0]["putRecord"]["version"], "1", "{body}");
    assert!(body.get("unmet").is_none_or(serde_json::Value::is_null), "{body}");
    assert_eq!(call(server.addr, PATH, &request).await.json(), body, "same response to a retry");

    // With a new request id, the record exists already, so the `otherwise` branch runs.
    let mut other_request = request.clone();
    other_request["request"] = json!({ "id": "CgoKCgoKCgoKCgoKCgoKCg==" });
    let body = call(server.addr, PATH, &other_request).await.json();
    assert_eq!(body["unmet"], 0, "{body}");
    assert_eq!(body["done"]["answers"][0]["deleteRecord"]["existed"], true, "{body}");

    // An operation must not name a different tenant.
    let mut invalid_request = request.clone();
    invalid_request["then"][0]["putRecord"]["tenant"] = json!("other");
    let error_response = call(server.addr, PATH, &invalid_request).await;
    assert_eq!(error_response.status, 400, "{error_response:?}");
    assert_eq!(error_response.json()["violations"][0]["field"], "then[0].putRecord.tenant");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transaction_too_large_for_a_log_entry_is_refused() {
    const VALUE: &[u8] = &[7; 128 * 1024];
    let server = TestServer::start().await;

    // Four values of 128 KiB exceed the size of a log entry.
    let four_puts = (1..5).map(|key| put(key, VALUE)).collect();
    let failure = Failure::from(
        transact(&server, transact_request(10, four_puts)).await.expect_err("too large"),
    );
    assert_eq!((failure.code, &*failure.reason), (Grpc::InvalidArgument, "TOO_LARGE"));
    assert!(failure.not_executed);

    // Three values fit.
    let three_puts = (1..4).map(|key| put(key, VALUE)).collect();
    let response = transact(&server, transact_request(11, three_puts)).await.expect("a response");
    assert_eq!(expect_done(response).len(), 3);
    server.stop().await;
}
