//! Tests unary calls that arrive after their deadline. No gRPC client sends them, but an
//! intermediate queue may deliver one.

use bytes::{BufMut as _, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use jeton_wire::Failure;
use jeton_wire::pb::admin_v1 as admin;
use jeton_wire::pb::v1;
use prost::Message;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::codegen::http::{Request, Response};
use tonic::{Code, Status};

use crate::test_server::{TEST_TIMEOUT, TestServer, create_family_request, id, with_deadline};

const CREATE_FAMILY_PATH: &str = "jeton.v1.TokenService/CreateFamily";

/// Opens a raw HTTP/2 connection.
async fn connect(server: &TestServer) -> SendRequest<Bytes> {
    let tcp = TcpStream::connect(server.addr).await.expect("a connection");
    let (send, connection) = h2::client::handshake(tcp).await.expect("HTTP/2");
    tokio::spawn(async move {
        // Connection errors surface in the individual calls.
        let _ = connection.await;
    });
    send.ready().await.expect("the connection is ready")
}

/// Sends a call with this `grpc-timeout`; without a body, its stream stays open.
fn send(
    server: &TestServer,
    http2: &mut SendRequest<Bytes>,
    path: &str,
    grpc_timeout: &str,
    body: Option<&impl Message>,
) -> (ResponseFuture, h2::SendStream<Bytes>) {
    let request = Request::post(format!("http://{}/{path}", server.addr))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("grpc-timeout", grpc_timeout)
        .body(())
        .expect("a request");
    let (pending, mut stream) = http2.send_request(request, false).expect("headers sent");

    if let Some(message) = body {
        // A gRPC frame has a compression flag, a length, and the message.
        let mut frame = BytesMut::new();
        frame.put_u8(0);
        frame.put_u32(u32::try_from(message.encoded_len()).expect("a small message"));
        message.encode(&mut frame).expect("the buffer grows as needed");
        // The server may already have responded to the headers and closed the stream.
        let _ = stream.send_data(frame.freeze(), true);
    }
    (pending, stream)
}

/// Returns the failure in a trailers-only gRPC response.
async fn read_failure(pending: ResponseFuture) -> Failure {
    let result = timeout(TEST_TIMEOUT, pending).await.expect("a response in time");
    let response: Response<_> = result.expect("a response and no reset");
    let status = Status::from_header_map(response.headers()).expect("a gRPC status");
    Failure::from(&status)
}

fn assert_expired(failure: &Failure, grpc_timeout: &str) {
    assert_eq!(failure.code, Code::DeadlineExceeded, "{grpc_timeout}: {failure:?}");
    assert_eq!(failure.reason, "DEADLINE_EXCEEDED", "{grpc_timeout}");
    assert!(failure.not_executed, "{grpc_timeout}");
    assert!(failure.message.contains("had passed when the request came in"), "{failure:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn write_that_arrives_after_its_deadline_is_refused_and_changes_nothing() {
    let server = TestServer::start().await;
    let mut http2 = connect(&server).await;
    let status_before = server.status().await;

    // Each of these timeouts is below one millisecond, which counts as expired.
    for (number, grpc_timeout) in (1..).zip(["0S", "0n", "1n", "1u", "999u", "999999n"]) {
        let (pending, _stream) = send(
            &server,
            &mut http2,
            CREATE_FAMILY_PATH,
            grpc_timeout,
            Some(&create_family_request(number)),
        );
        assert_expired(&read_failure(pending).await, grpc_timeout);
    }

    let tenant = admin::CreateTenantRequest {
        tenant: "late".into(),
        request_id: id(77),
        ..admin::CreateTenantRequest::default()
    };
    let path = "jeton.admin.v1.TenantService/CreateTenant";
    let (pending, _stream) = send(&server, &mut http2, path, "1n", Some(&tenant));
    assert_expired(&read_failure(pending).await, "1n");

    let status_after = server.status().await;
    assert_eq!(status_after.commands_applied, status_before.commands_applied);
    for number in 1..=6 {
        let family_id = id(number);
        let lookup =
            v1::GetFamilyRequest { tenant: "acme".into(), family_id, ..Default::default() };
        let lookup = server
            .tokens()
            .get_family(with_deadline(lookup))
            .await
            .expect("a response")
            .into_inner();
        assert!(matches!(lookup.outcome, Some(v1::get_family_response::Outcome::Refusal(_))));
    }

    // The connection is still usable, and a refused request succeeds when it is resent in time.
    let (pending, _stream) =
        send(&server, &mut http2, CREATE_FAMILY_PATH, "30S", Some(&create_family_request(1)));
    let response = timeout(TEST_TIMEOUT, pending).await.expect("in time").expect("a response");
    assert!(Status::from_header_map(response.headers()).is_none(), "{response:?}");
    assert_eq!(server.status().await.commands_applied, status_before.commands_applied + 1);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn call_past_its_deadline_is_refused_without_waiting_for_its_body() {
    let server = TestServer::start().await;
    let mut http2 = connect(&server).await;
    let (pending, _open) =
        send(&server, &mut http2, CREATE_FAMILY_PATH, "1n", None::<&v1::CreateFamilyRequest>);
    assert_expired(&read_failure(pending).await, "1n");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn read_that_arrives_after_its_deadline_is_refused() {
    let server = TestServer::start().await;
    let mut http2 = connect(&server).await;
    let get_request =
        v1::GetFamilyRequest { tenant: "acme".into(), family_id: id(1), ..Default::default() };
    let path = "jeton.v1.TokenService/GetFamily";
    let (pending, _stream) = send(&server, &mut http2, path, "1n", Some(&get_request));
    assert_expired(&read_failure(pending).await, "1n");
    server.stop().await;
}
