//! Connections whose callers never authenticate time out, and are evicted in favour of
//! authenticated callers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use jeton_pki::{Authority, CertificatePurpose};
use jeton_server::Config;
use jeton_tls::{ClientTls, Dialer, IDENTIFY_TIMEOUT, PemFiles, TlsMode};
use jeton_wire::pb::admin_v1 as admin;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::codegen::Service as _;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::oauth::{REVOKE, WEB_AUTH, with_clients};
use crate::receivers::create_api_identity;
use crate::test_server::{TENANT, TEST_TIMEOUT, TestServer, config};
use crate::web::{get, request};

const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
const LIVEZ_REQUEST: &[u8] = b"GET /livez HTTP/1.1\r\nHost: n\r\n\r\n";
/// The preface of HTTP/2, with empty settings.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The first bytes of a `GOAWAY` frame.
const GOAWAY: &[u8] = b"\0\0\x08\x07";
/// Incomplete requests in each protocol.
const INCOMPLETE_REQUESTS: [&[u8]; 7] = [
    b"",
    b"*",
    b"*2\r\n$3\r\nGET\r\n$9\r\na",
    b"PROXY TCP4 ",
    b"GET /livez HT",
    b"POST /oauth2/revoke HTTP/1.1\r\nHost: n\r\nContent-Length: 9\r\n\
      Content-Type: application/x-www-form-urlencoded\r\n\r\na",
    HTTP2_PREFACE,
];

/// Starts a node with access control, and returns it with an authorization server's API key.
async fn start_with_access_control(adjust: impl FnOnce(&mut Config)) -> (TestServer, String) {
    let server = TestServer::start().await;
    let grant = admin::Grant { role: admin::Role::AuthServer.into(), tenant: TENANT.to_owned() };
    let key = create_api_identity(&server, "web", 1, vec![grant]).await;
    let dir = server.stop().await;
    let mut config = with_clients(config(dir.path()));
    config.access_control = true;
    config.trusted_proxies = vec!["127.0.0.1".to_owned()];
    adjust(&mut config);
    (TestServer::start_as(dir, config, Some(key.clone())).await, key.reveal().to_string())
}

/// Opens a connection, and sends `bytes` on it.
async fn connect_and_send(addr: SocketAddr, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(addr).await.expect("a connection");
    // Ignore write errors, because the node may close the connection at once.
    let _ = stream.write_all(bytes).await;
    stream
}

/// Reads until `expected` has arrived, and returns everything read as text.
async fn read_until(stream: &mut (impl AsyncRead + Unpin), expected: &[u8]) -> String {
    let mut received_bytes = Vec::new();
    while !received_bytes.windows(expected.len()).any(|window| window == expected) {
        let read = timeout(TEST_TIMEOUT, stream.read_buf(&mut received_bytes)).await;
        assert!(matches!(read, Ok(Ok(1..))), "{read:?} after {}", received_bytes.escape_ascii());
    }
    String::from_utf8_lossy(&received_bytes).into_owned()
}

async fn assert_pong(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    stream.write_all(PING).await.expect("sent");
    read_until(stream, b"+PONG").await;
}

/// Waits for the node to close `stream`. Returns `false` on a timeout.
async fn is_closed(stream: &mut TcpStream) -> bool {
    timeout(TEST_TIMEOUT / 2, stream.read_to_end(&mut Vec::new())).await.is_ok()
}

fn auth_command(key: &str) -> Vec<u8> {
    format!("*2\r\n$4\r\nAUTH\r\n${}\r\n{key}\r\n", key.len()).into_bytes()
}

/// Revokes alice through the JSON API on a new connection, and returns the HTTP status.
async fn log_out(addr: SocketAddr, key: &str) -> u16 {
    let bearer = format!("Bearer {key}");
    let headers = [("Content-Type", "application/json"), ("Authorization", &*bearer)];
    let body = br#"{"tenant":"acme","subject":"alice"}"#;
    request(addr, "POST", "/v1/RevocationService/RevokeWhere", &headers, body).await.status
}

