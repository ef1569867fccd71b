//! Stream management endpoints for receivers (OpenID Shared Signals 1.0 §8).
//!
//! A *stream* is one receiver's subscription to a tenant's security events. The router authorizes
//! each request before its handler runs. A handler must still look up a stream with `find_stream`,
//! or filter with `owns`, to hide other receivers' streams. A receiver's `name` is the owner of its
//! streams, and is empty if access control is off.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use jeton_core::command::{Operation, SetStream};
use jeton_core::identity;
use jeton_core::ids::{StreamId, TenantId};
use jeton_core::issuer::{Issuer, SecretBytes, escape_path_segment};
use jeton_core::level::{self, Level};
use jeton_core::limits::STREAM_ABANDONED_AFTER;
use jeton_core::stream::{self, Delivery, Status, StoredStream, Stream};
use jeton_core::text::hex;
use jeton_server_api::http::problem::ProblemDetails;
use jeton_server_base::calls::failures::response_build_failure;
use jeton_server_base::calls::local_state::read_state;
use jeton_server_base::http_client::is_insecure_url;
use jeton_server_base::resources::random::random;
use jeton_wire::Violation;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::receiver::{HttpResult, ReceiverRequest, json_response, parse_body};
use crate::signals::events::{self, VERIFICATION};

pub(super) const PUSH_METHOD: &str = "urn:ietf:rfc:8935";
pub(super) const POLL_METHOD: &str = "urn:ietf:rfc:8936";
/// The delivery method names of older drafts, which Apple's receivers still use.
pub(super) const LEGACY_PUSH_METHOD: &str =
    "https://schemas.openid.net/secevent/risc/delivery-method/push";
pub(super) const LEGACY_POLL_METHOD: &str =
    "https://schemas.openid.net/secevent/risc/delivery-method/poll";

pub(super) fn endpoint_url(issuer: &Issuer, tenant: &TenantId, path: &str) -> String {
    format!("{}/t/{}/{path}", issuer.endpoints, escape_path_segment(tenant.as_str()))
}

/// The `delivery` object of a request: how the receiver wants to get its events.
#[derive(Deserialize)]
struct DeliveryRequest {
    method: Option<String>,
    endpoint_url: Option<String>,
    authorization_header: Option<String>,
}

/// The body of a request that creates or updates a stream.
#[derive(Deserialize)]
struct StreamRequest {
    stream_id: Option<String>,
    aud: Option<Value>,
    delivery: Option<DeliveryRequest>,
    events_requested: Option<Vec<String>>,
    description: Option<String>,
}

/// Returns the audience if `aud` is a string, or an array of exactly one string.
fn single_audience(aud: &Value) -> Option<&str> {
    match aud {
        Value::Array(all) if all.len() == 1 => all[0].as_str(),
        aud => aud.as_str(),
    }
}

impl ReceiverRequest {
    /// Validates the `aud` that a caller requests for a new stream. It must differ from other
    /// receivers' audiences. Otherwise the caller could forward the signed events that it gets to
    /// another receiver, which would accept them.
    fn validate_audience(&self, desired: &Value) -> Result<Arc<str>, ProblemDetails> {
        let requested_audience = single_audience(desired).unwrap_or_default();
        if requested_audience.is_empty() {
            return Err(Violation::new("aud", "must be a string").into());
        }

        let node = &self.transmitter.services.node;
        let (streams, identities) = read_state(node, |rows, _| {
            Ok((stream::list_for_tenant(rows, &self.tenant)?, identity::identities(rows)?))
        })?;

        let is_other_owner = |name: &str| !self.name.is_empty() && *name != *self.name;
        let mut existing_streams = streams.iter().map(|(_, stored)| &stored.stream);
        let is_audience_in_use = existing_streams
            .any(|stream| *stream.audience == *requested_audience && is_other_owner(&stream.owner));
        let names_other_identity = is_other_owner(requested_audience)
            && identities.iter().any(|(name, _)| name.as_str() == requested_audience);
        if is_audience_in_use || names_other_identity {
            return Err(Violation::new("aud", "belongs to another receiver").into());
        }
        Ok(requested_audience.into())
    }

