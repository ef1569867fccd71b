//! Connections whose callers never authenticate time out, and are evicted in favour of
//! authenticated callers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use jeton_pki::{Authority, Purpose};
use jeton_server::Config;
use jeton_tls::{ClientTls, Dial, Files, IDENTIFY_WITHIN, Mode};
use jeton_wire::pb::admin_v1 as admin;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::codegen::Service as _;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use crate::oauth::{REVOKE, WEB, with_clients};
use crate::receivers::known;
use crate::rig::{PATIENCE, Rig, TENANT, config};
use crate::web::{get, request};

const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";
const PROBE: &[u8] = b"GET /livez HTTP/1.1\r\nHost: n\r\n\r\n";
/// The preface of HTTP/2, with empty settings.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The first bytes of a `GOAWAY` frame.
const GOAWAY: &[u8] = b"\0\0\x08\x07";
/// Incomplete requests in each protocol.
const UNFINISHED: [&[u8]; 7] = [
    b"",
    b"*",
    b"*2\r\n$3\r\nGET\r\n$9\r\na",
    b"PROXY TCP4 ",
    b"GET /livez HT",
    b"POST /oauth2/revoke HTTP/1.1\r\nHost: n\r\nContent-Length: 9\r\n\
      Content-Type: application/x-www-form-urlencoded\r\n\r\na",
    HTTP2,
];

/// Starts a node with access control, and returns it with an authorization server's API key.
async fn guarded(adjust: impl FnOnce(&mut Config)) -> (Rig, String) {
    let rig = Rig::start().await;
    let grant = admin::Grant { role: admin::Role::AuthServer.into(), tenant: TENANT.to_owned() };
    let key = known(&rig, "web", 1, vec![grant]).await;
    let dir = rig.stop().await;
    let mut config = with_clients(config(dir.path()));
    config.access_control = true;
    config.trusted_proxies = vec!["127.0.0.1".to_owned()];
    adjust(&mut config);
    (Rig::start_as(dir, config, Some(key.clone())).await, key.reveal().to_string())
}

async fn open(addr: SocketAddr, bytes: &[u8]) -> TcpStream {
    let mut stream = TcpStream::connect(addr).await.expect("a connection");
    // The node may close it at once.
    let _ = stream.write_all(bytes).await;
    stream
}

/// Reads until `expected` has arrived, and returns everything read as text.
async fn expect(stream: &mut (impl AsyncRead + Unpin), wanted: &[u8]) -> String {
    let mut got = Vec::new();
    while !got.windows(wanted.len()).any(|it| it == wanted) {
        let read = timeout(PATIENCE, stream.read_buf(&mut got)).await;
        assert!(matches!(read, Ok(Ok(1..))), "{read:?} after {}", got.escape_ascii());
    }
    String::from_utf8_lossy(&got).into_owned()
}

async fn answers_ping(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    stream.write_all(PING).await.expect("sent");
    expect(stream, b"+PONG").await;
}

async fn is_closed(stream: &mut TcpStream) -> bool {
    timeout(PATIENCE / 2, stream.read_to_end(&mut Vec::new())).await.is_ok()
}

fn auth(key: &str) -> Vec<u8> {
    format!("*2\r\n$4\r\nAUTH\r\n${}\r\n{key}\r\n", key.len()).into_bytes()
}

async fn log_out(addr: SocketAddr, key: &str) -> u16 {
    let bearer = format!("Bearer {key}");
    let headers = [("Content-Type", "application/json"), ("Authorization", &*bearer)];
    let body = br#"{"tenant":"acme","subject":"alice"}"#;
    request(addr, "POST", "/v1/RevocationService/RevokeWhere", &headers, body).await.status
}

