//! Revocations by public standards: OpenID Shared Signals 1.0 (discovery, management of streams,
//! and polling, RFC 8936), the keys that sign them, and Token Status Lists.
//!
//! Keys, lists and the discovery document are public. A stream belongs to the identity that created
//! it. Using streams needs the same permission as watching revocations.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::http::header::{
    ACCEPT_ENCODING, ACCESS_CONTROL_ALLOW_ORIGIN, AUTHORIZATION, CACHE_CONTROL, CONTENT_ENCODING,
    CONTENT_TYPE, ETAG, HOST, HeaderMap, HeaderValue, IF_NONE_MATCH, ORIGIN, VARY,
};
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, MethodRouter, get, on};
use jeton_core::command::{Operation, SetStream};
use jeton_core::ids::{StreamId, TenantId, UnixMs};
use jeton_core::issuer::{self, Hidden, Issuer, escaped};
use jeton_core::limits::STREAM_ABANDONED_AFTER;
use jeton_core::stream::{self, Delivery, EventPosition, KeptStream, Status, Stream};
use jeton_core::{hex, identity};
use jeton_wire::failure::reason;
use jeton_wire::pb::admin_v1::WhoAmIRequest;
use jeton_wire::rpc::client::Asks as _;
use jeton_wire::{Failure, Violation, check};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, timeout_at};
use tonic::Code;

use super::body::{self, BodyError};
use super::json;
use super::oauth::form::Form;
use super::oauth::receivers::{self, OF_CLIENT};
use super::problem::Problem;
use super::web::Shared;
use crate::access::{self, CATCH_UP, Caller};
use crate::dispatcher::Dispatcher;
use crate::failures::unreadable;
use crate::minting::random;
use crate::service::maintain::{self, nothing};
use crate::service::signals::send;
use crate::signals::events::{self, VERIFICATION};
use crate::signals::outbox::{Item, Outbox, Reach};
use crate::signals::report::{Why, refuse};
use crate::signals::{signing, unmade};
use crate::state::{catch_up, look};

/// The line in `access/needs.rs` with the permission that receivers need.
const NEEDED: &str = "/ssf";
/// Largest body, in bytes.
const BODY_BYTES_MAX: usize = 64 * 1024;
/// Most events in the answer to one poll.
const EVENTS_MAX: usize = 100;
/// How long a poll waits for an event if its caller sends no deadline. Many proxies end a call
/// after 30 s.
const POLL_WAITS: Duration = Duration::from_secs(25);
/// How often a waiting poll checks without a notification whether its stream has changed, and
/// whether this node stops.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long clients may cache a key set, in seconds. A new key is published for longer before it
/// signs.
const KEYS_KEPT_S: u64 = 300;
const PUSH: &str = "urn:ietf:rfc:8935";
const POLL: &str = "urn:ietf:rfc:8936";
/// The same in older drafts, which Apple's receivers still name.
const OLDER_PUSH: &str = "https://schemas.openid.net/secevent/risc/delivery-method/push";
const OLDER_POLL: &str = "https://schemas.openid.net/secevent/risc/delivery-method/poll";

pub(super) fn routes() -> Router<Arc<Shared>> {
    let stream = receivers(MethodFilter::GET, read)
        .merge(receivers(MethodFilter::POST, create))
        .merge(receivers(MethodFilter::PATCH, |receiver| change(receiver, false)))
        .merge(receivers(MethodFilter::PUT, |receiver| change(receiver, true)))
        .merge(receivers(MethodFilter::DELETE, delete));
    let status = receivers(MethodFilter::GET, read_status);
    let status = status.merge(receivers(MethodFilter::POST, set_status));
    Router::new()
        .route("/.well-known/ssf-configuration", get(discover))
        .route("/.well-known/ssf-configuration/{*issuer}", get(discover))
        .route("/t/{tenant}/jwks.json", get(keys))
        .route("/t/{tenant}/status-lists/{number}", get(status_list))
        .route("/t/{tenant}/ssf/stream", stream)
        .route("/t/{tenant}/ssf/status", status)
        .route("/t/{tenant}/ssf/verify", receivers(MethodFilter::POST, verify))
        .route("/t/{tenant}/ssf/poll/{stream}", receivers(MethodFilter::POST, poll))
}

