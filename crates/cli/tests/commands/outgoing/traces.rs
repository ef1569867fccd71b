//! Tests the export of traces to a hosted collector through a proxy.

use jeton_harness::caller::Call;
use jeton_nodes::ports::free_address;
use jeton_tls::{CallerKind, MinTlsVersion, PemFiles, TlsMode, TlsPort};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::protections::certificates;
use super::{Node, read_log, wait_until};
use crate::{TEST_TIMEOUT, exit_code, jeton};

/// Acts as a proxy that requires a password, and accepts a tunnel to `collector`.
async fn accept_tunnel(proxy: &TcpListener, collector: &str) -> TcpStream {
    let (mut stream, _) = timeout(TEST_TIMEOUT, proxy.accept()).await.unwrap().unwrap();
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }

    assert!(head.starts_with(&format!("CONNECT {collector} ")), "{head}");
    // `YTpi` is the proxy's credentials, `a:b`, in Base64.
    assert!(head.contains("Proxy-Authorization: Basic YTpi"), "{head}");
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
    stream
}

/// Sends a request with a sampled `traceparent` header, so that the node records spans.
async fn send_traced_request(node: &Node) {
    assert_eq!(exit_code(&jeton("tenant create acme", &node.address).await), 0);

    let body = r#"{"tenant":"acme","session":"s","subject":"alice"}"#;
    let request = format!(
        "POST /v1/SessionService/CreateSession HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\
         traceparent: 00-{:032}-{:016}-01\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        7,
        9,
        body.len()
    );
    assert!(node.send(&request).await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn spans_are_exported_as_the_otel_variables_specify() {
    let dir = certificates().await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let [certificate, key, authorities] =
        ["node/cert.pem", "node/key.pem", "node/ca.pem"].map(|file| dir.path().join(file));
    let files = PemFiles { certificate, key, authorities };
    let tls =
        TlsPort::open(TlsMode::Require, MinTlsVersion::V1_2, CallerKind::Clients, files).unwrap();

    // Every secret begins with `hush`, so that the test can search the log for leaks.
    let collector = free_address().unwrap().to_string();
    let variables = format!(
        "HTTPS_PROXY=a:b@{} OTEL_EXPORTER_OTLP_ENDPOINT=https://me:hush1@{collector}/hush2 \
         OTEL_EXPORTER_OTLP_HEADERS=x-key=hush3 OTEL_EXPORTER_OTLP_CERTIFICATE=node/ca.pem \
         OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE=node/cert.pem \
         OTEL_EXPORTER_OTLP_CLIENT_KEY=node/key.pem \
         OTEL_SERVICE_NAME=logins OTEL_RESOURCE_ATTRIBUTES=stage=a%20test",
        proxy.local_addr().unwrap()
    );
    let node = Node::start(dir.path(), "", &variables).await;
    send_traced_request(&node).await;

    // The collector fails the first export with 503. It accepts the retry, but rejects two spans.
    let partial_success =
        r#"{"partialSuccess":{"rejectedSpans":"2","errorMessage":"hush1, hush3: old"}}"#;
    for (status, response) in [(503, ""), (200, partial_success)] {
        let connection = tls.accept(accept_tunnel(&proxy, &collector).await);
        let handshake = connection.handshake();
        let call = Call::receive(connection).await.unwrap().unwrap();
        assert!(handshake.certificate().is_some(), "the node presents its certificate");

        let host = format!("host: {collector}");
        // This is `me:hush1` in Base64, in lowercase like all of `call.head`.
        let basic_auth_header = "authorization: basic bwu6ahvzade=";
        for line in ["post /hush2/v1/traces ", &host, basic_auth_header, "x-key: hush3"] {
            assert!(call.head.contains(line), "{line} is not in {}", call.head);
        }
        for value in ["logins", "a test", "CreateSession"] {
            assert!(call.body.contains(&format!(r#""stringValue":"{value}""#)), "{}", call.body);
        }
        call.respond(status, response).await.unwrap();
    }

    node.wait_for_metric("jeton_trace_spans_lost_total 2").await;
    let log = read_log(dir.path());
    assert!(log.contains(&format!("https://{collector}")) && !log.contains("hush"), "{log}");
}

#[tokio::test]
async fn invalid_variables_are_logged_and_spans_are_still_exported() {
    let dir = tempfile::tempdir().unwrap();
    let collector = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let invalid_variables = "OTEL_EXPORTER_OTLP_TIMEOUT=0 OTEL_BSP_SCHEDULE_DELAY=-1 \
        OTEL_RESOURCE_ATTRIBUTES=stage OTEL_EXPORTER_OTLP_PROTOCOL=json \
        OTEL_EXPORTER_OTLP_COMPRESSION=gzip OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE=cert.pem";
    // The proxy never responds, so spans arrive only if `NO_PROXY` is understood with its port.
    let variables = format!(
        "{invalid_variables} OTEL_EXPORTER_OTLP_ENDPOINT=http://{0} NO_PROXY={0} HTTP_PROXY={1}",
        collector.local_addr().unwrap(),
        proxy.local_addr().unwrap()
    );
    let node = Node::start(dir.path(), "", &variables).await;
    send_traced_request(&node).await;

    let (stream, _) = timeout(TEST_TIMEOUT, collector.accept()).await.unwrap().unwrap();
    assert!(Call::receive(stream).await.unwrap().unwrap().body.contains("CreateSession"));
    let log = read_log(dir.path());
    for (name, _) in invalid_variables.split(' ').filter_map(|variable| variable.split_once('=')) {
        assert!(log.contains(name), "{name} is not in {log}");
    }
}

#[tokio::test]
async fn proxy_authentication_failure_is_logged() {
    let dir = tempfile::tempdir().unwrap();
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = proxy.local_addr().unwrap();
    let collector = free_address().unwrap();
    let variables = format!("HTTP_PROXY={address} OTEL_EXPORTER_OTLP_ENDPOINT=http://{collector}");
    let node = Node::start(dir.path(), "", &variables).await;
    send_traced_request(&node).await;

    // The proxy rejects every request with 407 Proxy Authentication Required.
    tokio::spawn(async move {
        while let Ok((stream, _)) = proxy.accept().await {
            Call::receive(stream).await.unwrap().unwrap().respond(407, "").await.unwrap();
        }
    });

    let expected = format!("the proxy http://{address} needs other credentials");
    wait_until("the log names the proxy", async || read_log(dir.path()).contains(&expected)).await;
}
