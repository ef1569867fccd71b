//! Manages the delivery of security events, such as revocations, to other systems (OpenID Shared
//! Signals Framework). An issuer signs a tenant's events, and a stream delivers those events to a
//! receiver.

use std::time::Duration;

use jeton_types::ids::{Position, UnixMs};
use jeton_types::stream::Status;
use jeton_wire::pb::admin_v1 as pb;
use pb::stream::Delivery as PbDelivery;

use super::Admin;
use crate::client::Deadline;
use crate::error::Error;
use crate::transport::retry::RetryPolicy;

/// The name and the keys with which a tenant signs its events and OAuth Token Status Lists.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Issuer {
    /// The tenant.
    pub tenant: String,
    /// The `iss` of everything that the issuer signs.
    pub url: String,
    /// The public URL of the nodes' HTTP port.
    pub endpoints: String,
    /// The issuer's keys, oldest first.
    pub keys: Vec<SigningKey>,
}

/// A key of an issuer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SigningKey {
    /// The key's `kid`.
    pub id: String,
    /// When the key starts signing. The public key is published earlier.
    pub signs_from: UnixMs,
    /// The time at which the public key stops being published, or `None` if no end is scheduled.
    pub ends_at: Option<UnixMs>,
}

/// A change to an issuer.
#[derive(Debug, Clone, Default)]
pub struct IssuerChange(pb::SetIssuerRequest);

impl IssuerChange {
    /// Creates an empty change.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the issuer's URL, which becomes the `iss` claim. Required for a new issuer.
    #[must_use]
    pub fn url(mut self, url: &str) -> Self {
        self.0.url = url.to_owned();
        self
    }

    /// Sets the public URL of the nodes' HTTP port. Defaults to `url`.
    #[must_use]
    pub fn endpoints(mut self, endpoints: &str) -> Self {
        self.0.endpoints = endpoints.to_owned();
        self
    }

    /// Rotates the signing key. `publish_ahead` is how long the new public key is published before
    /// the issuer starts signing with the new key: 1 h if it is `None`, and at most 7 days.
    #[must_use]
    pub fn new_key(mut self, publish_ahead: Option<Duration>) -> Self {
        self.0.new_key = true;
        self.0.publish_ahead_ms =
            publish_ahead.map(|publish_ahead| publish_ahead.as_millis() as u64);
        self
    }

    /// Imports a private signing key instead of generating one. `pem` is an RSA, P-256, P-384 or
    /// Ed25519 key in PEM format.
    #[must_use]
    pub fn private_key(mut self, pem: &str) -> Self {
        self.0.private_key = pem.to_owned().into();
        self
    }

    /// Sets the `kid` of the imported private key. Defaults to the key's thumbprint.
    #[must_use]
    pub fn key_id(mut self, id: &str) -> Self {
        self.0.key_id = id.to_owned();
        self
    }

    /// Sets the new key's algorithm: `RS256`, `PS256`, `ES256`, `ES384` or `EdDSA`. The default
    /// follows from the type of an imported key, and is `RS256` for a generated key.
    #[must_use]
    pub fn algorithm(mut self, name: &str) -> Self {
        self.0.algorithm = name.to_owned();
        self
    }
}

/// The method by which events are delivered to a receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Delivery {
    /// The receiver polls.
    Poll,
    /// The cluster pushes events to this URL.
    Push(String),
    /// The cluster sends OpenID Connect back-channel logouts to this URL: one for each ended
    /// session that the stream's OAuth client has used.
    Logout(String),
}

/// A failure to deliver events to a receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeliveryProblem {
    /// The number of events that the receiver has rejected. The cluster retries them one by one.
    pub refused: u32,
    /// Whether delivery is blocked, because the receiver is unreachable or refuses all events.
    pub all_wait: bool,
    /// The `jti` of the event that failed last.
    pub jti: String,
    /// The type of the event that failed last, for example `session-revoked`.
    pub event: String,
    /// The receiver's response, or the connection error.
    pub reason: String,
    /// The time of the last failure.
    pub at: UnixMs,
}