/// A route for receivers. The caller's permission is checked and its request read before `answer`
/// runs.
fn receivers<A>(method: MethodFilter, answer: fn(Receiver) -> A) -> MethodRouter<Arc<Shared>>
where
    A: Future<Output = Answer> + Send + 'static,
{
    type Named = Path<HashMap<String, String>>;
    let answer = move |State(shared), Path(path): Named, request: Request| async move {
        let has_token = request.headers().contains_key(AUTHORIZATION);
        let receiver = Receiver::ask(shared, path, request).await;
        answer(receiver.map_err(|it| if has_token { it.of_token() } else { it })?).await
    };
    on(method, answer)
}

type Answer = Result<Response, Problem>;

fn not_found(what: &str) -> Problem {
    nothing(what).into()
}

/// `GET /.well-known/ssf-configuration`, followed by the path of the issuer.
async fn discover(State(shared): State<Arc<Shared>>, request: Request) -> Answer {
    let path = request.uri().path().trim_start_matches("/.well-known/ssf-configuration");
    let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let host = host.or(request.uri().host()).unwrap_or_default();
    let mut all = look(&shared.dispatcher.node, |rows, _| issuer::all(rows))?;
    let named = |issuer: &Issuer| {
        let url = issuer.url.split_once("://").map_or(&*issuer.url, |(_, rest)| rest);
        let (host, path) = url.split_at(url.find('/').unwrap_or(url.len()));
        (host.to_owned(), path.to_owned())
    };
    let is_named =
        |issuer: &Issuer| named(issuer).1.trim_end_matches('/') == path.trim_end_matches('/');
    all.retain(|(_, kept)| is_named(&kept.issuer));
    // A proxy may have removed the host. If only one issuer has this path, it is the right one.
    if all.len() > 1 {
        all.retain(|(_, kept)| named(&kept.issuer).0.eq_ignore_ascii_case(host));
    }
    let [(tenant, kept)] = &all[..] else {
        let words = "no issuer has this address: see `jeton issuer list`. Proxies must keep the \
                     header Host, which distinguishes issuers";
        return Err(not_found(words));
    };
    let at = |path: &str| endpoint(&kept.issuer, tenant, path);
    let metadata = json!({
        "spec_version": "1_0",
        "issuer": &*kept.issuer.url,
        "jwks_uri": at("jwks.json"),
        "delivery_methods_supported": [PUSH, POLL, OLDER_PUSH, OLDER_POLL],
        "configuration_endpoint": at("ssf/stream"),
        "status_endpoint": at("ssf/status"),
        "verification_endpoint": at("ssf/verify"),
        "authorization_schemes": [{ "spec_urn": "urn:ietf:rfc:6749" }],
        "default_subjects": "ALL",
        // Otherwise a receiver that reads `user` alone would end all sessions with one.
        "critical_subject_members": ["session", "application", "device"],
    });
    Ok(public("application/json", KEYS_KEPT_S, metadata.to_string()))
}

fn endpoint(issuer: &Issuer, tenant: &TenantId, path: &str) -> String {
    format!("{}/t/{}/{path}", issuer.endpoints, escaped(tenant.as_str()))
}

fn public(kind: &'static str, keep_s: u64, body: impl Into<Body>) -> Response {
    let keep = format!("public, max-age={keep_s}");
    let headers = [
        (CONTENT_TYPE, kind.to_owned()),
        (CACHE_CONTROL, keep),
        (ACCESS_CONTROL_ALLOW_ORIGIN, "*".to_owned()),
    ];
    (headers, body.into()).into_response()
}

/// `GET /t/{tenant}/jwks.json`.
async fn keys(State(shared): State<Arc<Shared>>, Path(tenant): Path<String>) -> Answer {
    let tenant = check::tenant(&tenant).map_err(Failure::from)?;
    let (kept, now) =
        look(&shared.dispatcher.node, |rows, meta| Ok((issuer::of(rows, &tenant)?, meta.clock)))?;
    let kept = kept.ok_or_else(|| not_found("this tenant has no issuer"))?;
    let set = signing::key_set(&kept.issuer, now).map_err(|error| unmade(&error))?;
    Ok(public("application/jwk-set+json", KEYS_KEPT_S, set.to_string()))
}

