//! Issuers, which sign for a tenant, and streams, which send its revocation events to receivers.

use std::time::Duration;

use jeton_types::ids::{Position, UnixMs};
use jeton_types::stream::Status;
use jeton_wire::pb::admin_v1 as pb;
use pb::stream::Delivery as Pb;

use super::Admin;
use crate::builder::setters;
use crate::client::Deadline;
use crate::error::Error;
use crate::transport::retry::Repeat;

/// The issuer that signs for a tenant.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Issuer {
    /// The tenant.
    pub tenant: String,
    /// The `iss` of everything that the issuer signs.
    pub url: String,
    /// The URL under which others reach the HTTP port of the nodes.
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
    /// The key signs from this time on. It is published before.
    pub signs_from: UnixMs,
    /// Until when the key is published.
    pub ends_at: Option<UnixMs>,
}

/// A change to an issuer.
#[derive(Debug, Clone, Default)]
pub struct IssuerChange(pb::SetIssuerRequest);

impl IssuerChange {
    /// An empty change.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
}

setters!(self: IssuerChange {
    /// Sets the `iss`. A new issuer needs one.
    pub fn url(url: &str) => self.0.url = url.to_owned();

    /// Sets the URL under which others reach the HTTP port of the nodes. Default: the same as
    /// `url`.
    pub fn endpoints(endpoints: &str) => self.0.endpoints = endpoints.to_owned();

    /// Replaces the signing key. The new one is published for this long before it signs.
    pub fn new_key(ahead: Option<Duration>) => {
        self.0.new_key = true;
        self.0.publish_ahead_ms = ahead.map(|ahead| ahead.as_millis() as u64);
    };

    /// Uses this key instead of a generated one: RSA, P-256, P-384 or Ed25519, in PEM.
    pub fn private_key(pem: &str) => self.0.private_key = pem.to_owned().into();

    /// Sets the `kid` of that key, if others use it with one. Default: its thumbprint.
    pub fn key_id(id: &str) => self.0.key_id = id.to_owned();

    /// Sets how the new key signs: `RS256`, `PS256`, `ES256`, `ES384` or `EdDSA`. Default: as the
    /// type of the given key says, else `RS256`.
    pub fn algorithm(name: &str) => self.0.algorithm = name.to_owned();
});

/// How a receiver gets its events.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Delivery {
    /// The receiver polls.
    Poll,
    /// The cluster calls this URL.
    Push(String),
    /// The cluster calls this URL when a session ends in which the client's users signed in.
    Logout(String),
}

/// Why a receiver lacks events.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeliveryProblem {
    /// How many events the receiver has refused. They are sent again, one by one.
    pub refused: u32,
    /// Whether all events wait, because the receiver can't be reached or accepts none.
    pub all_wait: bool,
    /// The `jti` of the event that failed last.
    pub jti: String,
    /// The type of that event, for example `session-revoked`.
    pub event: String,
    /// What the receiver answered, or why it could not be called.
    pub reason: String,
    /// When that event failed.
    pub at: UnixMs,
}

/// A stream of revocation events to one receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stream {
    /// The tenant whose events it delivers.
    pub tenant: String,
    /// The stream's name; for logouts, the name of the OAuth client.
    pub id: String,
    /// How the receiver gets its events.
    pub delivery: Delivery,
    /// The `aud` of the events. Empty: unchanged, and the stream's name for a new stream.
    pub audience: String,
    /// The types of events to deliver: full names, their last words, or `all`. Empty: unchanged,
    /// and all types for a new stream.
    pub events: Vec<String>,
    /// Whether the stream delivers events.
    pub status: Status,
    /// A description for people. Empty: unchanged.
    pub description: String,
    /// The identity that may poll and change the stream. Empty: unchanged.
    pub owner: String,
    /// For logouts: whether the client knows users by pairwise subjects. Then only the session is
    /// named. `None`: unchanged.
    pub pairwise: Option<bool>,
    /// Whether events name users and tokens only as `opaque`, for receivers that can't read
    /// `iss_sub`. `None`: unchanged.
    pub opaque_subjects: Option<bool>,
    /// The receiver has acknowledged everything up to this position.
    pub heard: Position,
    /// When it acknowledged that.
    pub heard_at: UnixMs,
    /// When the oldest event happened that the receiver has yet to acknowledge.
    pub behind_since: Option<UnixMs>,
    /// Why the receiver lacks events, if an attempt to deliver one has failed lately.
    pub problem: Option<DeliveryProblem>,
}

impl Stream {
    /// A stream that delivers all events.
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
                Delivery::Poll => Pb::Poll(true),
                Delivery::Push(url) => Pb::PushUrl(url),
                Delivery::Logout(url) => Pb::LogoutUrl(url),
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

