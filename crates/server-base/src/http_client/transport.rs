//! The one way in which a node calls other systems: one request of HTTP/1.1 on a connection of its
//! own, through the proxy of the environment. It follows no redirect, and has no time limit.

use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes};
use axum::http::header::{AUTHORIZATION, HOST, PROXY_AUTHORIZATION, USER_AGENT};
use axum::http::{HeaderValue, Request, Response, StatusCode, Uri};
use futures::StreamExt as _;
use futures::future::BoxFuture;
use http_body::Frame;
use hyper::client::conn::http1;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use jeton_core::text::error_chain;
use jeton_tls::{ClientTls, Dial, Dialed, Files, Oldest};
use tokio::task::JoinSet;
use tonic::codegen::Service as _;

use super::proxies::proxy_for;
use super::secrets::{basic_credentials, host_and_port, origin};

/// Bytes of an error response that are read.
const TEXT_BYTES_MAX: usize = 2_048;

/// Sends requests.
#[derive(Debug, Clone)]
pub struct Transport {
    tls: Arc<ClientTls>,
}

impl Transport {
    /// Trusts these `authorities`, or without any those that the system trusts.
    pub fn new(authorities: &Path) -> Self {
        let files = Files { authorities: authorities.to_owned(), ..Files::default() };
        Self { tls: Arc::new(ClientTls::new(files, None).oldest(Oldest::V1_2).http1()) }
    }

    /// Sends a request with a whole URL. A user and password in it become basic authentication,
    /// unless the request has a header `Authorization`.
    pub fn send(
        &self,
        mut request: Request<Body>,
    ) -> BoxFuture<'_, io::Result<Response<ResponseBody>>> {
        Box::pin(async move {
            let uri = request.uri().clone();
            let proxy = proxy_for(&uri, |name| std::env::var(name).ok())?;
            let forwarder = proxy.as_ref().filter(|_| !is_https(&uri));
            address(&mut request, &uri, forwarder).map_err(explained)?;
            let forwarder = forwarder.map(|proxy| origin(proxy.uri()));
            let stream = match proxy {
                None => self.dial(&uri).call(uri).await?,
                Some(proxy) => self.connect_through(&proxy, &uri).await.map_err(|error| {
                    let proxy = origin(proxy.uri());
                    io::Error::new(error.kind(), format!("{error} (through the proxy {proxy})"))
                })?,
            };
            let (mut sender, connection) = http1::handshake(stream).await.map_err(explained)?;
            let mut task = JoinSet::new();
            task.spawn(connection);
            let response = sender.send_request(request).await.map_err(explained)?;
            if let Some(proxy) = forwarder
                && response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED
            {
                let why = format!("the proxy {proxy} needs other credentials: put them in its URL");
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
            }
            Ok(response.map(|body| ResponseBody { body, _connection: task }))
        })
    }

    fn dial(&self, uri: &Uri) -> Dial {
        if is_https(uri) { Dial::servers(Arc::clone(&self.tls)) } else { Dial::plain() }
    }

    async fn connect_through(&self, proxy: &Intercept, uri: &Uri) -> io::Result<TokioIo<Dialed>> {
        let mut dial = self.dial(proxy.uri());
        if !is_https(uri) {
            return dial.call(proxy.uri().clone()).await;
        }
        let mut tunnel = Tunnel::new(proxy.uri().clone(), dial);
        if let Some(credentials) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(credentials.clone());
        }
        let tunnel = tunnel.call(uri.clone());
        let tunnel = async { tunnel.await.map(TokioIo::into_inner).map_err(explained) };
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        self.tls.secure(host, tunnel).await.map(TokioIo::new)
    }
}

/// Moves the parts of a URL into the headers. A proxy that forwards the request needs its origin.
fn address(
    request: &mut Request<Body>,
    uri: &Uri,
    forwarder: Option<&Intercept>,
) -> axum::http::Result<()> {
    let begin = forwarder.map(|_| origin(uri)).unwrap_or_default();
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    *request.uri_mut() = format!("{begin}{}{query}", uri.path()).parse()?;
    let headers = request.headers_mut();
    headers.entry(HOST).or_insert(host_and_port(uri).parse()?);
    let agent = HeaderValue::from_static(concat!("jeton/", env!("CARGO_PKG_VERSION")));
    headers.entry(USER_AGENT).or_insert(agent);
    if let Some(credentials) = basic_credentials(uri) {
        headers.entry(AUTHORIZATION).or_insert(format!("Basic {credentials}").parse()?);
    }
    if let Some(credentials) = forwarder.and_then(Intercept::basic_auth) {
        headers.insert(PROXY_AUTHORIZATION, credentials.clone());
    }
    Ok(())
}

fn is_https(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

fn explained(error: impl std::error::Error) -> io::Error {
    io::Error::other(error_chain(&error))
}

/// The body of a response.
pub struct ResponseBody {
    body: hyper::body::Incoming,
    /// Closed when dropped. By itself it would keep writing to a server that reads nothing.
    _connection: JoinSet<hyper::Result<()>>,
}

impl ResponseBody {
    /// The beginning, as text on one line.
    pub async fn beginning(self) -> String {
        let (mut parts, mut text) = (Body::new(self).into_data_stream(), Vec::new());
        while text.len() < TEXT_BYTES_MAX
            && let Some(Ok(part)) = parts.next().await
        {
            text.extend_from_slice(&part[..part.len().min(TEXT_BYTES_MAX - text.len())]);
        }
        String::from_utf8_lossy(&text).replace(char::is_control, " ")
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }
}