    /// Validates the requested delivery method. A new stream has no `current_delivery`.
    fn validate_delivery(
        &self,
        desired: Option<DeliveryRequest>,
        current_delivery: Option<&Delivery>,
    ) -> Result<Delivery, ProblemDetails> {
        let Some(DeliveryRequest { method, endpoint_url, authorization_header }) = desired else {
            return Ok(Delivery::Poll);
        };
        match method.as_deref() {
            Some(POLL_METHOD | LEGACY_POLL_METHOD) => Ok(Delivery::Poll),
            Some(PUSH_METHOD | LEGACY_PUSH_METHOD) => {
                let url = endpoint_url.unwrap_or_default();
                self.validate_push(url, authorization_header, current_delivery)
            }
            other => {
                let problem = if other.is_none() { "is missing" } else { "is unknown" };
                let problem = format!("{problem}: write {PUSH_METHOD} or {POLL_METHOD}");
                Err(Violation::new("delivery.method", problem).into())
            }
        }
    }

    /// Validates the URL and the authorization header for push delivery.
    fn validate_push(
        &self,
        url: String,
        authorization_header: Option<String>,
        current_delivery: Option<&Delivery>,
    ) -> Result<Delivery, ProblemDetails> {
        let is_url_unchanged = current_delivery.and_then(Delivery::url) == Some(&*url);
        if let Some(reason) = self.transmitter.http_client.refusal_reason(&url) {
            return Err(Violation::new("delivery.endpoint_url", reason).into());
        }
        // A receiver may only set a push URL that uses TLS (RFC 8935 §5.3). If an operator
        // has set an insecure URL, the receiver may leave that URL unchanged.
        if is_insecure_url(&url) && !is_url_unchanged {
            let reason = "would get events without TLS: use https";
            return Err(Violation::new("delivery.endpoint_url", reason).into());
        }

        // Keep the stored authorization header if the URL is unchanged. Responses never
        // contain the header, so a receiver that sends its configuration back will omit it.
        let previous_authorization = match current_delivery {
            Some(Delivery::Push { url: previous, authorization }) if **previous == *url => {
                authorization.clone()
            }
            _ => None,
        };
        let submitted_authorization =
            authorization_header.map(|text| SecretBytes(text.trim().as_bytes().to_vec()));
        if submitted_authorization.is_some() && is_insecure_url(&url) {
            let problem = "would be sent without TLS: use https";
            return Err(Violation::new("delivery.authorization_header", problem).into());
        }

        let authorization = submitted_authorization.or(previous_authorization);
        Ok(Delivery::Push { url: url.into(), authorization })
    }

    /// Writes the stream, or deletes it if `stream` is `None`. Fails unless the stored version
    /// equals `version`.
    async fn store_stream(
        &self,
        id: &StreamId,
        stream: Option<Stream>,
        version: u64,
    ) -> Result<(), ProblemDetails> {
        let status = stream.as_ref().map_or("deleted", |stream| stream.status.name());
        self.permit.describe(json!({ "stream": id.as_str(), "status": status }));

        let set_command =
            SetStream { tenant: self.tenant.clone(), id: id.clone(), stream, version };
        let operation = Operation::SetStream(Box::new(set_command));
        self.permit
            .execute_versioned(&self.transmitter.services.node, operation, self.deadline)
            .await?;
        Ok(())
    }

    /// Returns the stream's SSF configuration (§8.1.1).
    fn configuration(&self, id: &StreamId, stream: &Stream) -> Value {
        let supported_types = events::supported_types();
        let subscribed_types = &stream.events;
        let is_requested = |event: &&String| {
            subscribed_types.is_empty() || subscribed_types.iter().any(|name| **name == ***event)
        };
        let delivered_types: Vec<_> = supported_types.iter().filter(is_requested).collect();

        let delivery = match &stream.delivery {
            Delivery::Push { url, .. } => json!({ "method": PUSH_METHOD, "endpoint_url": &**url }),
            _ => {
                let path = format!("ssf/poll/{}", escape_path_segment(id.as_str()));
                let url = endpoint_url(&self.issuer, &self.tenant, &path);
                json!({ "method": POLL_METHOD, "endpoint_url": url })
            }
        };
        let requested_types = match &subscribed_types[..] {
            [] => supported_types.iter().map(|event| &**event).collect::<Vec<_>>(),
            types => types.iter().map(|event| &**event).collect(),
        };

        let mut configuration = json!({
            "stream_id": id.as_str(),
            "iss": &*self.issuer.url,
            "aud": &*stream.audience,
            "delivery": delivery,
            "events_supported": supported_types,
            "events_requested": requested_types,
            "events_delivered": delivered_types,
            "inactivity_timeout": STREAM_ABANDONED_AFTER.0 / 1_000,
        });
        if !stream.description.is_empty() {
            configuration["description"] = (*stream.description).into();
        }
        configuration
    }

