//! An HTTP/1.1 client that can send anything, well-formed or not.

use std::net::SocketAddr;

use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::test_server::TEST_TIMEOUT;

/// A parsed HTTP response.
#[derive(Debug)]
pub struct HttpResponse {
    pub status: u16,
    headers: Vec<(String, String)>,
    pub body: String,
}

impl HttpResponse {
    /// Returns the value of the header with this lower-case name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_str())
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub fn parse(bytes: &[u8]) -> Self {
        let text = String::from_utf8(bytes.to_vec()).expect("the response is UTF-8");
        let (head, body) = text.split_once("\r\n\r\n").expect("a head and a body");

        let mut lines = head.lines();
        let status = lines.next().and_then(|line| line.split(' ').nth(1)).expect("a status line");
        let headers = lines
            .filter_map(|line| line.split_once(": "))
            .map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()))
            .collect();
        let status = status.parse().expect("a number");
        Self { status, headers, body: body.to_owned() }
    }
}

/// Sends raw bytes, and reads the response until the server closes the connection.
pub async fn send(addr: SocketAddr, bytes: &[u8]) -> HttpResponse {
    HttpResponse::parse(&exchange(addr, bytes).await)
}

async fn exchange(addr: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let exchange = async {
        let mut stream = TcpStream::connect(addr).await.expect("a connection");
        // The server may respond and close the connection before it has read the whole request.
        let _ = stream.write_all(bytes).await;

        let mut response = Vec::new();
        let _ = stream.read_to_end(&mut response).await;
        response
    };
    timeout(TEST_TIMEOUT, exchange).await.expect("a response in time")
}

/// Sends a request on a new connection, and returns the response.
pub async fn request(
    addr: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> HttpResponse {
    send(addr, &encode_request(method, path, headers, body)).await
}

/// Encodes an HTTP/1.1 request.
pub fn encode_request(method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Vec<u8> {
    let mut head = format!("{method} {path} HTTP/1.1\r\nHost: node\r\nConnection: close\r\n");
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    head.push_str(&format!("Content-Length: {}\r\n\r\n", body.len()));
    [head.as_bytes(), body].concat()
}

/// Sends a request, and returns the status line and headers in lower case. Ignores the body, which
/// may be binary.
pub async fn head(addr: SocketAddr, method: &str, path: &str, headers: &[(&str, &str)]) -> String {
    let response = exchange(addr, &encode_request(method, path, headers, b"")).await;
    let end =
        response.windows(4).position(|window| window == b"\r\n\r\n").expect("a head and a body");
    String::from_utf8_lossy(&response[..end]).to_ascii_lowercase()
}

pub async fn get(addr: SocketAddr, path: &str) -> HttpResponse {
    request(addr, "GET", path, &[], b"").await
}

/// Calls an API method with a JSON body.
pub async fn call(addr: SocketAddr, path: &str, body: &Value) -> HttpResponse {
    let headers = [("Content-Type", "application/json")];
    request(addr, "POST", path, &headers, body.to_string().as_bytes()).await
}