/// `GET /t/{tenant}/status-lists/{number}`.
async fn status_list(
    State(shared): State<Arc<Shared>>,
    Path((tenant, number)): Path<(String, String)>,
    request: Request,
) -> Answer {
    let headers = request.headers();
    let until = Instant::now() + json::deadline(headers)?;
    if request.uri().query().is_some_and(|query| query.contains("time=")) {
        let words = "only the current list is available: leave out the time";
        return Err(Failure::new(Code::Unimplemented, reason::INVALID_REQUEST, words).into());
    }
    let number =
        number.parse().map_err(|_| not_found("the last part of the path must be a number"))?;
    let tenant = check::tenant(&tenant).map_err(Failure::from)?;
    let served = shared.status_lists.get(&shared.dispatcher, &tenant, number, until).await?;
    let served = served.ok_or_else(|| not_found("there is no such list of access tokens"))?;
    let is_gzipped = takes_gzip(headers);
    let form = if is_gzipped { served.gzipped } else { served.token };
    let tag = format!("\"{}\"", hex::encode(&Sha256::digest(&form)[..16]));
    let known = headers.get(IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
    let is_known = known.is_some_and(|known| known.contains(&tag));
    let body = if is_known { Body::empty() } else { Body::from(form) };
    let mut response = public("application/statuslist+jwt", served.keep_s, body);
    let response_headers = response.headers_mut();
    response_headers.extend(tag.parse().ok().map(|tag| (ETAG, tag)));
    response_headers.insert(VARY, HeaderValue::from_static("Accept-Encoding"));
    if is_known {
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    } else if is_gzipped {
        response_headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    Ok(response)
}

/// Whether the caller accepts gzip (RFC 9110 §12.5.3).
fn takes_gzip(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|it| it.to_str().ok());
    accepted.flat_map(|all| all.split(',')).any(|one| {
        let (coding, weight) = one.split_once(';').unwrap_or((one, "q=1"));
        let weight = weight.trim().trim_start_matches("q=").parse();
        coding.trim().eq_ignore_ascii_case("gzip") && weight.is_ok_and(|weight: f32| weight > 0.0)
    })
}

/// Who calls, and whether it wants to change streams.
struct Asking {
    caller: Arc<Caller>,
    headers: HeaderMap,
    manages: bool,
}

impl Asking {
    /// Checks the caller's permission, and returns the name under which it owns streams. It is
    /// empty if access control is off: then all callers own all streams.
    async fn name(
        &self,
        shared: &Arc<Shared>,
        tenant: &TenantId,
        until: Instant,
    ) -> Result<Arc<str>, Failure> {
        let Self { caller, headers, manages } = self;
        let access = &shared.dispatcher.access;
        let client = receivers::client(shared, tenant, headers, caller, *manages, until).await;
        let refused = |failure| access.refused(NEEDED, caller, Some(tenant), failure);
        if let Some(client) = client.map_err(refused)? {
            return Ok(client);
        }
        allow(&shared.dispatcher, caller, tenant, *manages, until).await?;
        Ok(access.who(caller)?.map_or_else(|| "".into(), |known| known.name))
    }
}

/// A caller that may have streams in a tenant, and its request.
struct Receiver {
    shared: Arc<Shared>,
    asking: Asking,
    /// The cluster's clock.
    now: UnixMs,
    tenant: TenantId,
    /// See [`Asking::name`].
    name: Arc<str>,
    issuer: Issuer,
    until: Instant,
    /// Until when a poll waits for an event.
    polls_until: Instant,
    /// The parameters in its path.
    path: HashMap<String, String>,
    query: Form,
    body: Vec<u8>,
}

impl From<Violation> for Problem {
    fn from(wrong: Violation) -> Self {
        Failure::from(wrong).into()
    }
}

fn parsed<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let body = if body.trim_ascii().is_empty() { b"{}" } else { body };
    let wrong = |error: serde_json::Error| {
        let (line, column) = (error.line(), error.column());
        Violation::new("body", format!("is not a JSON object, at line {line}, column {column}"))
    };
    let said: Map<String, Value> = serde_json::from_slice(body).map_err(wrong)?;
    serde_json::from_value(Value::Object(said.clone())).map_err(|error| {
        // Serde's message may contain what was sent. Only the names of fields and types are taken
        // from it.
        let alone = |(name, value): (&String, &Value)| {
            let alone = Map::from_iter([(name.clone(), value.clone())]);
            let words = serde_json::from_value::<T>(Value::Object(alone)).err()?.to_string();
            let (_, want) = words.rsplit_once("expected ")?;
            let want = if want.starts_with("struct") { "an object" } else { want };
            Some(Violation::new(name, format!("is not {want}")))
        };
        let missing = || {
            let words = error.to_string();
            Violation::new(words.split('`').nth(1).unwrap_or("body"), "is missing")
        };
        said.iter().find_map(alone).unwrap_or_else(missing).into()
    })
}

