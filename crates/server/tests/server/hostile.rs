//! Tests that a node survives hundreds of corrupted requests.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::test_server::{TEST_TIMEOUT, TestServer};
use crate::web::get;

const REQUEST_COUNT: u32 = 400;
/// How long the test waits for a response before it closes its side of the connection.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(50);

/// The valid requests that the test corrupts.
const VALID_REQUESTS: [&str; 4] = [
    "POST /oauth2/introspect HTTP/1.1\r\nHost: n\r\nConnection: close\r\nAuthorization: Basic \
     d2ViOndyb25n\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: 27\r\n\r\n\
     token=jrt_%41%42&hint=a+b+c",
    "POST /t/acme/oauth2/revoke HTTP/1.1\r\nHost: n\r\nConnection: close\r\nContent-Type: \
     application/x-www-form-urlencoded\r\nTransfer-Encoding: chunked\r\n\r\n\
     7\r\ntoken=a\r\n0\r\n\r\n",
    "POST /v1/TokenService/GetFamily HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\
     Jeton-Deadline-Ms: 500\r\nContent-Type: application/json\r\nContent-Length: 57\r\n\r\n\
     {\"tenant\":\"acme\",\"familyId\":\"AQEBAQEBAQEBAQEBAQEBAQ==\"}  ",
    "GET /metrics HTTP/1.1\r\nHost: n\r\nConnection: close\r\n\r\n",
];

/// A deterministic linear congruential generator (Knuth's MMIX).
struct SeededRandom(u64);

impl SeededRandom {
    fn next_below(&mut self, bound: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.0 >> 33).expect("31 bits") % bound
    }
}

/// Corrupts a request by changing, removing or duplicating random bytes.
fn corrupt(request: &str, rng: &mut SeededRandom) -> Vec<u8> {
    let mut bytes = request.as_bytes().to_vec();
    for _ in 0..=rng.next_below(4) {
        let offset = rng.next_below(bytes.len());
        match rng.next_below(4) {
            0 => bytes[offset] = u8::try_from(rng.next_below(256)).expect("a byte"),
            1 => bytes.truncate(offset.max(1)),
            2 => drop(bytes.remove(offset)),
            _ => {
                let end = offset + rng.next_below(bytes.len() - offset);
                let duplicate = bytes[offset..end].to_vec();
                bytes.splice(offset..offset, duplicate);
            }
        }
        if bytes.is_empty() {
            bytes.push(b'x');
        }
    }
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn node_survives_corrupted_requests() {
    let server = TestServer::start().await;
    let mut rng = SeededRandom(7);
    let mut response_count = 0;

    for number in 0..REQUEST_COUNT {
        let bytes = corrupt(VALID_REQUESTS[number as usize % VALID_REQUESTS.len()], &mut rng);
        let mut stream = TcpStream::connect(server.addr).await.expect("a connection");
        let exchange = async {
            // The node may close the connection before the whole request is written.
            let _ = stream.write_all(&bytes).await;
            let mut response = Vec::new();
            // Wait briefly for a response, because closing the connection too early may suppress
            // it. The test must then close its side, or the node would keep waiting after a request
            // that is truncated or has lost its `Connection: close` header.
            let _ = timeout(RESPONSE_TIMEOUT, stream.read_buf(&mut response)).await;
            let _ = stream.shutdown().await;
            let _ = stream.read_to_end(&mut response).await;
            response
        };

        let response = timeout(TEST_TIMEOUT, exchange).await.expect("the connection ends");
        let request_text = || String::from_utf8_lossy(&bytes).into_owned();
        if let Some(status) = response.strip_prefix(b"HTTP/1.1 ") {
            response_count += 1;
            assert!(!status.starts_with(b"500"), "{:?}", (request_text(), response));
        }
    }

    assert!(
        response_count > REQUEST_COUNT / 2,
        "only {response_count} requests got a response: the corruption is too severe"
    );

    // The node still serves valid requests.
    assert_eq!(get(server.addr, "/livez").await.status, 200);
    server.family(1).await;
    server.stop().await;
}