/// A stream of revocation events to one receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stream {
    /// The tenant whose events the stream delivers.
    pub tenant: String,
    /// The stream's name. For back-channel logouts, this is the id of the OAuth client.
    pub id: String,
    /// How the receiver gets its events.
    pub delivery: Delivery,
    /// The `aud` of the events. If empty, an existing stream keeps its value and a new stream uses
    /// its name.
    pub audience: String,
    /// The event types to deliver. Each entry is an event type's URI, the last path segment of that
    /// URI, or `all`. If the list is empty, an existing stream keeps its types, and a new stream
    /// delivers all types.
    pub events: Vec<String>,
    /// Whether the stream delivers events.
    pub status: Status,
    /// A human-readable description. An empty string keeps the current value.
    pub description: String,
    /// The identity that may poll and change the stream. An empty string keeps the current owner.
    pub owner: String,
    /// Whether the stream's OAuth client knows users by pairwise subject identifiers (OpenID
    /// Connect). If so, back-channel logouts name only the session, not the subject. `None` keeps
    /// the current value.
    pub pairwise: Option<bool>,
    /// Whether events identify users and tokens only in the subject format `opaque`. Set this for
    /// receivers that don't support the format `iss_sub`. `None` keeps the current value.
    pub opaque_subjects: Option<bool>,
    /// The log position up to which the receiver has acknowledged all events.
    pub heard: Position,
    /// The time at which the receiver acknowledged the events up to the log position in
    /// [`Self::heard`].
    pub heard_at: UnixMs,
    /// The time of the oldest unacknowledged event.
    pub behind_since: Option<UnixMs>,
    /// The latest delivery failure, if a delivery has failed recently.
    pub problem: Option<DeliveryProblem>,
}

impl Stream {
    /// Creates a stream that delivers all events. [`Admin::set_stream`] stores it in the cluster.
    #[must_use]
    pub fn new(tenant: &str, id: &str, delivery: Delivery) -> Self {
        Self {
            tenant: tenant.to_owned(),
            id: id.to_owned(),
            delivery,
            audience: String::new(),
            events: Vec::new(),
            status: Status::Enabled,
            description: String::new(),
            owner: String::new(),
            pairwise: None,
            opaque_subjects: None,
            heard: Position::default(),
            heard_at: UnixMs::default(),
            behind_since: None,
            problem: None,
        }
    }

    fn to_pb(&self) -> pb::Stream {
        let status = match self.status {
            Status::Enabled => pb::StreamStatus::Enabled,
            Status::Paused => pb::StreamStatus::Paused,
            Status::Disabled => pb::StreamStatus::Disabled,
        };
        pb::Stream {
            tenant: self.tenant.clone(),
            id: self.id.clone(),
            delivery: Some(match self.delivery.clone() {
                Delivery::Poll => PbDelivery::Poll(true),
                Delivery::Push(url) => PbDelivery::PushUrl(url),
                Delivery::Logout(url) => PbDelivery::LogoutUrl(url),
            }),
            audience: self.audience.clone(),
            events: self.events.clone(),
            description: self.description.clone(),
            status: status.into(),
            owner: self.owner.clone(),
            pairwise: self.pairwise,
            opaque_subjects: self.opaque_subjects,
            ..pb::Stream::default()
        }
    }

    fn from_pb(stream: pb::Stream) -> Self {
        Self {
            delivery: match stream.delivery {
                Some(PbDelivery::PushUrl(url)) => Delivery::Push(url),
                Some(PbDelivery::LogoutUrl(url)) => Delivery::Logout(url),
                Some(PbDelivery::Poll(_)) | None => Delivery::Poll,
            },
            status: match pb::StreamStatus::try_from(stream.status) {
                Ok(pb::StreamStatus::Paused) => Status::Paused,
                Ok(pb::StreamStatus::Disabled) => Status::Disabled,
                _ => Status::Enabled,
            },
            tenant: stream.tenant,
            id: stream.id,
            audience: stream.audience,
            events: stream.events,
            description: stream.description,
            owner: stream.owner,
            pairwise: stream.pairwise,
            opaque_subjects: stream.opaque_subjects,
            heard: Position(stream.heard_position),
            heard_at: UnixMs(stream.heard_at_unix_ms),
            behind_since: stream.behind_since_unix_ms.map(UnixMs),
            problem: stream.problem.map(|problem| DeliveryProblem {
                refused: problem.refused,
                all_wait: problem.all_wait,
                jti: problem.jti,
                event: problem.event,
                reason: problem.reason,
                at: UnixMs(problem.at_unix_ms),
            }),
        }
    }
}