    /// Returns the stream's configuration, with the delivery method named as in the request.
    fn configuration_response(
        &self,
        id: &StreamId,
        stream: &Stream,
        method: Option<String>,
    ) -> Value {
        let mut configuration = self.configuration(id, stream);
        if let Some(method) = method {
            configuration["delivery"]["method"] = method.into();
        }
        configuration
    }
}

fn parse_event_types(events: Vec<String>) -> Result<Vec<Arc<str>>, Violation> {
    let events: Vec<_> = events.into_iter().map(Arc::from).collect();
    let events = events::expand_type_names(&events);
    let events = events.map_err(|problem| Violation::new("events_requested", problem))?;

    // Store "all types" as an empty list, so that the receiver also gets the types that later
    // releases add.
    let includes_all_types =
        events::supported_types().iter().all(|known| events.iter().any(|name| **name == **known));
    Ok(if includes_all_types { Vec::new() } else { events })
}

/// Creates a stream: `POST …/ssf/stream`.
pub(super) async fn create(receiver: ReceiverRequest) -> HttpResult {
    let request: StreamRequest = parse_body(&receiver.body)?;
    let id = hex::encode(&random::<{ Stream::RANDOM_ID_BYTES }>()?);
    let id = StreamId::new(&id).map_err(|error| response_build_failure(&error))?;
    let events = parse_event_types(request.events_requested.unwrap_or_default())?;

    // The audience defaults to the receiver's name, or without access control to the stream id.
    let audience = match (&request.aud, &*receiver.name) {
        (Some(desired), _) => receiver.validate_audience(desired)?,
        (None, "") => Arc::from(id.as_str()),
        (None, name) => Arc::from(name.strip_prefix(Stream::CLIENT_OWNER_PREFIX).unwrap_or(name)),
    };

    let method = request.delivery.as_ref().and_then(|desired| desired.method.clone());
    let stream = Stream {
        owner: Arc::clone(&receiver.name),
        audience,
        delivery: receiver.validate_delivery(request.delivery, None)?,
        events,
        description: request.description.unwrap_or_default().into(),
        status: Status::Enabled,
        reason: "".into(),
        pairwise: false,
        opaque_subjects: false,
        redirected: false,
    };

    // Version 0 means that the stream must not exist yet.
    receiver.store_stream(&id, Some(stream.clone()), 0).await?;
    let mut response = json_response(&receiver.configuration_response(&id, &stream, method));
    *response.status_mut() = StatusCode::CREATED;
    Ok(response)
}

/// Returns the stream with the given `stream_id`, or else all of the receiver's streams: `GET
/// …/ssf/stream`.
pub(super) async fn read(receiver: ReceiverRequest) -> HttpResult {
    if let Some(id) = receiver.query.get("stream_id") {
        let (id, stored) = receiver.find_stream(Some(id))?;
        return Ok(json_response(&receiver.configuration(&id, &stored.stream)));
    }

    let node = &receiver.transmitter.services.node;
    let tenant_streams =
        read_state(node, |rows, _| stream::list_for_tenant(rows, &receiver.tenant))?;
    let owned_streams = tenant_streams.iter().filter(|(_, stored)| receiver.owns(&stored.stream));
    Ok(json_response(
        &owned_streams.map(|(id, stored)| receiver.configuration(id, &stored.stream)).collect(),
    ))
}