fn json_response(value: &Value) -> Response {
    let headers = [(CONTENT_TYPE, "application/json"), (CACHE_CONTROL, "no-store")];
    (headers, value.to_string()).into_response()
}

/// The requested delivery.
#[derive(Deserialize)]
struct DeliveryRequest {
    method: Option<String>,
    endpoint_url: Option<String>,
    authorization_header: Option<String>,
}

/// The stream in a request.
#[derive(Deserialize)]
struct StreamRequest {
    stream_id: Option<String>,
    aud: Option<Value>,
    delivery: Option<DeliveryRequest>,
    events_requested: Option<Vec<String>>,
    description: Option<String>,
}

/// Checks the permission of an identity. The owner of a stream needs no role to read it, but one to
/// change it (`manages`), which could choose other events.
async fn allow(
    dispatcher: &Dispatcher,
    caller: &Caller,
    tenant: &TenantId,
    manages: bool,
    until: Instant,
) -> Result<(), Failure> {
    let access = &dispatcher.access;
    let owns = || {
        if manages {
            return Ok(false);
        }
        let Some(known) = access.who(caller)? else { return Ok(false) };
        let all = look(&dispatcher.node, |rows, _| stream::of_tenant(rows, tenant))?;
        Ok::<_, Failure>(all.iter().any(|(_, kept)| kept.stream.owner == known.name))
    };
    caller.forget();
    let admitted = access.admit(NEEDED, caller, Some(tenant));
    if admitted.is_err_and(|failure| failure.code == Code::PermissionDenied) && owns()? {
        // This node may lag: any identity may call this, if it still exists.
        access.allow(WhoAmIRequest::PATH, caller, None, until).await?;
        if owns()? {
            return Ok(());
        }
    }
    access.allow(NEEDED, caller, Some(tenant), until).await
}

/// The single audience in a request.
fn audience(aud: &Value) -> Option<&str> {
    match aud {
        Value::Array(all) if all.len() == 1 => all[0].as_str(),
        aud => aud.as_str(),
    }
}

impl Receiver {
    /// Checks the caller's permission and reads its request.
    async fn ask(
        shared: Arc<Shared>,
        path: HashMap<String, String>,
        request: Request,
    ) -> Result<Self, Problem> {
        let (parts, body) = request.into_parts();
        let (received, waits) = (Instant::now(), json::deadline(&parts.headers)?);
        let until = received + waits;
        let polls = parts.headers.contains_key(json::DEADLINE_HEADER).then_some(waits);
        let tenant = check::tenant(path.get("tenant").map_or("", String::as_str))?;
        let (dispatcher, caller) = (&shared.dispatcher, access::caller(&parts.extensions));
        // Polls and verifications change no stream.
        let place = parts.uri.path();
        let reads = place.contains("/ssf/poll/") || place.ends_with("/ssf/verify");
        let manages = parts.method != Method::GET && !reads;
        let asking = Asking { caller, headers: parts.headers, manages };
        let name = asking.name(&shared, &tenant, until).await?;
        dispatcher.count_other(&asking.caller, &tenant)?;
        let body = body::read(body, BODY_BYTES_MAX, until).await.map_err(|error| match error {
            BodyError::TooLarge => Problem::too_large(BODY_BYTES_MAX),
            BodyError::Incomplete => Violation::new("body", "was cut off, or took too long").into(),
        })?;
        // Any web page can have a browser send a body without a type here, but none with this one.
        let is_of_page = asking.headers.contains_key(ORIGIN) && !body.is_empty();
        let needs_type = asking.headers.contains_key(CONTENT_TYPE) || is_of_page;
        if needs_type && !body::is_of_type(&asking.headers, "application/json") {
            return Err(Problem::unsupported_media_type("application/json"));
        }
        // The caller may have lost its access while the body was on the way.
        let name = match name.starts_with(OF_CLIENT) {
            true => name,
            false => asking.name(&shared, &tenant, until).await?,
        };
        let query = Form::parse(parts.uri.query().unwrap_or_default().as_bytes());
        let query = query.map_err(|_| Violation::new("query", "is malformed"))?;
        let now = catch_up(&dispatcher.node, until).await?;
        let kept = look(&dispatcher.node, |rows, _| issuer::of(rows, &tenant))?;
        let issuer = kept.ok_or_else(|| not_found("this tenant has no issuer"))?.issuer;
        let (body, polls_until) = (body.to_vec(), received + polls.unwrap_or(POLL_WAITS));
        Ok(Self {
            shared,
            asking,
            now,
            tenant,
            name,
            issuer,
            until,
            polls_until,
            path,
            query,
            body,
        })
    }