fn decode_issuer(issuer: pb::Issuer) -> Issuer {
    let keys = issuer.keys.into_iter().map(|key| SigningKey {
        id: key.id,
        signs_from: UnixMs(key.signs_from_unix_ms),
        ends_at: key.ends_at_unix_ms.map(UnixMs),
    });
    let keys = keys.collect();
    Issuer { tenant: issuer.tenant, url: issuer.url, endpoints: issuer.endpoints, keys }
}

impl Admin {
    /// Creates or changes a tenant's issuer, and returns it. A new issuer also gets its first
    /// signing key.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn set_issuer(
        &self,
        tenant: &str,
        change: &IssuerChange,
        deadline: impl Into<Deadline>,
    ) -> Result<Issuer, Error> {
        let request = pb::SetIssuerRequest { tenant: tenant.to_owned(), ..change.0.clone() };
        let response = self.call(RetryPolicy::Never, deadline, request).await?;
        Ok(decode_issuer(response.issuer.unwrap_or_default()))
    }

    /// Removes a tenant's issuer, so that the cluster no longer signs anything for that tenant.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn remove_issuer(
        &self,
        tenant: &str,
        deadline: impl Into<Deadline>,
    ) -> Result<(), Error> {
        let request = pb::RemoveIssuerRequest { tenant: tenant.to_owned() };
        self.call(RetryPolicy::Never, deadline, request).await.map(|_| ())
    }

    /// Returns all issuers, sorted by tenant.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn issuers(&self, deadline: impl Into<Deadline>) -> Result<Vec<Issuer>, Error> {
        let request = pb::ListIssuersRequest { tenant: String::new() };
        let response = self.read(deadline, request).await?;
        Ok(response.issuers.into_iter().map(decode_issuer).collect())
    }

    /// Creates or changes a stream, and returns it as stored. `authorization` is the
    /// `Authorization` header that the cluster sends to the receiver. An empty string keeps the
    /// current header.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn set_stream(
        &self,
        stream: &Stream,
        authorization: &str,
        deadline: impl Into<Deadline>,
    ) -> Result<Stream, Error> {
        let authorization = authorization.as_bytes().to_vec().into();
        let stream = Some(stream.to_pb());
        let request = pb::SetStreamRequest { stream, authorization };
        let response = self.call(RetryPolicy::Never, deadline, request).await?;
        Ok(Stream::from_pb(response.stream.unwrap_or_default()))
    }

    /// Immediately resends all events that the receiver has refused, instead of waiting for the
    /// next retry. Returns the stream.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors). Also fails if the stream doesn't exist.
    pub async fn retry_stream(
        &self,
        tenant: &str,
        id: &str,
        deadline: impl Into<Deadline>,
    ) -> Result<Stream, Error> {
        // Send an update that changes no field. Any update of a stream makes the cluster resend the
        // events that the receiver has refused.
        let tenant = tenant.to_owned();
        let id = id.to_owned();
        let stream = Some(pb::Stream { tenant, id, ..pb::Stream::default() });
        let request = pb::SetStreamRequest { stream, ..pb::SetStreamRequest::default() };
        let response = self.call(RetryPolicy::Never, deadline, request).await?;
        Ok(Stream::from_pb(response.stream.unwrap_or_default()))
    }

    /// Removes a stream.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn remove_stream(
        &self,
        tenant: &str,
        id: &str,
        deadline: impl Into<Deadline>,
    ) -> Result<(), Error> {
        let request = pb::RemoveStreamRequest { tenant: tenant.to_owned(), id: id.to_owned() };
        self.call(RetryPolicy::Never, deadline, request).await.map(|_| ())
    }

    /// Returns all streams of a tenant, sorted by name.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn streams(
        &self,
        tenant: &str,
        deadline: impl Into<Deadline>,
    ) -> Result<Vec<Stream>, Error> {
        let request = pb::ListStreamsRequest { tenant: tenant.to_owned() };
        let response = self.read(deadline, request).await?;
        Ok(response.streams.into_iter().map(Stream::from_pb).collect())
    }
}
