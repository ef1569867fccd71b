//! Tests that invalid requests get an error with the cause and the fix, and don't affect other
//! callers.

use bytes::Bytes;
use jeton_wire::Failure;
use jeton_wire::pb::admin_v1 as admin;
use jeton_wire::pb::v1;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Code, Request, Status};

use crate::test_server::{
    TEST_TIMEOUT, TestServer, create_family_request, id, with_deadline, with_grpc_timeout,
};

fn expect_failure(status: &Status, code: Code, reason: &str, expected: &str) {
    let failure = Failure::from(status);
    assert_eq!((status.code(), &*failure.reason), (code, reason), "{status:?}");
    assert!(
        status.message().contains(expected),
        "{:?} does not contain {expected:?}",
        status.message()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn call_without_a_valid_deadline_is_refused() {
    let server = TestServer::start().await;
    let mut tokens = server.tokens();

    let missing_deadline_error = tokens
        .create_family(Request::new(create_family_request(1)))
        .await
        .expect_err("no deadline");
    expect_failure(
        &missing_deadline_error,
        Code::InvalidArgument,
        "DEADLINE_MISSING",
        "set one in your gRPC client",
    );
    assert!(Failure::from(&missing_deadline_error).not_executed);

    let malformed_deadline_error = tokens
        .create_family(with_grpc_timeout(create_family_request(1), "soon"))
        .await
        .expect_err("the timeout is malformed");
    expect_failure(
        &malformed_deadline_error,
        Code::InvalidArgument,
        "INVALID_REQUEST",
        "grpc-timeout is malformed",
    );

    let get_request = admin::GetTenantRequest { tenant: "acme".into() };
    let missing_deadline_error =
        server.tenants().get_tenant(Request::new(get_request)).await.expect_err("no deadline");
    expect_failure(&missing_deadline_error, Code::InvalidArgument, "DEADLINE_MISSING", "deadline");

    // None of the calls was executed.
    let lookup =
        v1::GetFamilyRequest { tenant: "acme".into(), family_id: id(1), ..Default::default() };
    let lookup = tokens.get_family(with_deadline(lookup)).await.expect("a response").into_inner();
    assert!(matches!(lookup.outcome, Some(v1::get_family_response::Outcome::Refusal(_))));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operation_in_a_pipeline_needs_a_deadline() {
    use tokio_stream::StreamExt as _;
    let server = TestServer::start().await;

    // This operation leaves `deadline_ms` at 0.
    let operation = v1::Operation {
        tag: 5,
        request: Some(v1::operation::Request::CreateFamily(create_family_request(1))),
        ..v1::Operation::default()
    };
    let message = v1::PipelineRequest { operations: vec![operation] };
    let stream = tokio_stream::iter([message]);
    let mut responses = server.pipelines().pipeline(stream).await.expect("a stream").into_inner();

    let response = responses.next().await.expect("a response").expect("no failure of the stream");
    let Some(v1::operation_result::Response::Failure(failure)) =
        response.results[0].response.clone()
    else {
        panic!("not failed: {response:?}")
    };
    assert_eq!((response.results[0].tag, failure.code), (5, Code::InvalidArgument as i32));
    assert_eq!(failure.violations[0].field, "deadline_ms");
    assert!(failure.not_executed);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_fields_are_named_in_the_error() {
    let server = TestServer::start().await;
    let mut tokens = server.tokens();
    type Corruption = fn(&mut v1::CreateFamilyRequest);
    let cases: [(&str, &str, Corruption); 6] = [
        ("payload", "65537 bytes: the limit is 65536", |r| r.payload = vec![0; 65_537].into()),
        ("tenant", "is empty", |r| r.tenant.clear()),
        ("subject", "is empty", |r| r.subject.clear()),
        ("family_id", "exactly 16", |r| r.family_id = Bytes::from_static(b"short")),
        ("request", "missing", |r| r.request = None),
        ("secret_digest", "exactly 16", |r| r.secret_digest = vec![0; 32].into()),
    ];

    for (field, expected, corrupt) in cases {
        let mut request = create_family_request(1);
        corrupt(&mut request);
        let status = tokens.create_family(with_deadline(request)).await.expect_err("invalid field");
        expect_failure(&status, Code::InvalidArgument, "INVALID_REQUEST", expected);
        assert_eq!(Failure::from(&status).violations[0].field, field);
    }
    server.stop().await;
}

/// A `CreateFamilyRequest` whose tenant may be invalid UTF-8.
#[derive(Clone, PartialEq, prost::Message)]
struct RawCreateFamilyRequest {
    #[prost(bytes = "vec", tag = "1")]
    tenant: Vec<u8>,
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_utf8_is_refused_as_invalid_argument() {
    let server = TestServer::start().await;
    let mut grpc = tonic::client::Grpc::new(server.channel.clone());
    grpc.ready().await.expect("a connection");
    let path = PathAndQuery::from_static("/jeton.v1.TokenService/CreateFamily");
    let codec = tonic_prost::ProstCodec::<RawCreateFamilyRequest, v1::CreateFamilyResponse>::new();
    let request = with_deadline(RawCreateFamilyRequest { tenant: vec![0xff, 0xfe] });

    let status = grpc.unary(request, path, codec).await.expect_err("not UTF-8");
    expect_failure(
        &status,
        Code::InvalidArgument,
        "UNDECODABLE_MESSAGE",
        "CreateFamilyRequest.tenant",
    );
    assert!(status.message().contains("UTF-8"), "{status:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_beyond_the_limit_is_refused_before_it_is_read() {
    let server = TestServer::start().await;
    let mut request = create_family_request(1);
    request.payload = vec![0; 5 * 1024 * 1024].into();
    let status =
        server.tokens().create_family(with_deadline(request)).await.expect_err("too large");
    assert_eq!(status.code(), Code::OutOfRange, "{status:?}");
    assert!(status.message().contains("4194304"), "{status:?}");

    // The node still serves valid requests.
    server.family(1).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_to_an_unknown_service_is_refused() {
    let server = TestServer::start().await;
    let mut grpc = tonic::client::Grpc::new(server.channel.clone());
    grpc.ready().await.expect("a connection");
    let path = PathAndQuery::from_static("/jeton.v9.Oracle/Ask");
    let codec = tonic_prost::ProstCodec::<RawCreateFamilyRequest, RawCreateFamilyRequest>::new();

    let result =
        grpc.unary(with_deadline(RawCreateFamilyRequest { tenant: Vec::new() }), path, codec).await;
    let status = result.expect_err("no such service");
    assert_eq!(status.code(), Code::Unimplemented);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_bytes_close_only_their_own_connection() {
    let server = TestServer::start().await;
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"\x00\x01\x02\x03 not a preface at all", b""] {
        let mut tcp_stream = TcpStream::connect(server.addr).await.expect("a connection");
        tcp_stream.write_all(garbage).await.expect("sent");
        tcp_stream.shutdown().await.expect("closed");
        let mut response = Vec::new();
        // Either a reset or a clean close is acceptable.
        let read_result = timeout(TEST_TIMEOUT, tcp_stream.read_to_end(&mut response)).await;
        assert!(read_result.is_ok(), "the connection was left open");
    }

    // The node still serves other connections.
    server.family(1).await;
    server.stop().await;
}