    /// The caller's stream with this id. The streams of others are not found.
    fn find(&self, id: Option<&str>) -> Result<(StreamId, KeptStream), Problem> {
        let id = id.ok_or_else(|| Violation::new("stream_id", "is missing"))?;
        let gone = || not_found("you have no such stream here");
        let id = StreamId::new(id).map_err(|_| gone())?;
        let node = &self.shared.dispatcher.node;
        let found = look(node, |rows, _| stream::of(rows, &self.tenant, &id))?;
        let own = found.map(|(kept, _)| kept).filter(|kept| self.owns(&kept.stream));
        Ok((id, own.ok_or_else(gone)?))
    }

    fn owns(&self, stream: &Stream) -> bool {
        let is_own = self.name.is_empty() || stream.owner == self.name;
        is_own && !matches!(stream.delivery, Delivery::Logout { .. })
    }

    /// The `aud` that the caller wants for a new stream. It must not be another receiver's, which
    /// would accept what this one passes on.
    fn audience(&self, wanted: &Value) -> Result<Arc<str>, Problem> {
        let Some(wanted) = audience(wanted).filter(|wanted| !wanted.is_empty()) else {
            return Err(Violation::new("aud", "must be a string").into());
        };
        let node = &self.shared.dispatcher.node;
        let (streams, identities) = look(node, |rows, _| {
            Ok((stream::of_tenant(rows, &self.tenant)?, identity::identities(rows)?))
        })?;
        let is_others = |name: &str| !self.name.is_empty() && *name != *self.name;
        let mut taken = streams.iter().map(|(_, kept)| &kept.stream);
        let is_taken = taken.any(|it| *it.audience == *wanted && is_others(&it.owner));
        if is_taken || identities.iter().any(|(it, _)| it.as_str() == wanted && is_others(wanted)) {
            return Err(Violation::new("aud", "belongs to another receiver").into());
        }
        Ok(wanted.into())
    }

    /// The delivery that the caller requests. `before` is the present one.
    fn delivery(
        &self,
        wanted: Option<DeliveryRequest>,
        before: Option<&Delivery>,
    ) -> Result<Delivery, Problem> {
        let Some(DeliveryRequest { method, endpoint_url, authorization_header }) = wanted else {
            return Ok(Delivery::Poll);
        };
        match method.as_deref() {
            Some(POLL | OLDER_POLL) => Ok(Delivery::Poll),
            Some(PUSH | OLDER_PUSH) => {
                let url = endpoint_url.unwrap_or_default();
                let is_known = before.and_then(Delivery::url) == Some(&*url);
                let why = self.shared.dispatcher.calling.refuses(&url);
                // RFC 8935 §5.3. Only operators can choose otherwise.
                let is_bare = is_open(&url) && !is_known;
                let why = why.or(is_bare.then(|| "would get events without TLS: use https".into()));
                if let Some(why) = why {
                    return Err(Violation::new("delivery.endpoint_url", why).into());
                }
                // The header is never returned, so a receiver that sends back what it got leaves it
                // out. It is kept for the same URL.
                let had = match before {
                    Some(Delivery::Push { url: had, authorization }) if **had == *url => {
                        authorization.clone()
                    }
                    _ => None,
                };
                let said = authorization_header.map(|text| Hidden(text.trim().as_bytes().to_vec()));
                if said.is_some() && is_open(&url) {
                    let problem = "would be sent without TLS: use https";
                    return Err(Violation::new("delivery.authorization_header", problem).into());
                }
                let authorization = said.or(had);
                Ok(Delivery::Push { url: url.into(), authorization })
            }
            other => {
                let problem = if other.is_none() { "is missing" } else { "is unknown" };
                let problem = format!("{problem}: write {PUSH} or {POLL}");
                Err(Violation::new("delivery.method", problem).into())
            }
        }
    }

    async fn set(
        &self,
        id: &StreamId,
        stream: Option<Stream>,
        version: u64,
    ) -> Result<(), Problem> {
        let set = SetStream { tenant: self.tenant.clone(), id: id.clone(), stream, version };
        let set = Operation::SetStream(Box::new(set));
        maintain::change(&self.shared.dispatcher, set, self.until).await?;
        Ok(())
    }

