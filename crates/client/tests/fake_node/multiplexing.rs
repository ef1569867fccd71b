//! Tests that concurrent calls are batched into shared pipeline messages.

use std::time::Duration;

use futures::future::{join_all, select};
use jeton_client::{Error, FamilyId, NewFamily, NewRecord, RotateContext, Rotation, Step, digest};
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation_result::Response;

use super::node::{Action, FakeNode, issued_token, rotated, token};

const CALL_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn a_hundred_concurrent_rotations_share_a_few_messages() {
    let node = FakeNode::start(|operation| Action::Respond(rotated(operation))).await;
    let acme = node.acme().await;

    // Each call runs in its own task, like a server's request handlers.
    let calls = (0..100).map(|generation| {
        let acme = acme.clone();
        tokio::spawn(async move {
            acme.rotate(&token(generation), RotateContext::new("web"), CALL_TIMEOUT).await
        })
    });
    for (generation, result) in join_all(calls).await.into_iter().enumerate() {
        let Rotation::Rotated(issued) = result.unwrap().unwrap() else { panic!("not rotated") };
        assert_eq!(issued.generation.0, generation as u64 + 1, "response reached the wrong caller");
    }

    let batch_sizes = node.batch_sizes();
    assert_eq!(batch_sizes.iter().sum::<usize>(), 100);
    assert!(batch_sizes.len() <= 3, "{batch_sizes:?}");
}

#[tokio::test]
async fn message_contains_no_more_than_the_maximum_number_of_operations() {
    let node = FakeNode::start(|operation| Action::Respond(rotated(operation))).await;
    let acme = node.acme().await;
    let token = token(4);

    let calls = (0..1_500).map(|_| acme.rotate(&token, RotateContext::new("web"), CALL_TIMEOUT));
    join_all(calls).await.into_iter().for_each(|result| {
        result.unwrap();
    });

    let batch_sizes = node.batch_sizes();
    assert_eq!(batch_sizes.iter().sum::<usize>(), 1_500);
    assert!(batch_sizes.iter().all(|operations| *operations <= 1_024), "{batch_sizes:?}");
}

#[tokio::test]
async fn large_payloads_are_spread_over_messages() {
    let node = FakeNode::start(|_| {
        Action::Respond(Response::CreateFamily(v1::CreateFamilyResponse {
            position: 1,
            outcome: Some(v1::create_family_response::Outcome::Created(issued_token(0))),
            ..Default::default()
        }))
    })
    .await;

    let acme = node.acme().await;
    let payload = bytes::Bytes::from(vec![7; 64 * 1024]);
    let calls = (0..64).map(|_| {
        acme.create_family(
            NewFamily::new("alice", "web").family(FamilyId([3; 16])).payload(payload.clone()),
            CALL_TIMEOUT,
        )
    });
    join_all(calls).await.into_iter().for_each(|result| {
        result.unwrap();
    });

    assert!(
        node.batch_sizes().iter().all(|operations| *operations <= 17),
        "a message may exceed 1 MiB (16 payloads) by at most one operation"
    );
}

#[tokio::test]
async fn large_records_are_spread_over_messages() {
    let node = FakeNode::start(|_| {
        let position = 1;
        let version = 1;
        let refusal = None;
        Action::Respond(Response::PutRecord(v1::PutRecordResponse { position, version, refusal }))
    })
    .await;

    let acme = node.acme().await;
    let value = bytes::Bytes::from(vec![7; 64 * 1024]);
    // Together, these calls exceed a node's message size limit.
    let calls = (0..128_u8).map(|key| {
        acme.put_record(NewRecord::new("code", digest([key])).value(value.clone()), CALL_TIMEOUT)
    });
    join_all(calls).await.into_iter().for_each(|result| {
        result.unwrap();
    });

    assert!(
        node.batch_sizes().iter().all(|operations| *operations <= 17),
        "a message may exceed 1 MiB (16 values) by at most one operation"
    );
}

