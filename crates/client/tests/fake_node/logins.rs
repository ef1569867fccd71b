//! Tests that reports of theft and the marks of anonymous sessions reach the node.

use std::time::Duration;

use jeton_client::{Error, FamilyId, NewRecord, ReuseOrigin, digest};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;

use super::node::{Action, FakeNode};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Starts a node that responds to every request as to a put. Other calls fail after one attempt.
async fn recording_node() -> FakeNode {
    FakeNode::start(|_| {
        let response = v1::PutRecordResponse { position: 4096, version: 1, refusal: None };
        Action::Respond(Response::PutRecord(response))
    })
    .await
}

#[tokio::test]
async fn token_reuse_is_reported_with_or_without_a_device_and_ip_address() {
    let node = recording_node().await;
    let acme = node.acme().await;
    let known = ReuseOrigin::new().device("phone").ip("192.0.2.7");
    let _ = acme.delete_record_reused_from("token", digest("a"), known, CALL_TIMEOUT).await;
    let unknown = ReuseOrigin::new();
    let _ = acme.revoke_family_reused_from(FamilyId([1; 16]), None, unknown, CALL_TIMEOUT).await;

    let operations = node.operations();
    let Some(Request::DeleteRecord(delete)) = &operations[0].request else { panic!("no deletion") };
    let expected = v1::Origin { device: "phone".into(), ip: "192.0.2.7".into() };
    assert_eq!(delete.reused_from, Some(expected));
    let Some(Request::RevokeFamily(revoke)) = &operations[1].request else {
        panic!("no revocation")
    };
    assert_eq!(revoke.reused_from, Some(v1::Origin::default()));
}

#[tokio::test]
async fn token_reuse_report_with_an_invalid_device_is_rejected_before_sending() {
    let node = recording_node().await;
    let acme = node.acme().await;
    let origin = ReuseOrigin::new().device("");
    let result = acme.delete_record_reused_from("token", digest("a"), origin, CALL_TIMEOUT).await;

    assert!(matches!(result, Err(Error::InvalidArgument { .. })), "{result:?}");
    assert!(node.operations().is_empty());
}

#[tokio::test]
async fn anonymous_session_is_sent_with_the_anonymous_flag() {
    let node = recording_node().await;
    let session = NewRecord::new("session", digest("a")).anonymous();
    node.acme().await.put_record(session, CALL_TIMEOUT).await.unwrap();

    let operations = node.operations();
    let Some(Request::PutRecord(put)) = &operations[0].request else { panic!("no put") };
    assert!(put.login.as_ref().unwrap().anonymous);
}
