//! Sends the requests of `object_store` through the node's [`Transport`]. Enforces timeouts,
//! response size limits and the use of TLS, and redacts secrets from errors.

use std::io;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Method, Response, Uri};
use http_body_util::{BodyExt as _, Limited};
use jeton_server_base::http_client::{
    Transport, collect_secrets, describe_redirect, is_insecure_url, origin, read_excerpt,
    redact_text,
};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tokio::time::timeout;

use super::{BYTES_PER_SECOND_MIN, RESPONSE_TIMEOUT};

/// The size limit for responses other than backup downloads, such as a page of a listing.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// A longer value in `x-amz-bucket-region` is not the name of a region, and is not reported.
const REGION_BYTES_MAX: usize = 30;
/// The prefix of this module's error messages.
const ERROR_PREFIX: &str = "the server at ";

/// Creates the HTTP clients through which `object_store` accesses a bucket and fetches credentials.
#[derive(Debug)]
pub(super) struct Connector {
    pub(super) transport: Transport,
    /// Whether all services may use plain HTTP, even if `object_store` forbids that.
    pub(super) allows_http: bool,
}

/// The HTTP client for one of a cloud's services.
#[derive(Debug)]
struct CloudClient {
    transport: Transport,
    /// Whether requests may leave this machine without TLS.
    allows_http: bool,
}

/// Extracts this module's message from the `object_store` error that wraps it, because the wrapping
/// text repeats the whole URL. Returns any other error unchanged.
pub(super) fn inner_message(error: &str) -> &str {
    &error[error.find(ERROR_PREFIX).unwrap_or(0)..]
}

/// Returns whether `object_store` reads an option's value as true.
pub(super) fn is_true(value: &str) -> bool {
    matches!(&*value.to_lowercase(), "true" | "1" | "on" | "yes" | "y")
}

impl CloudClient {
    fn new(connector: &Connector, options: &ClientOptions) -> Self {
        let option = options.get_config_value(&ClientConfigKey::AllowHttp).unwrap_or_default();
        let allows_http = connector.allows_http || is_true(&option);
        Self { transport: connector.transport.clone(), allows_http }
    }

    fn may_call(&self, uri: &Uri) -> bool {
        self.allows_http || !is_insecure_url(&origin(uri))
    }

    /// Sends a request. The body of an error response is replaced by a redacted summary that begins
    /// with `server`.
    async fn send(&self, request: HttpRequest, server: &str) -> io::Result<HttpResponse> {
        let path = request.uri().path().to_owned();
        let is_backup = request.method() == Method::GET && is_backup_object(request.uri());

        // An error response may quote the request's credentials, so collect them for redaction.
        let mut secrets = collect_secrets(&request);
        secrets.retain(|secret| *secret != path);
        let token = request.headers().get("x-amz-security-token");
        secrets.extend(token.and_then(|token| token.to_str().ok()).map(str::to_owned));

        let (head, body) = self.transport.send(request.map(Body::new)).await?.into_parts();
        let body = if head.status.is_success() {
            let body = Limited::new(body, if is_backup { usize::MAX } else { RESPONSE_BYTES_MAX });
            HttpResponseBody::new(body.map_err(interrupted_error))
        } else {
            let message = redact_text(&parse_error_body(&read_excerpt(body).await), &secrets);
            format!("{server} answers {}: {message}", head.status).into()
        };
        Ok(Response::from_parts(head, body))
    }
}

/// Returns whether `uri` names a backup. A listing's path may end with the bucket's name, which can
/// resemble a backup's name, but only a listing has the parameter `prefix`.
fn is_backup_object(uri: &Uri) -> bool {
    let query = uri.query().unwrap_or_default();
    let is_listing = query.split('&').any(|parameter| parameter.starts_with("prefix="));
    // Requests to Google Cloud Storage percent-encode the dot.
    !is_listing && uri.path().replace("%2E", ".").rsplit('.').next() == Some("backup")
}