/// Updates a stream. `PATCH …/ssf/stream` changes only the fields in the request. `PUT` sets
/// `replace_all`, which also resets omitted fields to their defaults.
pub(super) async fn update_stream(receiver: ReceiverRequest, replace_all: bool) -> HttpResult {
    let request: StreamRequest = parse_body(&receiver.body)?;
    let (id, stored) = receiver.find_stream(request.stream_id.as_deref())?;
    let StoredStream { mut stream, version } = stored;

    check_read_only_fields(&receiver.body, &receiver.configuration(&id, &stream))?;

    let method = request.delivery.as_ref().and_then(|desired| desired.method.clone());
    if replace_all || request.delivery.is_some() {
        let delivery = receiver.validate_delivery(request.delivery, Some(&stream.delivery))?;
        let has_new_push_url = delivery.url().is_some() && delivery.url() != stream.delivery.url();
        if has_new_push_url && !receiver.name.is_empty() {
            // Record that the stream's owner has changed the push URL. Leave the flag unset while
            // the cluster's feature level is too low, because members on an older release can't
            // store it.
            let node = &receiver.transmitter.services.node;
            let level = read_state(node, |rows, _| level::in_force(rows))?;
            stream.redirected = level >= Level::OF_REDIRECTED_STREAMS;
        }
        stream.delivery = delivery;
    }

    if replace_all || request.events_requested.is_some() {
        stream.events = parse_event_types(request.events_requested.unwrap_or_default())?;
    }
    if replace_all || request.description.is_some() {
        stream.description = request.description.unwrap_or_default().into();
    }

    receiver.store_stream(&id, Some(stream.clone()), version).await?;
    Ok(json_response(&receiver.configuration_response(&id, &stream, method)))
}

/// Fails if an update's `body` gives a read-only field another value than it has in `current`.
fn check_read_only_fields(body: &[u8], current: &Value) -> Result<(), ProblemDetails> {
    let submitted_fields: Map<String, Value> = parse_body(body)?;
    for name in ["iss", "aud", "events_supported", "events_delivered"] {
        let Some(submitted) = submitted_fields.get(name) else { continue };
        let is_same_audience =
            name == "aud" && single_audience(submitted) == current[name].as_str();
        if *submitted != current[name] && !is_same_audience {
            return Err(Violation::new(name, "can't be changed by receivers: leave it out").into());
        }
    }
    Ok(())
}

/// Deletes a stream: `DELETE …/ssf/stream`.
pub(super) async fn delete(receiver: ReceiverRequest) -> HttpResult {
    let (id, stored) = receiver.find_stream(receiver.query.get("stream_id"))?;
    receiver.store_stream(&id, None, stored.version).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn status_response(id: &StreamId, stream: &Stream) -> Response {
    let mut status = json!({ "stream_id": id.as_str(), "status": stream.status.name() });
    if !stream.reason.is_empty() {
        status["reason"] = (*stream.reason).into();
    }
    json_response(&status)
}

/// Returns whether a stream is enabled, paused or disabled: `GET …/ssf/status`.
pub(super) async fn read_status(receiver: ReceiverRequest) -> HttpResult {
    let (id, stored) = receiver.find_stream(receiver.query.get("stream_id"))?;
    Ok(status_response(&id, &stored.stream))
}

/// Enables, pauses or disables a stream: `POST …/ssf/status`.
pub(super) async fn set_status(receiver: ReceiverRequest) -> HttpResult {
    #[derive(Deserialize)]
    struct StatusRequest {
        stream_id: Option<String>,
        status: String,
        reason: Option<String>,
    }

    let request: StatusRequest = parse_body(&receiver.body)?;
    let (id, stored) = receiver.find_stream(request.stream_id.as_deref())?;
    let new_status = Status::ALL.into_iter().find(|new_status| new_status.name() == request.status);
    let new_status = new_status
        .ok_or_else(|| Violation::new("status", "must be enabled, paused or disabled"))?;

    let reason = request.reason.unwrap_or_default().into();
    let stream = Stream { status: new_status, reason, ..stored.stream };
    receiver.store_stream(&id, Some(stream.clone()), stored.version).await?;
    Ok(status_response(&id, &stream))
}

/// Sends a verification event through the stream: `POST …/ssf/verify`. A disabled stream doesn't
/// get the event.
pub(super) async fn verify(receiver: ReceiverRequest) -> HttpResult {
    #[derive(Deserialize)]
    struct VerificationRequest {
        stream_id: Option<String>,
        state: Option<String>,
    }

    let request: VerificationRequest = parse_body(&receiver.body)?;
    let (id, _) = receiver.find_stream(request.stream_id.as_deref())?;
    let details = request.state.map_or_else(|| json!({}), |state| json!({ "state": state }));
    let command = events::stream_event_command(&receiver.tenant, &id, VERIFICATION, &details)?;
    receiver
        .permit
        .execute(&receiver.transmitter.services.node, command, receiver.deadline)
        .await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
