//! Tests of transactions with broken streams and mismatched responses.

use std::time::Duration;

use jeton_client::{Error, NewFamily, NewRecord, RotateContext, Step, When, digest};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::pb::v1::transact_answer::Answer;
use jeton_wire::pb::v1::transact_response::Outcome;

use super::node::{Action, FakeNode, issued_token, token};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);

fn transact_request(operation: &v1::Operation) -> &v1::TransactRequest {
    match &operation.request {
        Some(Request::Transact(request)) => request,
        other => panic!("not a transaction: {other:?}"),
    }
}

fn respond_with(answers: Vec<Answer>) -> Action {
    let answers =
        answers.into_iter().map(|answer| v1::TransactAnswer { answer: Some(answer) }).collect();
    let outcome = Some(Outcome::Done(v1::Transacted { answers }));
    Action::Respond(Response::Transact(v1::TransactResponse {
        position: 4096,
        unmet: None,
        outcome,
    }))
}

fn put_response() -> Answer {
    Answer::PutRecord(v1::PutRecordResponse { position: 4096, version: 1, refusal: None })
}

fn rotation_response(generation: u64) -> Answer {
    let outcome = Some(v1::rotate_response::Outcome::Rotated(issued_token(generation)));
    Answer::Rotate(v1::RotateResponse { position: 4096, outcome, ..Default::default() })
}

fn put_step() -> Step {
    Step::put_record(NewRecord::new("consent", digest("alice")))
}

#[tokio::test]
async fn after_a_broken_stream_the_identical_transaction_is_sent_again() {
    let mut attempts = 0;
    let node = FakeNode::start(move |_| {
        attempts += 1;
        if attempts < 3 {
            Action::BreakStream
        } else {
            respond_with(vec![put_response(), rotation_response(5)])
        }
    })
    .await;

    let transaction = node.acme().await.transact().when(When::record_absent("code", digest("c")));
    let step = Step::rotate(&token(4), RotateContext::new("web"));
    let transaction_result =
        transaction.then(put_step()).then(step).send(CALL_TIMEOUT).await.unwrap();
    assert_eq!(transaction_result.outcome.unwrap().len(), 2);

    // The three attempts may differ only in the request's age.
    let mut operations = node.operations();
    assert_eq!(operations.len(), 3);
    for operation in &mut operations {
        if let Some(Request::Transact(request)) = &mut operation.request {
            request.request.as_mut().unwrap().age_ms = 0;
        }
    }
    let first = transact_request(&operations[0]);
    assert!(first.request.as_ref().is_some_and(|name| name.id.len() == 16));
    assert!(
        operations.iter().all(|operation| transact_request(operation) == first),
        "retries differ"
    );

    let Some(v1::transact_operation::Operation::Rotate(rotate)) = &first.then[1].operation else {
        panic!("the second step must be a rotation")
    };
    assert!(rotate.tenant.is_empty() && rotate.request.is_none(), "steps inherit both fields");
    assert!(!rotate.successor.as_ref().unwrap().seal.is_empty(), "replays need a sealed successor");
}

#[tokio::test]
async fn transaction_fails_if_the_responses_do_not_match_its_steps() {
    // The valid response would be a put, followed by a rotation to generation 5.
    let bad_responses: [fn() -> Action; 6] = [
        || respond_with(vec![put_response()]),
        || respond_with(vec![put_response(), put_response()]),
        || respond_with(vec![rotation_response(5), put_response()]),
        || respond_with(vec![put_response(), rotation_response(6)]),
        || {
            let superseded = v1::Superseded { head_generation: 9 };
            let outcome = Some(v1::rotate_response::Outcome::Superseded(superseded));
            respond_with(vec![
                put_response(),
                Answer::Rotate(v1::RotateResponse {
                    position: 4096,
                    outcome,
                    ..Default::default()
                }),
            ])
        },
        || {
            let refusal = v1::Refusal { code: 1, ..v1::Refusal::default() };
            let refused_put_response =
                v1::PutRecordResponse { refusal: Some(refusal), ..Default::default() };
            respond_with(vec![Answer::PutRecord(refused_put_response), rotation_response(5)])
        },
    ];

    for (index, bad_response) in bad_responses.into_iter().enumerate() {
        let node = FakeNode::start(move |_| bad_response()).await;
        let step = Step::rotate(&token(4), RotateContext::new("web"));
        let result =
            node.acme().await.transact().then(put_step()).then(step).send(CALL_TIMEOUT).await;
        assert!(result.is_err(), "{index}: {result:?}");
    }
}

#[tokio::test]
async fn invalid_transaction_reports_field_path_before_sending() {
    let node = FakeNode::start(|_| panic!("an invalid transaction must not be sent")).await;
    let acme = node.acme().await;
    let build_rotate_step = || Step::rotate(&token(4), RotateContext::new("web"));

    // Each case is an invalid transaction, and the field that its error must name.
    let invalid_cases = [
        (acme.transact(), "then"),
        (acme.transact().when(When::record_exists("", digest("k"))), "compare[0].kind"),
        (
            acme.transact().then(put_step()).then(build_rotate_step()).then(build_rotate_step()),
            "then[2].rotate.token",
        ),
        (
            acme.transact().otherwise(Step::create_family(NewFamily::new("", "web"))),
            "otherwise[0].subject",
        ),
        ((0..33).fold(acme.transact(), |builder, _| builder.then(put_step())), "then"),
    ];

    for (transaction, field) in invalid_cases {
        match transaction.send(CALL_TIMEOUT).await {
            Err(Error::InvalidArgument { violations }) => assert_eq!(violations[0].field, field),
            other => panic!("{field}: {other:?}"),
        }
    }

    // The debug output must not reveal the refresh token.
    let debug_output = format!("{:?}", acme.transact().then(build_rotate_step()));
    assert!(!debug_output.contains("jrt_"), "{debug_output}");
}