#[tokio::test]
async fn large_attribute_sets_are_spread_over_messages() {
    let node = FakeNode::start(|_| {
        Action::Respond(Response::CreateFamily(v1::CreateFamilyResponse {
            position: 1,
            outcome: Some(v1::create_family_response::Outcome::Created(issued_token(0))),
            ..Default::default()
        }))
    })
    .await;

    let acme = node.acme().await;
    let value = "v".repeat(256);
    let new_family = (0..16)
        .fold(NewFamily::new("alice", "web").family(FamilyId([3; 16])), |builder, index| {
            builder.attribute(&format!("{index:064}"), &value)
        });

    // Together, these calls exceed a node's message size limit.
    let calls = (0..1_000).map(|_| acme.create_family(new_family.clone(), CALL_TIMEOUT));
    join_all(calls).await.into_iter().for_each(|result| {
        result.unwrap();
    });
    assert!(node.batch_sizes().len() >= 5);
}

#[tokio::test]
async fn cancelled_call_does_not_affect_other_calls() {
    // The first call gets no response, so it is still pending when its caller cancels it.
    let mut calls = 0;
    let node = FakeNode::start(move |operation| {
        calls += 1;
        if calls == 1 { Action::Ignore } else { Action::Respond(rotated(operation)) }
    })
    .await;

    let acme = node.acme().await;
    let cancelled_token = token(1);
    let awaited_token = token(2);
    let cancelled_call =
        Box::pin(acme.rotate(&cancelled_token, RotateContext::new("web"), CALL_TIMEOUT));
    let awaited_call =
        Box::pin(acme.rotate(&awaited_token, RotateContext::new("web"), CALL_TIMEOUT));
    let futures::future::Either::Right((result, first)) =
        select(cancelled_call, awaited_call).await
    else {
        panic!("the first call must still be pending")
    };

    // Dropping the future cancels the call.
    drop(first);
    assert!(matches!(result.unwrap(), Rotation::Rotated(_)));

    let third = acme.rotate(&token(3), RotateContext::new("web"), CALL_TIMEOUT).await.unwrap();
    assert!(matches!(third, Rotation::Rotated(_)));
    assert_eq!(node.operations().len(), 3);
}

#[tokio::test]
async fn oversized_value_is_rejected_before_sending() {
    let node = FakeNode::start(|operation| Action::Respond(rotated(operation))).await;
    let acme = node.acme().await;
    let value = vec![7; 5_000_000];
    let result =
        acme.put_record(NewRecord::new("code", digest("c")).value(value), CALL_TIMEOUT).await;
    let Err(Error::InvalidArgument { violations }) = result else { panic!("{result:?}") };
    assert_eq!(violations[0].to_string(), "value: has 5000000 bytes: the limit is 262144");
    assert!(node.operations().is_empty());
}

#[tokio::test]
async fn oversized_message_fails_only_its_largest_operation() {
    let node = FakeNode::start(|operation| Action::Respond(rotated(operation))).await;
    let acme = node.acme().await;

    // Each value is within its limit, but together they exceed a node's message size limit.
    let put =
        |key: u8| Step::put_record(NewRecord::new("code", digest([key])).value(vec![7; 65_536]));
    let large_transaction = (0..32)
        .fold(acme.transact(), |transaction, key| transaction.then(put(key)).otherwise(put(key)));
    let large_call = large_transaction.send(CALL_TIMEOUT);

    let small =
        join_all(
            (0..8).map(|generation| {
                let acme = acme.clone();
                async move {
                    acme.rotate(&token(generation), RotateContext::new("web"), CALL_TIMEOUT).await
                }
            }),
        );

    // Send all calls concurrently, so that they can share a message.
    let (large, small) = futures::join!(large_call, small);
    let Err(Error::Failed { reason, outcome_unknown, .. }) = &large else { panic!("{large:?}") };
    assert_eq!((reason.as_str(), *outcome_unknown), ("TOO_LARGE", false));
    for result in small {
        assert!(matches!(result.unwrap(), Rotation::Rotated(_)), "small calls are retried");
    }
}
