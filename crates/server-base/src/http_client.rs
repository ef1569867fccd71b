//! Calls receivers of events: sends one request on one connection, and returns the status.
//!
//! Receivers choose their own addresses. So only hosts that this node's settings allow are called,
//! and redirects are never followed.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, RETRY_AFTER, USER_AGENT,
};
use axum::http::{Request, Response, StatusCode, Uri};
use futures::StreamExt as _;
use hyper::client::conn::http1;
use jeton_core::issuer::Hidden;
use jeton_tls::{ClientTls, Dial, Files, Oldest};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::codegen::Service as _;

/// How long a receiver may take to answer.
const ANSWERED_WITHIN: Duration = Duration::from_secs(10);
/// Bytes of an error response that are read.
const WHY_BYTES_MAX: usize = 2_048;
/// A word of this length in an error is treated as a part of a token.
const TOKEN_PART_BYTES: usize = 32;
/// A word of this length is hidden if the receiver's credential contains it.
const SECRET_PART_BYTES: usize = 6;

/// Sends requests to allowed hosts.
pub struct HttpClient {
    hosts: Vec<AllowedHost>,
    dial: Dial,
}

/// A host that may be called.
struct AllowedHost {
    /// One host, or with a leading `*` all hosts below it.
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

/// What is wrong with an entry of `receiver_hosts`.
pub fn problem(text: &str) -> Option<String> {
    AllowedHost::parse(text).is_none().then(|| {
        format!(
            "names \"{text}\", which is not a host: write rp.example, *.inside.example, or \
             rp.example:8443 for a port other than 443 and 80"
        )
    })
}

/// A receiver's answer.
pub struct HttpResponse {
    pub status: StatusCode,
    /// The beginning of an error response, as text on one line.
    pub why: String,
    /// `Retry-After` of an error response.
    pub after: Option<Duration>,
}

/// The message for a receiver.
pub struct Message {
    pub kind: &'static str,
    pub body: String,
    pub authorization: Option<Hidden>,
}

impl HttpClient {
    /// Allows calls to these `hosts`. Their certificates come from these `authorities`, or without
    /// any from those that the system trusts.
    pub fn new(hosts: &[String], authorities: &Path) -> Self {
        let files = Files { authorities: authorities.to_owned(), ..Files::default() };
        let tls = ClientTls::new(files, None).oldest(Oldest::V1_2).http1();
        let hosts = hosts.iter().filter_map(|host| AllowedHost::parse(host)).collect();
        Self { hosts, dial: Dial::servers(Arc::new(tls)) }
    }

    /// Why an address may not be called; `None` if it may.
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

    /// Sends a message, and returns the answer.
    pub async fn post(&self, url: &str, message: &Message) -> Result<HttpResponse, String> {
        if let Some(why) = self.refuses(url) {
            return Err(why);
        }
        let answered = timeout(ANSWERED_WITHIN, self.send(url, message)).await;
        answered.map_err(|_| "it did not answer within 10 s")?.map_err(|error| error.to_string())
    }

    async fn send(&self, url: &str, message: &Message) -> io::Result<HttpResponse> {
        let uri: Uri = url.parse().map_err(io::Error::other)?;
        let host = uri.authority().map(|it| it.as_str().to_owned()).unwrap_or_default();
        let path = uri.path_and_query().map_or("/", |it| it.as_str()).to_owned();
        let mut request = Request::post(path)
            .header(HOST, host)
            .header(CONTENT_TYPE, message.kind)
            .header(USER_AGENT, concat!("jeton/", env!("CARGO_PKG_VERSION")))
            .header(ACCEPT, "application/json");
        if let Some(shown) = &message.authorization {
            let mut value = HeaderValue::from_bytes(&shown.0).map_err(io::Error::other)?;
            value.set_sensitive(true);
            request = request.header(AUTHORIZATION, value);
        }
        let request = request.body(Body::from(message.body.clone())).map_err(io::Error::other)?;
        let response = send(&self.dial, uri, request).await?;
        let status = response.status();
        // Dates are not read: few servers send them here.
        let after = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
        let after = after.and_then(|text| text.parse().ok()).map(Duration::from_secs);
        let why = if status.is_success() { String::new() } else { why(response).await };
        let shown = message.authorization.as_ref().map(|it| String::from_utf8_lossy(&it.0));
        let secret = shown.as_deref().and_then(|shown| shown.rsplit(' ').next());
        Ok(HttpResponse { status, why: without_tokens(&why, secret), after })
    }
}

/// Sends a request on a connection of its own.
pub async fn send(dial: &Dial, uri: Uri, request: Request<Body>) -> io::Result<Response<Body>> {
    let is_https = uri.scheme_str() == Some("https");
    let mut dial = if is_https { dial.clone() } else { Dial::plain() };
    let stream = dial.call(uri).await?;
    let (mut sender, connection) = http1::handshake(stream).await.map_err(io::Error::other)?;
    // The connection is closed when this future or the response is dropped. By itself it would
    // keep writing to a server that reads nothing.
    let mut task = JoinSet::new();
    task.spawn(connection);
    let response = sender.send_request(request).await.map_err(io::Error::other)?;
    Ok(response.map(|body| {
        Body::from_stream(Body::new(body).into_data_stream().inspect(move |_| {
            let _kept = &task;
        }))
    }))
}

/// The beginning of an error response, as text on one line.
pub async fn why(response: Response<Body>) -> String {
    let mut parts = response.into_body().into_data_stream();
    let mut said = Vec::new();
    while said.len() < WHY_BYTES_MAX
        && let Some(Ok(part)) = parts.next().await
    {
        said.extend_from_slice(&part[..part.len().min(WHY_BYTES_MAX - said.len())]);
    }
    String::from_utf8_lossy(&said).replace(char::is_control, " ")
}

/// A receiver's error without the tokens that it echoes, since errors are logged. `secret` is the
/// credential that the receiver was sent. Parts are hidden, too: an error may be cut off anywhere.
pub fn without_tokens(text: &str, secret: Option<&str>) -> String {
    let secret = secret.filter(|secret| !secret.is_empty());
    let text = secret.map_or_else(|| text.to_owned(), |secret| text.replace(secret, "…"));
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_');
    let mut shown = String::new();
    for part in text.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        // A JSON object in base64 begins with `eyJ`.
        let is_hidden = word.len() >= TOKEN_PART_BYTES
            || word.contains("eyJ")
            || (word.len() >= SECRET_PART_BYTES && secret.is_some_and(|it| it.contains(word)));
        shown.push_str(if is_hidden { "…" } else { word });
        shown.push_str(&part[word.len()..]);
    }
    shown
}

/// Whether a secret that is sent to this URL could be read on the way.
pub fn is_open(url: &str) -> bool {
    let uri: Option<Uri> = url.parse().ok();
    let host = uri.as_ref().and_then(Uri::host).unwrap_or_default().trim_matches(['[', ']']);
    let is_near = host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
    uri.as_ref().and_then(Uri::scheme_str) == Some("http") && !is_near
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_receiver_that_never_finishes_its_answer_is_given_up_and_disconnected() {
        let refusal = "HTTP/1.1 500 No\r\nContent-Length: 999999\r\n\r\n";
        let (endless, late) = (format!("{refusal}{}", "x".repeat(9_000)), "within 10 s");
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
