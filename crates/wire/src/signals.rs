//! Converts the admin messages for OpenID Shared Signals: issuers, which sign security events, and
//! streams, which deliver the events to receivers.

use std::sync::Arc;

use jeton_types::ids::{StreamId, TenantId, UnixMs};
use jeton_types::issuer::{SecretBytes, StoredIssuer};
use jeton_types::stream::{AcknowledgedEvents, Delivery, Status, StoredStream, Stream};

use crate::check::{self, Violation};
use crate::field::{ProtoConvert, decode_field};
use crate::pb::admin_v1 as pb;

/// Encodes an issuer, without its private keys.
#[must_use]
pub fn issuer_to_pb(tenant: &TenantId, stored: &StoredIssuer) -> pb::Issuer {
    let keys = stored.issuer.keys.iter().map(|key| pb::SigningKey {
        id: key.id.to_string(),
        signs_from_unix_ms: key.signs_from.0,
        ends_at_unix_ms: key.ends_at.map(|at| at.0),
    });
    pb::Issuer {
        tenant: tenant.to_string(),
        url: stored.issuer.url.to_string(),
        endpoints: stored.issuer.endpoints.to_string(),
        keys: keys.collect(),
        version: stored.version,
    }
}

impl ProtoConvert<i32> for Status {
    fn to_wire(&self) -> i32 {
        let variant = match self {
            Self::Enabled => pb::StreamStatus::Enabled,
            Self::Paused => pb::StreamStatus::Paused,
            Self::Disabled => pb::StreamStatus::Disabled,
        };
        variant.into()
    }

    fn from_wire(number: i32) -> Result<Self, Violation> {
        match pb::StreamStatus::try_from(number) {
            Ok(pb::StreamStatus::Enabled) => Ok(Self::Enabled),
            Ok(pb::StreamStatus::Paused) => Ok(Self::Paused),
            Ok(pb::StreamStatus::Disabled) => Ok(Self::Disabled),
            _ => Err(Violation::new("", "is unknown")),
        }
    }
}

/// Encodes a stream, without the credentials for its receiver. `behind_since` is the time of the
/// oldest event that the receiver has not acknowledged.
#[must_use]
pub fn stream_to_pb(
    tenant: &TenantId,
    id: &StreamId,
    stored: &StoredStream,
    acknowledged: &AcknowledgedEvents,
    behind_since: Option<UnixMs>,
    problem: Option<pb::DeliveryProblem>,
) -> pb::Stream {
    let stream = &stored.stream;
    let delivery = match &stream.delivery {
        Delivery::Poll => pb::stream::Delivery::Poll(true),
        Delivery::Push { url, .. } => pb::stream::Delivery::PushUrl(url.to_string()),
        Delivery::Logout { url } => pb::stream::Delivery::LogoutUrl(url.to_string()),
    };

    pb::Stream {
        tenant: tenant.to_string(),
        id: id.to_string(),
        delivery: Some(delivery),
        audience: stream.audience.to_string(),
        events: stream.events.iter().map(ToString::to_string).collect(),
        description: stream.description.to_string(),
        status: stream.status.to_wire(),
        owner: stream.owner.to_string(),
        version: stored.version,
        heard_position: acknowledged.through.position.0,
        heard_at_unix_ms: acknowledged.at.0,
        behind_since_unix_ms: behind_since.map(|at| at.0),
        problem,
        pairwise: stream.pairwise.then_some(true),
        opaque_subjects: stream.opaque_subjects.then_some(true),
    }
}

/// A decoded `SetStream` request: the fields of a stream that the caller wants to change.
#[derive(Debug)]
pub struct StreamChange {
    /// The stream as the caller sent it. The decoded fields below are `None` if they were not set.
    requested: pb::Stream,
    delivery: Option<Delivery>,
    /// The value of the `Authorization` header for the receiver.
    authorization: Option<SecretBytes>,
    status: Option<Status>,
}