    /// A stream as SSF writes it (§8.1.1).
    fn shown(&self, id: &StreamId, stream: &Stream) -> Value {
        let (supported, asked) = (events::supported(), &stream.events);
        let is_asked =
            |event: &&String| asked.is_empty() || asked.iter().any(|it| **it == ***event);
        let delivered: Vec<_> = supported.iter().filter(is_asked).collect();
        let delivery = match &stream.delivery {
            Delivery::Push { url, .. } => json!({ "method": PUSH, "endpoint_url": &**url }),
            _ => {
                let path = format!("ssf/poll/{}", escaped(id.as_str()));
                let url = endpoint(&self.issuer, &self.tenant, &path);
                json!({ "method": POLL, "endpoint_url": url })
            }
        };
        let requested = match &asked[..] {
            [] => supported.iter().map(|event| &**event).collect::<Vec<_>>(),
            some => some.iter().map(|event| &**event).collect(),
        };
        let mut shown = json!({
            "stream_id": id.as_str(),
            "iss": &*self.issuer.url,
            "aud": &*stream.audience,
            "delivery": delivery,
            "events_supported": supported,
            "events_requested": requested,
            "events_delivered": delivered,
            "inactivity_timeout": STREAM_ABANDONED_AFTER.0 / 1_000,
        });
        if !stream.description.is_empty() {
            shown["description"] = (*stream.description).into();
        }
        shown
    }

    /// The same in answer to a request, with the method of delivery as the request names it.
    fn answered(&self, id: &StreamId, stream: &Stream, method: Option<String>) -> Value {
        let mut shown = self.shown(id, stream);
        if let Some(method) = method {
            shown["delivery"]["method"] = method.into();
        }
        shown
    }
}

/// Whether a secret that is sent to this URL could be read on the way.
pub(crate) fn is_open(url: &str) -> bool {
    let uri: Option<Uri> = url.parse().ok();
    let host = uri.as_ref().and_then(Uri::host).unwrap_or_default().trim_matches(['[', ']']);
    let is_near = host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback());
    uri.as_ref().and_then(Uri::scheme_str) == Some("http") && !is_near
}

fn requested(events: Vec<String>) -> Result<Vec<Arc<str>>, Violation> {
    let events: Vec<_> = events.into_iter().map(Arc::from).collect();
    let events = events::meant(&events);
    let events = events.map_err(|problem| Violation::new("events_requested", problem))?;
    // Who wants all gets those of later releases, too.
    let is_all = events::supported().iter().all(|known| events.iter().any(|it| **it == **known));
    Ok(if is_all { Vec::new() } else { events })
}

/// `POST …/ssf/stream`.
async fn create(receiver: Receiver) -> Answer {
    let asked: StreamRequest = parsed(&receiver.body)?;
    let id = StreamId::new(&hex::encode(&random::<16>()?)).map_err(|error| unmade(&error))?;
    let events = requested(asked.events_requested.unwrap_or_default())?;
    let audience = match (&asked.aud, &*receiver.name) {
        (Some(wanted), _) => receiver.audience(wanted)?,
        (None, "") => Arc::from(id.as_str()),
        (None, name) => Arc::from(name.strip_prefix(OF_CLIENT).unwrap_or(name)),
    };
    let method = asked.delivery.as_ref().and_then(|wanted| wanted.method.clone());
    let stream = Stream {
        owner: Arc::clone(&receiver.name),
        audience,
        delivery: receiver.delivery(asked.delivery, None)?,
        events,
        description: asked.description.unwrap_or_default().into(),
        status: Status::Enabled,
        reason: "".into(),
        pairwise: false,
        opaque_subjects: false,
    };
    receiver.set(&id, Some(stream.clone()), 0).await?;
    let mut response = json_response(&receiver.answered(&id, &stream, method));
    *response.status_mut() = StatusCode::CREATED;
    Ok(response)
}

/// `GET …/ssf/stream`: one stream, or all of the receiver's.
async fn read(receiver: Receiver) -> Answer {
    if let Some(id) = receiver.query.get("stream_id") {
        let (id, kept) = receiver.find(Some(id))?;
        return Ok(json_response(&receiver.shown(&id, &kept.stream)));
    }
    let node = &receiver.shared.dispatcher.node;
    let all = look(node, |rows, _| stream::of_tenant(rows, &receiver.tenant))?;
    let own = all.iter().filter(|(_, kept)| receiver.owns(&kept.stream));
    Ok(json_response(&own.map(|(id, kept)| receiver.shown(id, &kept.stream)).collect()))
}

