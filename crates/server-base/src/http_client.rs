//! Sends messages to receivers of events and to the collector of traces.
//!
//! Receivers choose their own addresses. So only hosts that this node's settings allow are called,
//! and redirects are never followed. [`Transport`] carries these calls and those of backups.

mod connector;
mod proxies;
mod secrets;
mod transport;

use std::io;
use std::num::IntErrorKind;
use std::path::Path;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, DATE, HeaderValue, RETRY_AFTER};
use axum::http::{HeaderMap, Request, StatusCode, Uri};
use chrono::DateTime;
use jeton_core::issuer::Hidden;
use jeton_raft::{Clock as _, SystemClock};
use tokio::time::timeout;

pub use secrets::{origin, secrets_of, without_secrets, without_tokens};
pub use transport::{Transport, read_excerpt};

/// Timeout for a receiver's response.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);
/// Timeout for reading a body that is only discarded, so that its connection can be reused.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);

/// Sends requests to allowed hosts.
pub struct HttpClient {
    hosts: Vec<AllowedHost>,
    transport: Transport,
}

/// A host that may be called.
struct AllowedHost {
    /// A host name. A leading `*` matches all subdomains.
    host: String,
    ports: Ports,
}

/// The allowed ports.
#[derive(Clone, Copy)]
enum Ports {
    /// The default of the scheme: 443 or 80.
    Usual,
    One(u16),
    All,
}

impl AllowedHost {
    /// Parses `rp.example`, `*.inside.example`, `rp.example:8443` or `[::1]:*`.
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase();
        // Colons within brackets belong to the address.
        let place = text.rfind(':').filter(|at| !text[*at..].contains(']'));
        let (host, ports) = match place.map(|at| (&text[..at], &text[at + 1..])) {
            None => (&*text, Ports::Usual),
            Some((host, "*")) => (host, Ports::All),
            Some((host, port)) => (host, Ports::One(port.parse().ok()?)),
        };
        let name = host.strip_prefix("*.").unwrap_or(host);
        let uri: Uri = format!("https://{name}").parse().ok()?;
        let is_host = uri.host() == Some(name) && !name.contains('*');
        is_host.then(|| Self { host: host.to_owned(), ports })
    }

    fn allows(&self, uri: &Uri, host: &str) -> bool {
        let usual = if uri.scheme_str() == Some("http") { 80 } else { 443 };
        let port = uri.port_u16().unwrap_or(usual);
        let is_port = match self.ports {
            Ports::Usual => port == usual,
            Ports::One(one) => port == one,
            Ports::All => true,
        };
        is_port
            && match self.host.strip_prefix('*') {
                Some(below) => host.len() > below.len() && host.ends_with(below),
                None => self.host == host,
            }
    }
}

/// Returns an error message if an entry of `receiver_hosts` is invalid.
pub fn problem(text: &str) -> Option<String> {
    AllowedHost::parse(text).is_none().then(|| {
        format!(
            "names \"{text}\", which is not a host: write rp.example, *.inside.example, or \
             rp.example:8443 for a port other than 443 and 80"
        )
    })
}

/// A receiver's response.
pub struct HttpResponse {
    pub status: StatusCode,
    /// The beginning of an error response, as text on one line.
    pub why: String,
    /// `Retry-After` of an error response.
    pub after: Option<Duration>,
}

impl HttpResponse {
    /// Sends a request, and reads an excerpt of the body if the status is an error or
    /// `reads_success_body` is set. Errors name the origin, and contain no secrets.
    pub(crate) async fn fetch(
        transport: &Transport,
        request: Request<Body>,
        within: Duration,
        reads_success: bool,
    ) -> Result<Self, String> {
        let action = format!("{} to {}", request.method(), origin(request.uri()));
        let secrets = secrets_of(&request);
        let answered = timeout(within, async {
            let (head, body) = transport.send(request).await?.into_parts();
            let is_read = reads_success || !head.status.is_success();
            let text = if is_read {
                read_excerpt(body).await
            } else {
                drop(timeout(DRAIN_TIMEOUT, read_excerpt(body)).await);
                String::new()
            };
            let why = without_tokens(&text, &secrets);
            let after = retry_after(&head.headers);
            io::Result::Ok(Self { status: head.status, why, after })
        });
        let late = |_| format!("{action} got no answer within {} s", within.as_secs_f32());
        answered.await.map_err(late)?.map_err(|error| format!("{action} failed: {error}"))
    }
}