/// Advances the clock of the client port, which runs on the test's runtime.
async fn advance_time(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

#[tokio::test(flavor = "multi_thread")]
async fn authenticated_callers_evict_unauthenticated_connections_of_every_protocol() {
    let (server, key) = start_with_access_control(|config| config.connections_max = 20).await;
    let invalid_logins = auth_command("jkey_wrong").repeat(30);
    for prefix in INCOMPLETE_REQUESTS.into_iter().chain([PING, LIVEZ_REQUEST, &invalid_logins]) {
        let mut unauthenticated_connections = Vec::new();
        // Open more connections than the node allows.
        for _ in 0..160 {
            unauthenticated_connections.push(connect_and_send(server.addr, prefix).await);
        }

        // Callers with credentials are still served by the JSON, OAuth and Redis protocols.
        let label = prefix.escape_ascii();
        assert_eq!(log_out(server.addr, &key).await, 200, "{label}");
        let form =
            [("Content-Type", "application/x-www-form-urlencoded"), ("Authorization", WEB_AUTH)];
        assert_eq!(request(server.addr, "POST", REVOKE, &form, b"token=a").await.status, 200);
        read_until(&mut connect_and_send(server.addr, &auth_command(&key)).await, b"+OK").await;
        assert_eq!(get(server.addr, "/openapi.json").await.status, 200, "public paths are served");

        // The node has closed the oldest unauthenticated connection to make space for newer
        // connections.
        assert!(is_closed(&mut unauthenticated_connections[0]).await, "{label}");
    }
    server.stop().await;
}

#[tokio::test]
async fn authenticated_caller_is_served_during_a_connection_flood() {
    let (server, key) = start_with_access_control(|config| config.connections_max = 4).await;
    let addr = server.addr;
    let mut flood = JoinSet::new();
    let mut pooled_connection = connect_and_send(addr, &auth_command(&key)).await;
    read_until(&mut pooled_connection, b"+OK").await;

    // Each flooding task reconnects as soon as the node has closed its connection.
    for prefix in INCOMPLETE_REQUESTS.into_iter().cycle().take(200) {
        flood.spawn(async move {
            loop {
                is_closed(&mut connect_and_send(addr, prefix).await).await;
            }
        });
    }

    // New and existing authenticated connections both work.
    for _ in 0..5 {
        assert_eq!(log_out(addr, &key).await, 200);
    }
    assert_pong(&mut pooled_connection).await;
    flood.shutdown().await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn authenticated_connections_cannot_exceed_the_connection_limit() {
    let (server, key) = start_with_access_control(|config| config.connections_max = 2).await;

    // The node allows two connections, and the test's own gRPC channel is already one of them.
    let mut anonymous_connection = connect_and_send(server.addr, b"").await;
    let mut authenticated_connection = connect_and_send(server.addr, b"").await;
    assert_pong(&mut anonymous_connection).await;
    authenticated_connection.write_all(&auth_command(&key)).await.expect("sent");
    read_until(&mut authenticated_connection, b"+OK").await;
    assert!(is_closed(&mut anonymous_connection).await, "the anonymous connection is evicted");

    // Authenticated callers now hold both allowed connections, so further callers are refused.
    read_until(
        &mut connect_and_send(server.addr, &auth_command(&key)).await,
        b"-ERR max number of clients",
    )
    .await;
    assert_eq!(log_out(server.addr, &key).await, 429);
    server.stop().await;
}

#[tokio::test]
async fn authentication_timeout_closes_only_unauthenticated_connections() {
    const DAY: Duration = Duration::from_secs(86_400);

    // Start a node that accepts both TLS and plaintext.
    let tls_dir = tempfile::tempdir().expect("a directory");
    let (authority, _) = Authority::new("acme", DAY).expect("an authority");
    let save = |name: &str, text: &str| {
        let path = tls_dir.path().join(name);
        jeton_pki::write(&path, text, true, "").expect("written");
        path
    };
    let authorities = save("ca.pem", authority.certificate());
    let issue = |purpose, name: &str| {
        let issued = authority.issue(purpose, &[name.to_owned()], DAY).expect("a certificate");
        let certificate = &issued.certificate;
        let key = save(&format!("{name}.key"), &issued.key);
        PemFiles { certificate: save(name, certificate), key, authorities: authorities.clone() }
    };
    let (server, key) = start_with_access_control(|config| {
        let node = issue(CertificatePurpose::Node, "127.0.0.1");
        (config.client_tls, config.client_tls_authorities) = (TlsMode::Prefer, node.authorities);
        (config.client_tls_certificate, config.client_tls_key) = (node.certificate, node.key);
        config.access_operators = vec!["ops.example".to_owned()];
    })
    .await;

    // This connection is authenticated by its client certificate.
    let tls =
        Arc::new(ClientTls::new(issue(CertificatePurpose::Client, "ops.example"), None).http1());
    let uri = format!("https://{}/", server.addr).parse().expect("a URL");
    let mut mtls_connection =
        Dialer::servers(tls).call(uri).await.expect("a connection").into_inner();

    // These connections never authenticate.
    let mut health = HealthClient::new(server.connect().await);
    let mut watch =
        health.watch(HealthCheckRequest::default()).await.expect("a stream").into_inner();
    let mut unauthenticated_connections = Vec::new();
    let partial_tls_handshake: &[u8] = b"\x16\x03";
    for prefix in INCOMPLETE_REQUESTS.into_iter().chain([
        partial_tls_handshake,
        PING,
        &auth_command("jkey_wrong"),
    ]) {
        unauthenticated_connections.push(connect_and_send(server.addr, prefix).await);
    }

    // Open more unauthenticated connections, which the test checks individually below.
    let mut pooled_connection = connect_and_send(server.addr, b"").await;
    let mut http2 = connect_and_send(server.addr, HTTP2_PREFACE).await;
    let mut reset_connection = connect_and_send(server.addr, PING).await;
    let mut health_checker = connect_and_send(server.addr, LIVEZ_REQUEST).await;
    assert!(!read_until(&mut health_checker, b"ok\n").await.contains("connection: close"));
    let mut late_health_checker = connect_and_send(server.addr, b"").await;

    // This reply proves that the node has accepted all earlier connections.
    assert_pong(&mut connect_and_send(server.addr, b"").await).await;

    // Before the deadline for authentication:
    // - `pooled` authenticates.
    // - Another connection sends `RESET`, which must not extend its deadline.
    // - A health check on a 30 s old connection succeeds, but gets `Connection: close`.
    let first_step = Duration::from_secs(30);
    advance_time(first_step).await;
    pooled_connection.write_all(&auth_command(&key)).await.expect("sent");
    read_until(&mut pooled_connection, b"+OK").await;
    reset_connection.write_all(b"*1\r\n$5\r\nRESET\r\n").await.expect("sent");
    read_until(&mut reset_connection, b"+RESET").await;
    late_health_checker.write_all(LIVEZ_REQUEST).await.expect("sent");
    assert!(read_until(&mut late_health_checker, b"ok\n").await.contains("connection: close"));

    // At the deadline for authentication, the HTTP/2 connection gets a `GOAWAY`. The node closes
    // all unauthenticated connections soon after.
    advance_time(IDENTIFY_TIMEOUT - first_step).await;
    read_until(&mut http2, GOAWAY).await;
    advance_time(Duration::from_secs(5)).await;
    for (index, connection) in unauthenticated_connections
        .iter_mut()
        .chain([&mut reset_connection, &mut http2])
        .enumerate()
    {
        assert!(is_closed(connection).await, "unauthenticated connection {index} is still open");
    }

    let read_to_end = async { while let Ok(Some(_)) = watch.message().await {} };
    timeout(TEST_TIMEOUT, read_to_end).await.expect("an anonymous stream ends");
    health.check(HealthCheckRequest::default()).await.expect("the channel reconnects");

    // The authenticated connections stay open.
    assert_pong(&mut pooled_connection).await;
    assert_pong(&mut mtls_connection).await;
    server.stop().await;
}

#[tokio::test]
async fn without_access_control_only_connections_with_incomplete_requests_time_out() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    config.connections_max = 3;
    let server = TestServer::start_with(dir, config).await;
    server.create_tenant().await;

    let mut pooled_connection = connect_and_send(server.addr, b"").await;
    assert_pong(&mut pooled_connection).await;

    let mut unauthenticated_connections = Vec::new();
    for prefix in INCOMPLETE_REQUESTS
        .into_iter()
        .filter(|bytes| !bytes.is_empty() && !bytes.starts_with(b"PROXY"))
    {
        unauthenticated_connections.push(connect_and_send(server.addr, prefix).await);
    }
    let mut unused_connection = connect_and_send(server.addr, b"").await;
    assert_eq!(log_out(server.addr, "any").await, 200);

    advance_time(IDENTIFY_TIMEOUT).await;
    assert_pong(&mut pooled_connection).await;
    advance_time(Duration::from_secs(5)).await;
    for (index, connection) in unauthenticated_connections.iter_mut().enumerate() {
        assert!(is_closed(connection).await, "unauthenticated connection {index} is still open");
    }

    // A connection that has completed a request stays open, and so does one that has sent nothing.
    assert_pong(&mut pooled_connection).await;
    drop(pooled_connection);
    assert_pong(&mut unused_connection).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn buffer_limit_applies_only_before_authentication() {
    let (server, key) = start_with_access_control(|_| {}).await;
    let mut ping_connection = connect_and_send(server.addr, PING).await;

    // These incomplete requests add up to 40 MB, more than unauthenticated callers may buffer.
    let value = "v".repeat(200_000);
    let incomplete_command = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$200000\r\n{value}");
    let mut unauthenticated_connections = Vec::new();
    for _ in 0..200 {
        unauthenticated_connections
            .push(connect_and_send(server.addr, incomplete_command.as_bytes()).await);
    }
    assert!(
        is_closed(&mut unauthenticated_connections[0]).await,
        "the oldest large request is evicted"
    );

    // The same large request succeeds after `AUTH`. The unauthenticated connection that has sent
    // little data was not evicted.
    let pipelined_commands = [&auth_command(&key), incomplete_command.as_bytes(), b"\r\n"].concat();
    read_until(&mut connect_and_send(server.addr, &pipelined_commands).await, b"+OK\r\n+OK").await;
    assert_pong(&mut ping_connection).await;
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_port_limits_unauthenticated_connections() {
    let server = TestServer::start().await;
    let addr = server.status().await.members[0].peer_address.parse().expect("an address");
    let mut unauthenticated_connections = Vec::new();
    for prefix in [&b""[..], b"P"].into_iter().cycle().take(100) {
        unauthenticated_connections.push(connect_and_send(addr, prefix).await);
    }

    // The node has evicted the oldest connections.
    for connection in &mut unauthenticated_connections[..60] {
        assert!(is_closed(connection).await);
    }
    server.stop().await;
}