    fn of(stream: pb::Stream) -> Self {
        Self {
            delivery: match stream.delivery {
                Some(Pb::PushUrl(url)) => Delivery::Push(url),
                Some(Pb::LogoutUrl(url)) => Delivery::Logout(url),
                Some(Pb::Poll(_)) | None => Delivery::Poll,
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

fn issuer(issuer: pb::Issuer) -> Issuer {
    let keys = issuer.keys.into_iter().map(|key| SigningKey {
        id: key.id,
        signs_from: UnixMs(key.signs_from_unix_ms),
        ends_at: key.ends_at_unix_ms.map(UnixMs),
    });
    let keys = keys.collect();
    Issuer { tenant: issuer.tenant, url: issuer.url, endpoints: issuer.endpoints, keys }
}

impl Admin {
    /// Sets or changes the issuer that signs for a tenant. A new issuer gets its first key.
    ///
    /// # Errors
    /// The errors of any call.
    pub async fn set_issuer(
        &self,
        tenant: &str,
        change: &IssuerChange,
        deadline: impl Into<Deadline>,
    ) -> Result<Issuer, Error> {
        let asked = pb::SetIssuerRequest { tenant: tenant.to_owned(), ..change.0.clone() };
        let set = self.call(Repeat::Never, deadline, asked).await?;
        Ok(issuer(set.issuer.unwrap_or_default()))
    }

    /// Removes the issuer of a tenant, so that nobody signs for the tenant any more.
    ///
    /// # Errors
    /// The errors of any call.
    pub async fn remove_issuer(
        &self,
        tenant: &str,
        deadline: impl Into<Deadline>,
    ) -> Result<(), Error> {
        let asked = pb::RemoveIssuerRequest { tenant: tenant.to_owned() };
        self.call(Repeat::Never, deadline, asked).await.map(|_| ())
    }

    /// Returns all issuers, in order of tenants.
    ///
    /// # Errors
    /// The errors of any read.
    pub async fn issuers(&self, deadline: impl Into<Deadline>) -> Result<Vec<Issuer>, Error> {
        let asked = pb::ListIssuersRequest { tenant: String::new() };
        let all = self.read(deadline, asked).await?;
        Ok(all.issuers.into_iter().map(issuer).collect())
    }

    /// Creates or changes a stream. `authorization` is the value of the `Authorization` header when
    /// the cluster calls the receiver. If it is empty, it stays as it is.
    ///
    /// # Errors
    /// The errors of any call.
    pub async fn set_stream(
        &self,
        stream: &Stream,
        authorization: &str,
        deadline: impl Into<Deadline>,
    ) -> Result<Stream, Error> {
        let authorization = authorization.as_bytes().to_vec().into();
        let stream = Some(stream.to_pb());
        let asked = pb::SetStreamRequest { stream, authorization };
        let set = self.call(Repeat::Never, deadline, asked).await?;
        Ok(Stream::of(set.stream.unwrap_or_default()))
    }

    /// Sends all events again at once that a receiver has refused. Otherwise it gets them later.
    ///
    /// # Errors
    /// The errors of any call. A stream that doesn't exist is one.
    pub async fn retry_stream(
        &self,
        tenant: &str,
        id: &str,
        deadline: impl Into<Deadline>,
    ) -> Result<Stream, Error> {
        // Each change of a stream has this effect, also one that changes no field.
        let tenant = tenant.to_owned();
        let id = id.to_owned();
        let stream = Some(pb::Stream { tenant, id, ..pb::Stream::default() });
        let asked = pb::SetStreamRequest { stream, ..pb::SetStreamRequest::default() };
        let set = self.call(Repeat::Never, deadline, asked).await?;
        Ok(Stream::of(set.stream.unwrap_or_default()))
    }

    /// Removes a stream.
    ///
    /// # Errors
    /// The errors of any call.
    pub async fn remove_stream(
        &self,
        tenant: &str,
        id: &str,
        deadline: impl Into<Deadline>,
    ) -> Result<(), Error> {
        let asked = pb::RemoveStreamRequest { tenant: tenant.to_owned(), id: id.to_owned() };
        self.call(Repeat::Never, deadline, asked).await.map(|_| ())
    }

    /// Returns all streams of a tenant, in order of names.
    ///
    /// # Errors
    /// The errors of any read.
    pub async fn streams(
        &self,
        tenant: &str,
        deadline: impl Into<Deadline>,
    ) -> Result<Vec<Stream>, Error> {
        let asked = pb::ListStreamsRequest { tenant: tenant.to_owned() };
        let all = self.read(deadline, asked).await?;
        Ok(all.streams.into_iter().map(Stream::of).collect())
    }
}