/// Reads `Retry-After`, which has seconds or a date (RFC 9110 §10.2.3).
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name| headers.get(name)?.to_str().ok();
    match text(RETRY_AFTER)?.parse::<u64>() {
        Ok(seconds) => return Some(Duration::from_secs(seconds)),
        Err(error) if *error.kind() == IntErrorKind::PosOverflow => {
            return Some(Duration::from_secs(u64::MAX));
        }
        Err(_) => {}
    }
    let unix_ms = |name| {
        let date = DateTime::parse_from_rfc2822(text(name)?).ok()?;
        u64::try_from(date.timestamp_millis()).ok()
    };
    let now_ms = unix_ms(DATE).unwrap_or_else(|| SystemClock.wall().0);
    Some(Duration::from_millis(unix_ms(RETRY_AFTER)?.saturating_sub(now_ms)))
}

/// The message for a receiver.
pub struct Message {
    pub kind: &'static str,
    pub body: String,
    pub authorization: Option<Hidden>,
}

impl HttpClient {
    /// Creates a client that may call `hosts`. It trusts the CAs in the file `authorities`, or the
    /// system's CAs if the path is empty.
    pub fn new(hosts: &[String], authorities: &Path) -> Self {
        let hosts = hosts.iter().filter_map(|host| AllowedHost::parse(host)).collect();
        Self { hosts, transport: Transport::new(authorities) }
    }

    /// Returns why a URL may not be called, or `None` if it is allowed.
    pub fn refuses(&self, url: &str) -> Option<String> {
        let uri: Option<Uri> = url.parse().ok();
        let uri = uri.filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
        let Some((uri, host)) = uri.as_ref().and_then(|uri| Some((uri, uri.host()?))) else {
            return Some("is not the address of a host: write https://…".to_owned());
        };
        let named = host.to_ascii_lowercase();
        (!self.hosts.iter().any(|allowed| allowed.allows(uri, &named))).then(|| {
            let port = uri.port_u16().map_or_else(String::new, |port| format!(":{port}"));
            format!(
                "{host}{port} is not in receiver_hosts, so this node doesn't call it: an operator \
                 can add it"
            )
        })
    }

    /// Posts a message, and returns the response.
    pub async fn post(&self, url: &str, message: &Message) -> Result<HttpResponse, String> {
        if let Some(why) = self.refuses(url) {
            return Err(why);
        }
        let mut request = Request::post(url)
            .header(CONTENT_TYPE, message.kind)
            .header(ACCEPT, "application/json");
        if let Some(shown) = &message.authorization {
            let mut value = HeaderValue::from_bytes(&shown.0).map_err(|error| error.to_string())?;
            value.set_sensitive(true);
            request = request.header(AUTHORIZATION, value);
        }
        let request =
            request.body(message.body.clone().into()).map_err(|error| error.to_string())?;
        HttpResponse::fetch(&self.transport, request, ANSWERED_WITHIN, false).await
    }
}

