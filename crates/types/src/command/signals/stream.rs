//! Event streams: the receivers of a tenant's revocation events, their delivery methods and their
//! progress.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::issuer::{Hidden, check_url};
use crate::command::Violation;
use crate::ids::{Position, StreamId, TenantId, UnixMs};
use crate::limits;
use crate::text::hex;

/// How a receiver gets its events.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Delivery {
    /// The receiver polls for events (RFC 8936).
    #[default]
    Poll,
    /// The server pushes events to the receiver (RFC 8935).
    Push {
        /// The receiver's URL.
        url: Arc<str>,
        /// Value of the header `Authorization`, if any.
        authorization: Option<Hidden>,
    },
    /// The server calls the receiver when a session ends in which a user signed in to it: OpenID
    /// Connect Back-Channel Logout. The stream has the same name as the client.
    Logout {
        /// `backchannel_logout_uri`.
        url: Arc<str>,
    },
}

impl Delivery {
    /// Returns the URL that the server calls, if any.
    #[must_use]
    pub fn url(&self) -> Option<&str> {
        match self {
            Self::Poll => None,
            Self::Push { url, .. } | Self::Logout { url } => Some(url),
        }
    }
}

/// Whether a stream delivers events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Status {
    /// Events are sent as soon as they happen.
    #[default]
    Enabled,
    /// Events are sent later: the stream keeps its position.
    Paused,
    /// Events that happen before the stream is enabled again are never sent.
    Disabled,
}

impl Status {
    /// All values.
    pub const ALL: [Self; 3] = [Self::Enabled, Self::Paused, Self::Disabled];

    /// Returns the name of the status in the Shared Signals Framework (SSF).
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Enabled => "enabled",
            Self::Paused => "paused",
            Self::Disabled => "disabled",
        }
    }
}

/// A stream of events to one receiver.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename = "Stream")]
pub struct Stream {
    /// The identity that created the stream. Only it may change the stream; empty if any caller
    /// may.
    pub owner: Arc<str>,
    /// The `aud` claim of the events.
    pub audience: Arc<str>,
    /// How the receiver gets its events.
    pub delivery: Delivery,
    /// The event types as the receiver requested them. An empty list means all types.
    pub events: Vec<Arc<str>>,
    /// The receiver's own description.
    pub description: Arc<str>,
    /// Whether the stream delivers events.
    pub status: Status,
    /// The reason that was given for this status.
    pub reason: Arc<str>,
    /// The client knows users by pairwise subjects, so logouts name only the session.
    pub pairwise: bool,
    /// Whether events identify users and tokens only in the `opaque` subject format.
    pub opaque_subjects: bool,
    /// Whether the owner has changed the push URL of a stream that an operator created.
    pub redirected: bool,
}

impl Stream {
    /// The prefix of an owner that is an OAuth client rather than an identity.
    pub const CLIENT_OWNER_PREFIX: &'static str = "client:";
    /// The number of random bytes in the hexadecimal id of a stream that a receiver creates.
    pub const RANDOM_ID_BYTES: usize = 16;

    /// Returns whether the stream depends on its owner's permissions, because the owner rather than
    /// an operator created or redirected it.
    #[must_use]
    pub fn depends_on_owner(&self, id: &StreamId) -> bool {
        let is_random = hex::decode_array::<{ Self::RANDOM_ID_BYTES }>(id.as_str()).is_some();
        !self.owner.is_empty() && (is_random || self.redirected)
    }
}

/// How far the receiver has acknowledged the events of a stream.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acknowledged {
    /// All events up to here are acknowledged.
    pub through: EventPosition,
    /// The state machine's time at the position `through`.
    pub at: UnixMs,
    /// Later events that are also acknowledged, ascending.
    pub ahead: Vec<EventPosition>,
}

impl Acknowledged {
    /// Returns whether `event` is acknowledged.
    #[must_use]
    pub fn contains(&self, event: EventPosition) -> bool {
        event <= self.through || self.ahead.binary_search(&event).is_ok()
    }
}

/// Identifies one event of a stream. Sorts in delivery order.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct EventPosition {
    /// The command that caused the event.
    pub position: Position,
    /// The index of the event within its command.
    pub part: u64,
}

impl EventPosition {
    /// Returns the last possible event position of a command.
    #[must_use]
    pub fn last_in_command(position: Position) -> Self {
        Self { position, part: u64::MAX }
    }

    /// Returns the last command whose events are all at or before this event.
    #[must_use]
    pub fn last_complete_command(self) -> Position {
        Position(self.position.0.saturating_sub(u64::from(self.part != u64::MAX)))
    }

    /// Returns the next possible event position.
    #[must_use]
    pub fn next(self) -> Self {
        match self.part.checked_add(1) {
            Some(part) => Self { part, ..self },
            None => Self { position: Position(self.position.0.saturating_add(1)), part: 0 },
        }
    }

    /// Returns the previous possible event position.
    #[must_use]
    pub fn previous(self) -> Self {
        match self.part.checked_sub(1) {
            Some(part) => Self { part, ..self },
            None => Self::last_in_command(Position(self.position.0.saturating_sub(1))),
        }
    }
}

/// See [`crate::command::Operation::SetStream`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetStream {
    /// The stream's tenant.
    pub tenant: TenantId,
    /// The stream's id.
    pub id: StreamId,
    /// The new definition; `None` deletes the stream.
    pub stream: Option<Stream>,
    /// The expected current version; 0 if the stream must not exist yet.
    pub version: u64,
}

/// See [`crate::command::Operation::AcknowledgeEvents`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcknowledgeEvents {
    /// The stream's tenant.
    pub tenant: TenantId,
    /// The stream's id.
    pub id: StreamId,
    /// The acknowledged events. Events that were acknowledged before stay acknowledged.
    pub acknowledged: Acknowledged,
}

impl SetStream {
    /// Validates the fields.
    ///
    /// # Errors
    /// The [`Violation`] of the first invalid field.
    pub fn check(&self) -> Result<(), Violation> {
        let Some(stream) = &self.stream else { return Ok(()) };
        if let Some(url) = stream.delivery.url() {
            check_url("delivery.endpoint_url", url)?;
        }
        let texts = [&stream.audience, &stream.description, &stream.reason, &stream.owner];
        let authorization: &[u8] = match &stream.delivery {
            Delivery::Push { authorization: Some(header), .. } => &header.0,
            _ => &[],
        };
        if authorization.iter().any(u8::is_ascii_control) {
            let problem = "contains a control character: it must fit into one header";
            return Err(Violation::new("authorization", problem));
        }
        let texts = texts.into_iter().chain(&stream.events).map(|text| text.len());
        let bytes = texts.sum::<usize>() + authorization.len();
        if bytes > limits::STREAM_BYTES_MAX {
            let max = limits::STREAM_BYTES_MAX;
            let problem = format!("has {bytes} bytes of texts: the limit is {max}");
            return Err(Violation::new("stream", problem));
        }
        Ok(())
    }
}

/// A stored stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredStream {
    /// The stream.
    pub stream: Stream,
    /// The version, which starts at 1 and grows with each change.
    pub version: u64,
}
