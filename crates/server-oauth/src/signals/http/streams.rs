//! Stream management endpoints for receivers (OpenID Shared Signals 1.0 §8).

use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use jeton_core::command::{Operation, SetStream};
use jeton_core::identity;
use jeton_core::ids::{StreamId, TenantId};
use jeton_core::issuer::{Hidden, Issuer, escaped};
use jeton_core::level::{self, Level};
use jeton_core::limits::STREAM_ABANDONED_AFTER;
use jeton_core::stream::{self, Delivery, KeptStream, Status, Stream};
use jeton_core::text::hex;
use jeton_server_api::http::problem::Problem;
use jeton_server_base::calls::failures::not_created;
use jeton_server_base::calls::local_state::read_state;
use jeton_server_base::http_client::is_open;
use jeton_server_base::resources::random::random;
use jeton_wire::Violation;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::receiver::{HttpResult, Receiver, json_response, parsed};
use crate::signals::events::{self, VERIFICATION};

pub(super) const PUSH: &str = "urn:ietf:rfc:8935";
pub(super) const POLL: &str = "urn:ietf:rfc:8936";
/// The delivery method names of older drafts, which Apple's receivers still use.
pub(super) const OLDER_PUSH: &str = "https://schemas.openid.net/secevent/risc/delivery-method/push";
pub(super) const OLDER_POLL: &str = "https://schemas.openid.net/secevent/risc/delivery-method/poll";

