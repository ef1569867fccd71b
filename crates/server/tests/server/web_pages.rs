//! Browser requests to a node without access control.

use jeton_server::config::ConfigLayers;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::redis::Redis;
use crate::signals::start_in;
use crate::test_server::{TEST_TIMEOUT, TestServer, config};
use crate::web::{HttpResponse, send};

const WHO_AM_I: &str = "POST /admin/v1/AccessService/WhoAmI";
const CHROME_HEADERS: &str = "User-Agent: Mozilla/5.0 Chrome/140\r\nAccept-Language: en";

async fn start() -> TestServer {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    config.client_advertise = "jeton-0.example:7401".to_owned();
    config.web_origins = vec!["https://Console.example:443/".to_owned()];
    config.console = true;
    start_in(dir, config).await
}

async fn send_request(server: &TestServer, line: &str, host: &str, headers: &str) -> HttpResponse {
    let body = match line {
        WHO_AM_I => "Content-Type: application/json\r\nContent-Length: 2\r\n\r\n{}",
        _ => "Content-Length: 0\r\n\r\n",
    };
    let head = format!("{line} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n");
    send(server.addr, (head + body).as_bytes()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn cross_origin_and_dns_rebinding_requests_are_refused() {
    let server = start().await;
    let node_host = "127.0.0.1:7401";

    // In a DNS rebinding attack, the name of a foreign web page resolves to the node's address.
    let rebound_host = "pages.example:7401";
    for (line, host, headers) in [
        (WHO_AM_I, rebound_host, "Origin: http://pages.example:7401"),
        (
            WHO_AM_I,
            rebound_host,
            "Origin: http://pages.example:7401\r\nSec-Fetch-Site: same-origin",
        ),
        (WHO_AM_I, node_host, "Origin: null"),
        (WHO_AM_I, node_host, "Origin: http://203.0.113.5:7401"),
        (WHO_AM_I, node_host, "Origin: http://localhost:3000\r\nSec-Fetch-Site: same-site"),
        (WHO_AM_I, "console.example", "Origin: http://console.example"),
        ("POST /t/acme/ssf/stream", node_host, "Origin: https://pages.example"),
        ("POST /t/oauth2/ssf/stream", node_host, "Origin: https://pages.example"),
        ("GET /t/acme/ssf/stream", rebound_host, "Referer: http://pages.example:7401/"),
        ("GET /metrics", rebound_host, "Sec-Fetch-Site: same-origin"),
        ("GET /metrics", rebound_host, CHROME_HEADERS),
        ("GET /v1/WatchService/Watch?tenant=acme", rebound_host, CHROME_HEADERS),
    ] {
        let response = send_request(&server, line, host, headers).await;
        let is_refused = response.status == 403 && response.body.contains("web_origins");
        assert!(is_refused, "{line} {host} {headers}: {response:?}");
    }

    // gRPC reports the refusal as status 7, `PERMISSION_DENIED`.
    let grpc_headers = "Origin: http://pages.example:7401\r\nContent-Type: application/grpc";
    let response = send_request(
        &server,
        "POST /jeton.admin.v1.AccessService/WhoAmI",
        rebound_host,
        grpc_headers,
    )
    .await;
    assert_eq!(response.header("grpc-status"), Some("7"), "{response:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn origin_check_allows_non_browser_callers_reverse_proxies_and_the_console() {
    let server = start().await;
    for (line, host, headers) in [
        // Programs other than browsers may use any host name.
        (WHO_AM_I, "any.example", "User-Agent: curl/8"),
        (WHO_AM_I, "any.example", "Sec-Fetch-Mode: cors\r\nAccept-Language: *\r\nUser-Agent: node"),
        ("GET /metrics", "any.example", "User-Agent: Mozilla/5.0 PowerShell/7.5"),
        // Same-origin requests to localhost, an IP address or the advertised name.
        (WHO_AM_I, "localhost:8080", "Origin: http://localhost:8080"),
        (WHO_AM_I, "10.0.0.7:7401", "Origin: http://10.0.0.7:7401"),
        (WHO_AM_I, "[::1]:7401", "Origin: http://[::1]:7401"),
        (WHO_AM_I, "jeton-0.example:7401", "Origin: http://jeton-0.example:7401"),
        // A reverse proxy has rewritten the `Host` header.
        (WHO_AM_I, "upstream", "Origin: http://localhost:8080\r\nSec-Fetch-Site: same-origin"),
        (WHO_AM_I, "upstream", "Origin: https://console.example"),
        // A browser opens the console.
        ("GET /console", "console.example", CHROME_HEADERS),
        ("GET /console", "jeton-0.example:7401", CHROME_HEADERS),
        ("GET /console", "localhost:7401", "Referer: https://wiki.example/"),
        // Public endpoints accept any origin.
        ("GET /t/acme/jwks.json", "any.example", "Origin: https://pages.example"),
        ("OPTIONS /oauth2/revoke", "any.example", "Origin: https://pages.example"),
        ("OPTIONS /t/acme/oauth2/revoke", "any.example", "Origin: https://pages.example"),
    ] {
        let response = send_request(&server, line, host, headers).await;
        assert!(response.status < 300, "{line} {host} {headers}: {response:?}");
    }
    server.stop().await;
}

/// A web page can choose an HTTP method that looks like the start of a Redis command.
#[tokio::test(flavor = "multi_thread")]
async fn http_body_is_never_executed_as_redis_commands() {
    let server = start().await;

    // The body holds the Redis commands `AUTH acme x` and `SET k v`.
    let body = "*3\r\n$4\r\nAUTH\r\n$4\r\nacme\r\n$1\r\nx\r\n\
                *3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
    for method in ["POST", "*", "*0", "*-1", "*1"] {
        let length = body.len();
        let head = format!("Host: a\r\nConnection: close\r\nContent-Length: {length}");
        let mut stream = TcpStream::connect(server.addr).await.expect("a connection");
        let request = format!("{method} / HTTP/1.1\r\n{head}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.expect("sent");

        let mut response = Vec::new();
        assert!(
            timeout(TEST_TIMEOUT, stream.read_to_end(&mut response)).await.is_ok(),
            "the node closes the connection"
        );
    }

    // None of the requests has set the key.
    let mut redis = Redis::connect(&server).await;
    assert_eq!(redis.execute(&["AUTH", "acme", "x"]).await, "OK");
    assert_eq!(redis.execute(&["GET", "k"]).await, "nil");
    server.stop().await;
}

#[test]
fn web_origins_setting_rejects_values_that_are_not_valid_origins() {
    for invalid in ["*", "null", "console.example", "https://*.example", "https://a.example/path"] {
        let flags = vec![("web-origins".to_owned(), invalid.to_owned())];
        let error = ConfigLayers { flags, ..ConfigLayers::default() }.load().expect_err(invalid);
        assert!(error.to_string().contains("web_origins"), "{error}");
    }
}
