//! Tests pipelines, which carry many operations on one stream.

use std::collections::BTreeMap;

use jeton_wire::Failure;
use jeton_wire::pb::v1;
use jeton_wire::pb::v1::operation::Request as OperationRequest;
use jeton_wire::pb::v1::operation_result::Response as OperationResponse;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::test_server::{TENANT, TEST_TIMEOUT, TestServer, create_family_request, id};

pub struct Pipeline {
    sender: mpsc::Sender<v1::PipelineRequest>,
    responses: Streaming<v1::PipelineResponse>,
}

impl Pipeline {
    pub async fn open(server: &TestServer) -> Self {
        let (sender, requests) = mpsc::channel(16);
        let open_result = server.pipelines().pipeline(ReceiverStream::new(requests)).await;
        Self { sender, responses: open_result.expect("a stream").into_inner() }
    }

    pub async fn send(&self, operations: Vec<v1::Operation>) {
        self.sender.send(v1::PipelineRequest { operations }).await.expect("the stream is open");
    }

    /// Reads `count` responses, and returns them by tag.
    pub async fn responses(&mut self, count: usize) -> BTreeMap<u64, OperationResponse> {
        let mut by_tag = BTreeMap::new();
        while by_tag.len() < count {
            let message = self.message().await.expect("no failure").expect("a response");
            for result in message.results {
                let response = result.response.expect("a response");
                assert!(by_tag.insert(result.tag, response).is_none(), "duplicate response");
            }
        }
        by_tag
    }

    pub async fn message(&mut self) -> Result<Option<v1::PipelineResponse>, Status> {
        timeout(TEST_TIMEOUT, self.responses.message()).await.expect("a response in time")
    }

    /// Closes the request stream, and returns the response stream.
    pub fn finish(self) -> Streaming<v1::PipelineResponse> {
        self.responses
    }
}

pub fn operation(tag: u64, request: OperationRequest) -> v1::Operation {
    let request = Some(request);
    v1::Operation { tag, deadline_ms: 20_000, request, ..v1::Operation::default() }
}

pub fn create_family_operation(tag: u64) -> v1::Operation {
    operation(tag, OperationRequest::CreateFamily(create_family_request(tag as u8)))
}

fn get_family_operation(tag: u64, level: Option<v1::consistency::Level>) -> v1::Operation {
    let request = v1::GetFamilyRequest {
        tenant: TENANT.into(),
        family_id: id(1),
        consistency: Some(v1::Consistency { level }),
        ..Default::default()
    };
    operation(tag, OperationRequest::GetFamily(request))
}

/// Builds a read that blocks until its deadline, because it waits for an unreachable position.
pub fn blocked_read(tag: u64, deadline_ms: u64) -> v1::Operation {
    let read = get_family_operation(tag, Some(v1::consistency::Level::AtLeastPosition(u64::MAX)));
    v1::Operation { deadline_ms, ..read }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_operation_gets_a_response_with_its_tag() {
    let server = TestServer::start().await;
    let mut pipeline = Pipeline::open(&server).await;
    pipeline.send((1..=200).map(create_family_operation).collect()).await;
    let responses = pipeline.responses(200).await;
    for (tag, response) in responses {
        let OperationResponse::CreateFamily(created) = response else {
            panic!("{tag}: {response:?}")
        };
        let outcome = created.outcome.expect("an outcome");
        assert!(matches!(outcome, v1::create_family_response::Outcome::Created(_)), "{tag}");
    }

    let status = server.status().await;
    assert!(
        status.log_entries < 200,
        "concurrent commands must be batched: {} entries",
        status.log_entries
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_operation_does_not_fail_the_others() {
    let server = TestServer::start().await;
    let mut pipeline = Pipeline::open(&server).await;
    let mut without_subject = create_family_request(2);
    without_subject.subject.clear();
    let without_deadline = v1::Operation { deadline_ms: 0, ..create_family_operation(4) };
    let empty_operation = v1::Operation { request: None, ..create_family_operation(5) };
    let invalid_operation = operation(2, OperationRequest::CreateFamily(without_subject));
    pipeline
        .send(vec![
            create_family_operation(1),
            invalid_operation,
            create_family_operation(3),
            without_deadline,
            empty_operation,
        ])
        .await;

    let responses = pipeline.responses(5).await;
    for tag in [1, 3] {
        assert!(matches!(responses[&tag], OperationResponse::CreateFamily(_)), "{tag}");
    }
    for (tag, field) in [(2, "subject"), (4, "deadline_ms"), (5, "request")] {
        let OperationResponse::Failure(failure) = &responses[&tag] else {
            panic!("{tag} did not fail")
        };
        assert_eq!(failure.code, Code::InvalidArgument as i32);
        assert_eq!(failure.violations[0].field, field);
        assert!(failure.not_executed && failure.reason == "INVALID_REQUEST");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_in_one_pipeline_message_can_have_different_consistency_levels() {
    use v1::consistency::Level;
    let server = TestServer::start().await;
    server.family(1).await;
    let mut pipeline = Pipeline::open(&server).await;
    let levels = [None, Some(Level::BoundedMaxAgeMs(5_000)), Some(Level::AtLeastPosition(1))];
    pipeline
        .send((0..60).map(|tag| get_family_operation(tag, levels[tag as usize % 3])).collect())
        .await;
    for (tag, response) in pipeline.responses(60).await {
        let OperationResponse::GetFamily(fetched) = response else { panic!("{tag}: {response:?}") };
        let outcome = fetched.outcome.expect("an outcome");
        assert!(matches!(outcome, v1::get_family_response::Outcome::Family(_)), "{tag}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_times_out_if_it_waits_for_a_position_that_the_cluster_never_reaches() {
    let server = TestServer::start().await;
    let mut pipeline = Pipeline::open(&server).await;
    pipeline.send(vec![blocked_read(1, 50), get_family_operation(2, None)]).await;

    let responses = pipeline.responses(2).await;
    let OperationResponse::Failure(failure) = &responses[&1] else { panic!("the read must fail") };
    assert_eq!(failure.code, Code::DeadlineExceeded as i32, "{failure:?}");
    assert!(failure.not_executed, "reads change nothing");
    assert!(
        matches!(responses[&2], OperationResponse::GetFamily(_)),
        "the other read must succeed"
    );
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_message_closes_the_pipeline_after_pending_responses_are_sent() {
    let server = TestServer::start().await;
    let mut pipeline = Pipeline::open(&server).await;
    pipeline.send(vec![create_family_operation(1)]).await;
    pipeline.send((0..1_025).map(|tag| get_family_operation(tag, None)).collect()).await;

    let responses = pipeline.responses(1).await;
    assert!(matches!(responses[&1], OperationResponse::CreateFamily(_)));
    let status = pipeline.message().await.expect_err("the stream ends");
    let failure = Failure::from(&status);
    assert_eq!(
        (status.code(), &*failure.violations[0].field),
        (Code::InvalidArgument, "operations")
    );
    assert!(status.message().contains("1025 entries: the limit is 1024"), "{status:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn half_closed_stream_receives_its_remaining_responses() {
    let server = TestServer::start().await;
    let pipeline = Pipeline::open(&server).await;
    pipeline.send((1..=10).map(create_family_operation).collect()).await;

    let mut remaining_responses = pipeline.finish();
    let mut count = 0;
    while let Some(message) = timeout(TEST_TIMEOUT, remaining_responses.message())
        .await
        .expect("in time")
        .expect("no failure")
    {
        count += message.results.len();
    }
    assert_eq!(count, 10);
    server.stop().await;
}