/// Whether the URL uses plain HTTP beyond loopback, which exposes secrets in transit.
pub fn is_open(url: &str) -> bool {
    url.parse()
        .is_ok_and(|uri: Uri| uri.scheme_str() == Some("http") && !proxies::is_loopback(&uri))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_receiver_that_never_finishes_its_answer_is_given_up_and_disconnected() {
        let refusal = "HTTP/1.1 500 No\r\nContent-Length: 999999\r\n\r\n";
        let endless = format!("{refusal}{}", "x".repeat(9_000));
        let late = "within 10 s";
        let answers =
            [("", late), ("HTTP/1.1 200 OK\r\nA", late), (refusal, late), (&endless, "500")];
        for (begin, outcome) in answers {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let url = format!("http://{}/", listener.local_addr().unwrap());
            let call = tokio::spawn(async move {
                let http_client = HttpClient::new(&["127.0.0.1:*".to_owned()], Path::new(""));
                let message = Message { kind: "text/plain", body: "a".into(), authorization: None };
                let answer = http_client.post(&url, &message).await;
                answer.map_or_else(|why| why, |answer| answer.status.to_string())
            });
            let (mut receiver, _) = listener.accept().await.unwrap();
            receiver.read_u8().await.unwrap();
            receiver.write_all(begin.as_bytes()).await.unwrap();
            if outcome == late {
                tokio::time::pause();
                tokio::time::advance(ANSWERED_WITHIN).await;
                tokio::time::resume();
            }
            let said = call.await.unwrap();
            assert!(said.contains(outcome), "{said}");
            let mut rest = Vec::new();
            let closed = timeout(Duration::from_secs(30), receiver.read_to_end(&mut rest)).await;
            assert!(closed.is_ok(), "the connection is closed");
        }
    }

    #[tokio::test]
    async fn thirty_messages_share_one_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut connection, _) = listener.accept().await.unwrap();
            // A second connection would be refused.
            drop(listener);
            while let Ok(byte) = connection.read_u8().await {
                if byte == b'!' {
                    let response = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
                    connection.write_all(response).await.unwrap();
                }
            }
        });
        let http_client = HttpClient::new(&["127.0.0.1:*".to_owned()], Path::new(""));
        let message = Message { kind: "text/plain", body: "!".into(), authorization: None };
        for _ in 0..30 {
            assert_eq!(http_client.post(&url, &message).await.unwrap().status, StatusCode::OK);
        }
    }

    #[test]
    fn retry_after_has_seconds_or_a_date_by_the_receivers_clock() {
        let seconds = |value| {
            let headers = [(DATE, "Sun, 06 Nov 1994 08:49:00 GMT"), (RETRY_AFTER, value)];
            let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
            retry_after(&HeaderMap::from_iter(headers)).map(|after| after.as_secs())
        };
        assert_eq!(seconds("7"), Some(7));
        assert_eq!(seconds("99999999999999999999999"), Some(u64::MAX));
        assert_eq!(seconds("Sun, 06 Nov 1994 08:49:37 GMT"), Some(37));
        assert_eq!(seconds("Sun, 06 Nov 1994 08:00:00 GMT"), Some(0));
        assert_eq!(seconds("soon"), None);
    }

    #[test]
    fn only_hosts_are_called_that_are_allowed() {
        let hosts = ["RP.example ", "*.inside.example", "x.example:8443", "127.0.0.2:*", "[::2]:*"];
        let http_client = HttpClient::new(&hosts.map(str::to_owned), Path::new(""));
        let may = |url: &str| http_client.refuses(url).is_none();
        assert!(may("https://rp.example/events?a=b") && may("https://RP.EXAMPLE:443/"));
        assert!(may("http://rp.example/") && may("https://a.b.inside.example/"));
        assert!(
            may("https://x.example:8443/") && may("http://127.0.0.2:99/") && may("http://[::2]:9")
        );
        for none in [
            "https://evil.example/",
            "https://rp.example.evil.example/",
            "https://rp.example@evil.example/",
            "https://inside.example/",
            "https://xinside.example/",
            "http://127.0.0.1/",
            "https://rp.example:8443/",
            "https://rp.example:80/",
            "https://x.example/",
            "http://[::1]:7401/",
            "rp.example",
            "",
        ] {
            assert!(!may(none), "{none}");
        }
        assert!(HttpClient::new(&[], Path::new("")).refuses("https://rp.example/").is_some());
        assert!(hosts.iter().all(|host| problem(host).is_none()));
        for none in
            ["https://rp.example", "rp.example/events", "a b", "", "*", "rp.example:x", "::1"]
        {
            assert!(problem(none).is_some_and(|why| why.contains("write rp.example")), "{none}");
        }
    }
}