fn interrupted_error(error: Box<dyn std::error::Error + Send + Sync>) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Interrupted, error)
}

/// Returns an error that `object_store` doesn't retry.
fn permanent_error(message: String) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, io::Error::other(message))
}

/// Describes where a redirect leads, with the bucket's region if S3 names it.
fn redirect_advice(headers: &HeaderMap) -> String {
    let redirect = describe_redirect(headers);
    let region = headers.get("x-amz-bucket-region").and_then(|region| region.to_str().ok());
    match region.filter(|region| region.len() <= REGION_BYTES_MAX) {
        Some(region) => format!("{redirect}. The bucket is in {region}: check backup_s3_region"),
        None => format!("{redirect}: check the storage's endpoint"),
    }
}

/// Extracts the code and message from a cloud's XML error. Returns other text unchanged.
fn parse_error_body(text: &str) -> String {
    let xml_element_text = |tag| text.split_once(tag)?.1.split('<').next();
    let error_details: Vec<_> =
        ["<Code>", "<Message>"].into_iter().filter_map(xml_element_text).collect();
    if error_details.is_empty() { text.to_owned() } else { error_details.join(": ") }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(CloudClient::new(self, options)))
    }
}

#[tonic::async_trait]
impl HttpService for CloudClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let server = format!("{ERROR_PREFIX}{}", origin(request.uri()));
        if !self.may_call(request.uri()) {
            let problem = "would get credentials in clear: write its address with https://. On a \
                           private network, you can set AWS_ALLOW_HTTP=true or \
                           AZURE_ALLOW_HTTP=true instead";
            return Err(permanent_error(format!("{server} {problem}")));
        }

        let bytes = request.body().content_length() as u64;
        let request_timeout = RESPONSE_TIMEOUT + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);

        let message = match timeout(request_timeout, self.send(request, &server)).await {
            // `object_store` would report a redirect without its target.
            Ok(Ok(response)) if response.status().is_redirection() => {
                let status = response.status();
                let advice = redirect_advice(response.headers());
                return Err(permanent_error(format!("{server} answers {status}: {advice}")));
            }
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(error)) => format!("{server} did not respond: {error}"),
            Err(_) => format!("{server} did not respond within {} s", request_timeout.as_secs()),
        };

        // `object_store` retries errors of this kind. Retrying an upload is safe, because an object
        // name always refers to the same content.
        Err(HttpError::new(HttpErrorKind::Request, io::Error::other(message)))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    /// This test sends no requests.
    #[test]
    fn plain_http_leaves_the_machine_only_if_the_options_allow_it() {
        for (allow_http, url, expected) in [
            ("false", "http://sts.example/?WebIdentityToken=a", false),
            ("false", "HTTP://sts.example", false),
            ("perhaps", "http://sts.example", false),
            ("false", "https://sts.example", true),
            ("false", "http://127.0.0.1:9000", true),
            ("True", "http://storage.example", true),
        ] {
            let options = ClientOptions::new().with_config(ClientConfigKey::AllowHttp, allow_http);
            let transport = Transport::new(Path::new(""));
            let client = CloudClient::new(&Connector { transport, allows_http: false }, &options);
            assert_eq!(client.may_call(&Uri::from_static(url)), expected, "{allow_http}, {url}");
        }
    }

    #[test]
    fn only_backup_objects_are_exempt_from_the_response_size_limit() {
        for (uri, is_backup) in [
            ("/bucket/a.backup", true),
            ("/bucket/a%2Ebackup", true),
            ("/bucket/a.backup?sv=1&sig=x", true),
            ("/jeton-backup?list-type=2&prefix=jeton-", false),
            ("/jeton.backup?list-type=2&prefix=", false),
            ("/security-credentials/jeton-backup", false),
        ] {
            assert_eq!(is_backup_object(&Uri::from_static(uri)), is_backup, "{uri}");
        }
    }
}