/// Decodes a `SetStream` request into the stream's tenant, its id, and the requested change.
///
/// # Errors
/// Returns a [`Violation`] that names the invalid field.
pub fn decode_stream_change(
    request: pb::SetStreamRequest,
) -> Result<(TenantId, StreamId, StreamChange), Violation> {
    let pb::SetStreamRequest { stream, authorization } = request;
    let requested_stream = check::required("stream", stream)?;
    let (tenant, id) =
        decode_stream_ids(&requested_stream.tenant, &requested_stream.id, "stream.")?;

    let authorization = authorization.trim_ascii();
    let authorization = (!authorization.is_empty()).then(|| SecretBytes(authorization.to_vec()));

    let delivery = match requested_stream.delivery.clone() {
        None => None,
        Some(pb::stream::Delivery::Poll(true)) => Some(Delivery::Poll),
        Some(pb::stream::Delivery::Poll(false)) => {
            let problem = "is false: set it to true, or name an address to call";
            return Err(Violation::new("stream.poll", problem));
        }
        Some(pb::stream::Delivery::PushUrl(url)) => {
            Some(Delivery::Push { url: url.into(), authorization: None })
        }
        Some(pb::stream::Delivery::LogoutUrl(url)) => Some(Delivery::Logout { url: url.into() }),
    };

    let is_unspecified = requested_stream.status == i32::from(pb::StreamStatus::Unspecified);
    let status = if is_unspecified {
        None
    } else {
        Some(decode_field("stream.status", requested_stream.status)?)
    };
    Ok((tenant, id, StreamChange { requested: requested_stream, delivery, authorization, status }))
}

impl StreamChange {
    /// Applies the change to the `existing` stream, or creates a stream if there is none. Fields
    /// that the request leaves unset keep their values.
    ///
    /// # Errors
    /// Returns a [`Violation`] if a new stream has no delivery method, or if an authorization is
    /// set for a stream that doesn't push.
    pub fn apply_to(self, existing: Option<Stream>) -> Result<Stream, Violation> {
        let Self { requested, delivery, authorization, status } = self;
        let is_new = existing.is_none();
        let new_stream = || Stream { audience: requested.id.as_str().into(), ..Stream::default() };
        let previous_stream = existing.unwrap_or_else(new_stream);
        let non_empty_or =
            |value: String, current| if value.is_empty() { current } else { Arc::from(value) };

        // `redirected` records that the stream's owner has changed the push URL that an operator
        // had set. Clear the flag if the operator now sets the delivery method again.
        let redirected = previous_stream.redirected && delivery.is_none();
        let mut delivery = match (delivery, previous_stream.delivery) {
            (None, _) if is_new => {
                let problem = "is missing: set a delivery method for a new stream";
                return Err(Violation::new("stream.delivery", problem));
            }
            (None, current) => current,
            // Keep the stored `Authorization` header only if the push URL is unchanged, so that the
            // credential is never sent to a different URL.
            (
                Some(Delivery::Push { url, authorization: None }),
                Delivery::Push { url: previous_url, authorization },
            ) if url == previous_url => Delivery::Push { url, authorization },
            (Some(delivery), _) => delivery,
        };

        if authorization.is_some() {
            let Delivery::Push { authorization: header, .. } = &mut delivery else {
                let problem = "is only for streams that push events: leave it out";
                return Err(Violation::new("authorization", problem));
            };
            *header = authorization;
        }

        // An empty list of event types has two meanings. In the request, it leaves the stream's
        // types unchanged. In the stored stream, it selects all types.
        let events = match &requested.events[..] {
            [] => previous_stream.events,
            [all] if all == "all" => Vec::new(),
            event_types => event_types.iter().map(|event| Arc::from(event.as_str())).collect(),
        };

        Ok(Stream {
            owner: non_empty_or(requested.owner, previous_stream.owner),
            audience: non_empty_or(requested.audience, previous_stream.audience),
            delivery,
            events,
            description: non_empty_or(requested.description, previous_stream.description),
            status: status.unwrap_or(previous_stream.status),
            reason: "".into(),
            pairwise: requested.pairwise.unwrap_or(previous_stream.pairwise),
            opaque_subjects: requested.opaque_subjects.unwrap_or(previous_stream.opaque_subjects),
            redirected,
        })
    }
}

/// Decodes a stream's tenant and id. `prefix` precedes their field paths in errors.
///
/// # Errors
/// Returns a [`Violation`] that names the invalid field.
pub fn decode_stream_ids(
    tenant: &str,
    id: &str,
    prefix: &str,
) -> Result<(TenantId, StreamId), Violation> {
    let tenant = decode_field(&format!("{prefix}tenant"), tenant.to_owned())?;
    Ok((tenant, decode_field(&format!("{prefix}id"), id.to_owned())?))
}