/// Advances the clock of the client port, which runs on the test's runtime.
async fn pass(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_with_a_key_displace_strangers_of_every_protocol() {
    let (rig, key) = guarded(|config| config.connections_max = 20).await;
    let guesses = auth("jkey_wrong").repeat(30);
    for begin in UNFINISHED.into_iter().chain([PING, PROBE, &guesses]) {
        let mut strangers = Vec::new();
        // Open more connections than the node allows.
        for _ in 0..160 {
            strangers.push(open(rig.addr, begin).await);
        }
        let shown = begin.escape_ascii();
        assert_eq!(log_out(rig.addr, &key).await, 200, "{shown}");
        let form = [("Content-Type", "application/x-www-form-urlencoded"), ("Authorization", WEB)];
        assert_eq!(request(rig.addr, "POST", REVOKE, &form, b"token=a").await.status, 200);
        expect(&mut open(rig.addr, &auth(&key)).await, b"+OK").await;
        assert_eq!(get(rig.addr, "/openapi.json").await.status, 200, "public paths are served");
        assert!(is_closed(&mut strangers[0]).await, "{shown}");
    }
    rig.stop().await;
}

#[tokio::test]
async fn a_caller_gets_in_while_strangers_reconnect_and_keeps_its_place() {
    let (rig, key) = guarded(|config| config.connections_max = 4).await;
    let addr = rig.addr;
    let mut flood = JoinSet::new();
    let mut pooled = open(addr, &auth(&key)).await;
    expect(&mut pooled, b"+OK").await;
    for begin in UNFINISHED.into_iter().cycle().take(200) {
        flood.spawn(async move {
            loop {
                is_closed(&mut open(addr, begin).await).await;
            }
        });
    }
    for _ in 0..5 {
        assert_eq!(log_out(addr, &key).await, 200);
    }
    answers_ping(&mut pooled).await;
    flood.shutdown().await;
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_more_callers_log_in_than_the_limit_allows() {
    let (rig, key) = guarded(|config| config.connections_max = 2).await;
    let mut late = open(rig.addr, b"").await;
    let mut early = open(rig.addr, b"").await;
    answers_ping(&mut late).await;
    early.write_all(&auth(&key)).await.expect("sent");
    expect(&mut early, b"+OK").await;
    assert!(is_closed(&mut late).await, "it gave way");
    expect(&mut open(rig.addr, &auth(&key)).await, b"-ERR max number of clients").await;
    assert_eq!(log_out(rig.addr, &key).await, 429);
    rig.stop().await;
}

#[tokio::test]
async fn strangers_are_closed_at_their_deadline_and_known_callers_stay() {
    const DAY: Duration = Duration::from_secs(86_400);
    let beside = tempfile::tempdir().expect("a directory");
    let (authority, _) = Authority::new("acme", DAY).expect("an authority");
    let save = |name: &str, text: &str| {
        let path = beside.path().join(name);
        jeton_pki::write(&path, text, true, "").expect("written");
        path
    };
    let authorities = save("ca.pem", authority.certificate());
    let issue = |purpose, name: &str| {
        let issued = authority.issue(purpose, &[name.to_owned()], DAY).expect("a certificate");
        let certificate = &issued.certificate;
        let key = save(&format!("{name}.key"), &issued.key);
        Files { certificate: save(name, certificate), key, authorities: authorities.clone() }
    };
    let (rig, key) = guarded(|config| {
        let node = issue(Purpose::Node, "127.0.0.1");
        (config.client_tls, config.client_tls_authorities) = (Mode::Prefer, node.authorities);
        (config.client_tls_certificate, config.client_tls_key) = (node.certificate, node.key);
        config.access_operators = vec!["ops.example".to_owned()];
    })
    .await;
    let tls = Arc::new(ClientTls::new(issue(Purpose::Client, "ops.example"), None).http1());
    let uri = format!("https://{}/", rig.addr).parse().expect("a URL");
    let mut certified = Dial::servers(tls).call(uri).await.expect("a connection").into_inner();
    let mut health = HealthClient::new(rig.connect().await);
    let mut watch =
        health.watch(HealthCheckRequest::default()).await.expect("a stream").into_inner();
    let mut strangers = Vec::new();
    let handshake: &[u8] = b"\x16\x03";
    for begin in UNFINISHED.into_iter().chain([handshake, PING, &auth("jkey_wrong")]) {
        strangers.push(open(rig.addr, begin).await);
    }
    let mut pooled = open(rig.addr, b"").await;
    let mut http2 = open(rig.addr, HTTP2).await;
    let mut resets = open(rig.addr, PING).await;
    let mut prober = open(rig.addr, PROBE).await;
    assert!(!expect(&mut prober, b"ok\n").await.contains("connection: close"));
    let mut silent_prober = open(rig.addr, b"").await;
    // This reply proves that the node has accepted all earlier connections.
    answers_ping(&mut open(rig.addr, b"").await).await;

    let early = Duration::from_secs(30);
    pass(early).await;
    pooled.write_all(&auth(&key)).await.expect("sent");
    expect(&mut pooled, b"+OK").await;
    resets.write_all(b"*1\r\n$5\r\nRESET\r\n").await.expect("sent");
    expect(&mut resets, b"+RESET").await;
    silent_prober.write_all(PROBE).await.expect("sent");
    assert!(expect(&mut silent_prober, b"ok\n").await.contains("connection: close"));

    pass(IDENTIFY_WITHIN - early).await;
    expect(&mut http2, GOAWAY).await;
    pass(Duration::from_secs(5)).await;
    for (nth, stranger) in strangers.iter_mut().chain([&mut resets, &mut http2]).enumerate() {
        assert!(is_closed(stranger).await, "stranger {nth}");
    }
    let ended = async { while let Ok(Some(_)) = watch.message().await {} };
    timeout(PATIENCE, ended).await.expect("an anonymous stream ends");
    health.check(HealthCheckRequest::default()).await.expect("its channel connects again");
    answers_ping(&mut pooled).await;
    answers_ping(&mut certified).await;
    rig.stop().await;
}

#[tokio::test]
async fn without_access_control_a_complete_request_identifies_its_caller() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    config.connections_max = 3;
    let rig = Rig::start_with(dir, config).await;
    rig.create_tenant().await;
    let mut pooled = open(rig.addr, b"").await;
    answers_ping(&mut pooled).await;
    let mut strangers = Vec::new();
    for begin in UNFINISHED.into_iter().filter(|it| !it.is_empty() && !it.starts_with(b"PROXY")) {
        strangers.push(open(rig.addr, begin).await);
    }
    let mut unused = open(rig.addr, b"").await;
    assert_eq!(log_out(rig.addr, "any").await, 200);
    pass(IDENTIFY_WITHIN).await;
    answers_ping(&mut pooled).await;
    pass(Duration::from_secs(5)).await;
    for (nth, stranger) in strangers.iter_mut().enumerate() {
        assert!(is_closed(stranger).await, "stranger {nth}");
    }
    answers_ping(&mut pooled).await;
    drop(pooled);
    answers_ping(&mut unused).await;
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn strangers_that_send_much_are_closed_and_a_large_first_request_is_not() {
    let (rig, key) = guarded(|_| {}).await;
    let mut small = open(rig.addr, PING).await;
    let value = "v".repeat(200_000);
    let unfinished = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$200000\r\n{value}");
    let mut strangers = Vec::new();
    for _ in 0..200 {
        strangers.push(open(rig.addr, unfinished.as_bytes()).await);
    }
    assert!(is_closed(&mut strangers[0]).await, "40 MB are more than strangers may hold");
    let pipelined = [&auth(&key), unfinished.as_bytes(), b"\r\n"].concat();
    expect(&mut open(rig.addr, &pipelined).await, b"+OK\r\n+OK").await;
    answers_ping(&mut small).await;
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_peer_port_keeps_few_strangers() {
    let rig = Rig::start().await;
    let addr = rig.status().await.members[0].peer_address.parse().expect("an address");
    let mut strangers = Vec::new();
    for begin in [&b""[..], b"P"].into_iter().cycle().take(100) {
        strangers.push(open(addr, begin).await);
    }
    for stranger in &mut strangers[..60] {
        assert!(is_closed(stranger).await);
    }
    rig.stop().await;
}