/// `PATCH …/ssf/stream` changes the fields in the request. `PUT` also resets all others to those of
/// a new stream.
async fn change(receiver: Receiver, whole: bool) -> Answer {
    let asked: StreamRequest = parsed(&receiver.body)?;
    let (id, kept) = receiver.find(asked.stream_id.as_deref())?;
    let KeptStream { mut stream, version } = kept;
    let (shown, said) = (receiver.shown(&id, &stream), parsed::<Map<_, _>>(&receiver.body)?);
    for name in ["iss", "aud", "events_supported", "events_delivered"] {
        let is_own = |said: &Value| name == "aud" && audience(said) == shown[name].as_str();
        let is_same = |said: &Value| *said == shown[name] || is_own(said);
        if said.get(name).is_some_and(|said| !is_same(said)) {
            return Err(Violation::new(name, "can't be changed by receivers: leave it out").into());
        }
    }
    let method = asked.delivery.as_ref().and_then(|wanted| wanted.method.clone());
    if whole || asked.delivery.is_some() {
        stream.delivery = receiver.delivery(asked.delivery, Some(&stream.delivery))?;
    }
    if whole || asked.events_requested.is_some() {
        stream.events = requested(asked.events_requested.unwrap_or_default())?;
    }
    if whole || asked.description.is_some() {
        stream.description = asked.description.unwrap_or_default().into();
    }
    receiver.set(&id, Some(stream.clone()), version).await?;
    Ok(json_response(&receiver.answered(&id, &stream, method)))
}

