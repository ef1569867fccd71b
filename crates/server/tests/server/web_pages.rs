//! Browser requests to a node without access control.

use jeton_server::config::Layers;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::redis::Redis;
use crate::rig::{PATIENCE, Rig, config};
use crate::signals::start_in;
use crate::web::{Answer, send};

const WHO: &str = "POST /admin/v1/AccessService/WhoAmI";
const CHROME: &str = "User-Agent: Mozilla/5.0 Chrome/140\r\nAccept-Language: en";

async fn start() -> Rig {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    config.client_advertise = "jeton-0.example:7401".to_owned();
    config.web_origins = vec!["https://Console.example:443/".to_owned()];
    config.console = true;
    start_in(dir, config).await
}

async fn ask(rig: &Rig, line: &str, host: &str, headers: &str) -> Answer {
    let body = match line {
        WHO => "Content-Type: application/json\r\nContent-Length: 2\r\n\r\n{}",
        _ => "Content-Length: 0\r\n\r\n",
    };
    let head = format!("{line} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n{headers}\r\n");
    send(rig.addr, (head + body).as_bytes()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn foreign_pages_are_refused() {
    let rig = start().await;
    let own = "127.0.0.1:7401";
    let rebound = "pages.example:7401";
    for (line, host, headers) in [
        (WHO, rebound, "Origin: http://pages.example:7401"),
        (WHO, rebound, "Origin: http://pages.example:7401\r\nSec-Fetch-Site: same-origin"),
        (WHO, own, "Origin: null"),
        (WHO, own, "Origin: http://203.0.113.5:7401"),
        (WHO, own, "Origin: http://localhost:3000\r\nSec-Fetch-Site: same-site"),
        (WHO, "console.example", "Origin: http://console.example"),
        ("POST /t/acme/ssf/stream", own, "Origin: https://pages.example"),
        ("POST /t/oauth2/ssf/stream", own, "Origin: https://pages.example"),
        ("GET /t/acme/ssf/stream", rebound, "Referer: http://pages.example:7401/"),
        ("GET /metrics", rebound, "Sec-Fetch-Site: same-origin"),
        ("GET /metrics", rebound, CHROME),
        ("GET /v1/WatchService/Watch?tenant=acme", rebound, CHROME),
    ] {
        let answer = ask(&rig, line, host, headers).await;
        let is_refused = answer.status == 403 && answer.body.contains("web_origins");
        assert!(is_refused, "{line} {host} {headers}: {answer:?}");
    }
    let grpc = "Origin: http://pages.example:7401\r\nContent-Type: application/grpc";
    let answer = ask(&rig, "POST /jeton.admin.v1.AccessService/WhoAmI", rebound, grpc).await;
    assert_eq!(answer.header("grpc-status"), Some("7"), "{answer:?}");
    rig.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn programs_proxies_and_the_console_are_served() {
    let rig = start().await;
    for (line, host, headers) in [
        (WHO, "any.example", "User-Agent: curl/8"),
        (WHO, "any.example", "Sec-Fetch-Mode: cors\r\nAccept-Language: *\r\nUser-Agent: node"),
        ("GET /metrics", "any.example", "User-Agent: Mozilla/5.0 PowerShell/7.5"),
        (WHO, "localhost:8080", "Origin: http://localhost:8080"),
        (WHO, "10.0.0.7:7401", "Origin: http://10.0.0.7:7401"),
        (WHO, "[::1]:7401", "Origin: http://[::1]:7401"),
        (WHO, "jeton-0.example:7401", "Origin: http://jeton-0.example:7401"),
        (WHO, "upstream", "Origin: http://localhost:8080\r\nSec-Fetch-Site: same-origin"),
        (WHO, "upstream", "Origin: https://console.example"),
        ("GET /console", "console.example", CHROME),
        ("GET /console", "jeton-0.example:7401", CHROME),
        ("GET /console", "localhost:7401", "Referer: https://wiki.example/"),
        ("GET /t/acme/jwks.json", "any.example", "Origin: https://pages.example"),
        ("OPTIONS /oauth2/revoke", "any.example", "Origin: https://pages.example"),
        ("OPTIONS /t/acme/oauth2/revoke", "any.example", "Origin: https://pages.example"),
    ] {
        let answer = ask(&rig, line, host, headers).await;
        assert!(answer.status < 300, "{line} {host} {headers}: {answer:?}");
    }
    rig.stop().await;
}

/// A web page can choose an HTTP method that looks like the start of a Redis command.
#[tokio::test(flavor = "multi_thread")]
async fn the_body_of_a_page_never_runs_as_commands_of_redis() {
    let rig = start().await;
    let body = "*3\r\n$4\r\nAUTH\r\n$4\r\nacme\r\n$1\r\nx\r\n\
                *3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n";
    for method in ["POST", "*", "*0", "*-1", "*1"] {
        let length = body.len();
        let head = format!("Host: a\r\nConnection: close\r\nContent-Length: {length}");
        let mut stream = TcpStream::connect(rig.addr).await.expect("a connection");
        let request = format!("{method} / HTTP/1.1\r\n{head}\r\n\r\n{body}");
        stream.write_all(request.as_bytes()).await.expect("sent");
        let mut answer = Vec::new();
        assert!(timeout(PATIENCE, stream.read_to_end(&mut answer)).await.is_ok(), "it is closed");
    }
    let mut redis = Redis::connect(&rig).await;
    assert_eq!(redis.ask(&["AUTH", "acme", "x"]).await, "OK");
    assert_eq!(redis.ask(&["GET", "k"]).await, "nil");
    rig.stop().await;
}

#[test]
fn the_setting_takes_only_origins() {
    for wrong in ["*", "null", "console.example", "https://*.example", "https://a.example/path"] {
        let flags = vec![("web-origins".to_owned(), wrong.to_owned())];
        let error = Layers { flags, ..Layers::default() }.load().expect_err(wrong);
        assert!(error.to_string().contains("web_origins"), "{error}");
    }
}