pub(super) fn endpoint(issuer: &Issuer, tenant: &TenantId, path: &str) -> String {
    format!("{}/t/{}/{path}", issuer.endpoints, escaped(tenant.as_str()))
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

/// Returns the audience if `aud` holds exactly one.
fn audience(aud: &Value) -> Option<&str> {
    match aud {
        Value::Array(all) if all.len() == 1 => all[0].as_str(),
        aud => aud.as_str(),
    }
}

impl Receiver {
    /// Validates the `aud` of a new stream. It must not belong to another receiver, which would
    /// accept events that the caller forwards.
    fn audience(&self, wanted: &Value) -> Result<Arc<str>, Problem> {
        let Some(wanted) = audience(wanted).filter(|wanted| !wanted.is_empty()) else {
            return Err(Violation::new("aud", "must be a string").into());
        };
        let node = &self.transmitter.services.node;
        let (streams, identities) = read_state(node, |rows, _| {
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

    /// Validates the requested delivery method. `before` is the current method.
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
                let why = self.transmitter.http_client.refuses(&url);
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
        let status = stream.as_ref().map_or("deleted", |stream| stream.status.name());
        self.permit.describe(json!({ "stream": id.as_str(), "status": status }));
        let set = SetStream { tenant: self.tenant.clone(), id: id.clone(), stream, version };
        let set = Operation::SetStream(Box::new(set));
        self.permit.change(&self.transmitter.services.node, set, self.until).await?;
        Ok(())
    }

    /// Returns the stream's SSF configuration (§8.1.1).
    fn shown(&self, id: &StreamId, stream: &Stream) -> Value {
        let supported = events::supported();
        let asked = &stream.events;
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

    /// Returns the stream's configuration, with the delivery method named as in the request.
    fn answered(&self, id: &StreamId, stream: &Stream, method: Option<String>) -> Value {
        let mut shown = self.shown(id, stream);
        if let Some(method) = method {
            shown["delivery"]["method"] = method.into();
        }
        shown
    }
}

fn requested(events: Vec<String>) -> Result<Vec<Arc<str>>, Violation> {
    let events: Vec<_> = events.into_iter().map(Arc::from).collect();
    let events = events::full_names(&events);
    let events = events.map_err(|problem| Violation::new("events_requested", problem))?;
    // A receiver that requests all types also gets the types that later releases add.
    let is_all = events::supported().iter().all(|known| events.iter().any(|it| **it == **known));
    Ok(if is_all { Vec::new() } else { events })
}

/// `POST …/ssf/stream`.
pub(super) async fn create(receiver: Receiver) -> HttpResult {
    let asked: StreamRequest = parsed(&receiver.body)?;
    let id = hex::encode(&random::<{ Stream::RANDOM_ID_BYTES }>()?);
    let id = StreamId::new(&id).map_err(|error| not_created(&error))?;
    let events = requested(asked.events_requested.unwrap_or_default())?;
    let audience = match (&asked.aud, &*receiver.name) {
        (Some(wanted), _) => receiver.audience(wanted)?,
        (None, "") => Arc::from(id.as_str()),
        (None, name) => Arc::from(name.strip_prefix(Stream::OF_CLIENT).unwrap_or(name)),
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
        redirected: false,
    };
    receiver.set(&id, Some(stream.clone()), 0).await?;
    let mut response = json_response(&receiver.answered(&id, &stream, method));
    *response.status_mut() = StatusCode::CREATED;
    Ok(response)
}

/// `GET …/ssf/stream`: one stream, or all of the receiver's.
pub(super) async fn read(receiver: Receiver) -> HttpResult {
    if let Some(id) = receiver.query.get("stream_id") {
        let (id, kept) = receiver.find(Some(id))?;
        return Ok(json_response(&receiver.shown(&id, &kept.stream)));
    }
    let node = &receiver.transmitter.services.node;
    let all = read_state(node, |rows, _| stream::of_tenant(rows, &receiver.tenant))?;
    let own = all.iter().filter(|(_, kept)| receiver.owns(&kept.stream));
    Ok(json_response(&own.map(|(id, kept)| receiver.shown(id, &kept.stream)).collect()))
}

/// `PATCH …/ssf/stream` changes the fields in the request. `PUT` also resets all others to those of
/// a new stream.
pub(super) async fn change(receiver: Receiver, whole: bool) -> HttpResult {
    let asked: StreamRequest = parsed(&receiver.body)?;
    let (id, kept) = receiver.find(asked.stream_id.as_deref())?;
    let KeptStream { mut stream, version } = kept;
    let shown = receiver.shown(&id, &stream);
    let said = parsed::<Map<_, _>>(&receiver.body)?;
    for name in ["iss", "aud", "events_supported", "events_delivered"] {
        let is_own = |said: &Value| name == "aud" && audience(said) == shown[name].as_str();
        let is_same = |said: &Value| *said == shown[name] || is_own(said);
        if said.get(name).is_some_and(|said| !is_same(said)) {
            return Err(Violation::new(name, "can't be changed by receivers: leave it out").into());
        }
    }
    let method = asked.delivery.as_ref().and_then(|wanted| wanted.method.clone());
    if whole || asked.delivery.is_some() {
        let delivery = receiver.delivery(asked.delivery, Some(&stream.delivery))?;
        if delivery.url().is_some_and(|url| Some(url) != stream.delivery.url())
            && !receiver.name.is_empty()
        {
            // Older members can't store this.
            let node = &receiver.transmitter.services.node;
            let level = read_state(node, |rows, _| level::in_force(rows))?;
            stream.redirected = level >= Level::OF_REDIRECTED_STREAMS;
        }
        stream.delivery = delivery;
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
pub(super) async fn delete(receiver: Receiver) -> HttpResult {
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
pub(super) async fn read_status(receiver: Receiver) -> HttpResult {
    let (id, kept) = receiver.find(receiver.query.get("stream_id"))?;
    Ok(status(&id, &kept.stream))
}

/// `POST …/ssf/status`.
pub(super) async fn set_status(receiver: Receiver) -> HttpResult {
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
pub(super) async fn verify(receiver: Receiver) -> HttpResult {
    #[derive(Deserialize)]
    struct VerificationRequest {
        stream_id: Option<String>,
        state: Option<String>,
    }
    let wanted: VerificationRequest = parsed(&receiver.body)?;
    let (id, _) = receiver.find(wanted.stream_id.as_deref())?;
    let details = wanted.state.map_or_else(|| json!({}), |state| json!({ "state": state }));
    let command = events::for_stream(&receiver.tenant, &id, VERIFICATION, &details)?;
    receiver.permit.execute(&receiver.transmitter.services.node, command, receiver.until).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