/// `DELETE …/ssf/stream`.
async fn delete(receiver: Receiver) -> Answer {
    let (id, kept) = receiver.find(receiver.query.get("stream_id"))?;
    receiver.set(&id, None, kept.version).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn status(id: &StreamId, stream: &Stream) -> Response {
    let mut status = json!({ "stream_id": id.as_str(), "status": stream.status.name() });
    if !stream.reason.is_empty() {
        status["reason"] = (*stream.reason).into();
    }
    json_response(&status)
}

/// `GET …/ssf/status`.
async fn read_status(receiver: Receiver) -> Answer {
    let (id, kept) = receiver.find(receiver.query.get("stream_id"))?;
    Ok(status(&id, &kept.stream))
}

/// `POST …/ssf/status`.
async fn set_status(receiver: Receiver) -> Answer {
    #[derive(Deserialize)]
    struct StatusRequest {
        stream_id: Option<String>,
        status: String,
        reason: Option<String>,
    }
    let wanted: StatusRequest = parsed(&receiver.body)?;
    let (id, kept) = receiver.find(wanted.stream_id.as_deref())?;
    let known = Status::ALL.into_iter().find(|known| known.name() == wanted.status);
    let known =
        known.ok_or_else(|| Violation::new("status", "must be enabled, paused or disabled"))?;
    let reason = wanted.reason.unwrap_or_default().into();
    let stream = Stream { status: known, reason, ..kept.stream };
    receiver.set(&id, Some(stream.clone()), kept.version).await?;
    Ok(status(&id, &stream))
}

/// `POST …/ssf/verify`. A disabled stream gets no events, this one included.
async fn verify(receiver: Receiver) -> Answer {
    #[derive(Deserialize)]
    struct VerificationRequest {
        stream_id: Option<String>,
        state: Option<String>,
    }
    let wanted: VerificationRequest = parsed(&receiver.body)?;
    let (id, _) = receiver.find(wanted.stream_id.as_deref())?;
    let details = wanted.state.map_or_else(|| json!({}), |state| json!({ "state": state }));
    let (dispatcher, until) = (&receiver.shared.dispatcher, receiver.until);
    send(dispatcher, (&receiver.tenant, &id), VERIFICATION, &details, until).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// A poll (RFC 8936 §2.4).
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PollRequest {
    max_events: Option<usize>,
    // Some receivers send `null` instead of leaving a field out.
    return_immediately: Option<bool>,
    ack: Option<Vec<String>>,
    set_errs: Option<Map<String, Value>>,
    /// Only caep.dev's receiver sends it. It can't read answers with `moreAvailable`.
    #[serde(rename = "stream_id")]
    named: Option<IgnoredAny>,
}

/// `POST …/ssf/poll/{stream}`.
async fn poll(mut receiver: Receiver) -> Answer {
    let polled: PollRequest = parsed(&receiver.body)?;
    let (id, kept) = receiver.find(receiver.path.get("stream").map(String::as_str))?;
    if kept.stream.delivery != Delivery::Poll {
        return Err(Violation::new("stream", "pushes its events, and can't be polled").into());
    }
    let (ack, errors) = (polled.ack.unwrap_or_default(), polled.set_errs.unwrap_or_default());
    let shared = Arc::clone(&receiver.shared);
    let dispatcher = &shared.dispatcher;
    let name = (receiver.tenant.clone(), id.clone(), kept.version);
    let postponed = dispatcher.refusals.of(&name, |refused| refused.count());
    // Must not be dropped while the poll waits: a dropped feed sends no notifications.
    let feed = dispatcher.feed(&receiver.tenant)?;
    let mut wakes = feed.wakes();
    let max = polled.max_events.unwrap_or(EVENTS_MAX).min(EVENTS_MAX);
    // Read enough to find all events that the last poll may have returned, whatever its maximum
    // was, and one more to know whether there are more.
    let reach = Reach { refused: postponed, ..Reach::items(2 * EVENTS_MAX + 1) };
    let look = async |before| {
        let looked = Outbox::look(&dispatcher.node, (&receiver.tenant, &id), reach, before).await;
        let gone = || not_found("you have no such stream here");
        looked.map_err(|error| Problem::from(unreadable(&error)))?.ok_or_else(gone)
    };
    let mut outbox = look(None).await?;
    let accepted: HashSet<EventPosition> = ack.iter().filter_map(|jti| outbox.named(jti)).collect();
    let newer = accepted.iter().filter_map(|event| outbox.find(*event));
    let void: Vec<EventPosition> = newer.flat_map(|item| outbox.made_void_by(item)).collect();
    let mut settled: HashSet<EventPosition> = accepted.into_iter().chain(void).collect();
    for (jti, error) in &errors {
        let item = outbox.named(jti).and_then(|event| outbox.find(event));
        let Some(item) = item.filter(|item| !settled.contains(&item.position)) else { continue };
        let why = Why::reported(error);
        if !refuse(dispatcher, &outbox, item, receiver.now, &why) {
            settled.insert(item.position);
        }
    }
    dispatcher.refusals.of(&name, |refused| refused.retain(|event| !settled.contains(&event)));
    if !settled.is_empty() || outbox.is_to_be_renewed() {
        outbox.note(dispatcher, outbox.progress_after(&settled), receiver.until).await?;
    }
    let is_new = |outbox: &Outbox, item: &Item| {
        let waits = dispatcher.refusals.of(&name, |refused| refused.waits(item.position));
        !settled.contains(&item.position) && (!waits || outbox.is_full())
    };
    let has_new = |outbox: &Outbox| outbox.due().any(|item| is_new(outbox, item));
    let waits = max > 0 && polled.return_immediately != Some(true) && !has_new(&outbox);
    while waits && !has_new(&outbox) {
        let next_look = receiver.polls_until.min(Instant::now() + LOOK_EVERY);
        let _ = timeout_at(next_look, wakes.changed()).await;
        if Instant::now() >= receiver.polls_until || dispatcher.is_draining() {
            break;
        }
        outbox = look(Some(outbox.known())).await?;
    }
    if waits && has_new(&outbox) {
        // The caller may have lost its access meanwhile.
        let until = Instant::now() + CATCH_UP;
        receiver.name = receiver.asking.name(&shared, &receiver.tenant, until).await?;
        receiver.find(receiver.path.get("stream").map(String::as_str))?;
    }
    let new: HashSet<EventPosition> =
        outbox.due().filter(|item| is_new(&outbox, item)).map(|item| item.position).collect();
    let signed = dispatcher.threads.run(&receiver.tenant, {
        let now = receiver.now;
        move || {
            let mut open = outbox.due().filter(|item| new.contains(&item.position));
            let mut sets = Map::new();
            for item in open.by_ref().take(max) {
                let token = outbox.token(item, now).map_err(|error| unmade(&error))?;
                sets.insert(outbox.jti(item.position), token.into());
            }
            Ok::<_, Failure>((sets, open.next().is_some()))
        }
    });
    let (sets, more) = signed.await??;
    let mut answer = json!({ "sets": sets });
    if more && polled.named.is_none() {
        answer["moreAvailable"] = true.into();
    }
    Ok(json_response(&answer))
}
