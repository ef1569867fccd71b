//! Event streams: the receivers of a tenant's revocation events, their delivery methods and their
//! progress.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::issuer::{SecretBytes, check_url};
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
        /// The `Authorization` header that the server sends to the receiver with each pushed event,
        /// if any.
        authorization: Option<SecretBytes>,
    },
    /// OpenID Connect Back-Channel Logout. The receiver is an OAuth client, whose id is also the
    /// stream's id. The server calls the client whenever a session that used this client ends.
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
    /// Events are held back, and are sent when the stream is enabled again.
    Paused,
    /// Events are dropped. They are not sent even if the stream is enabled again.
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
    /// The identity that created the stream, and that alone may change it. If empty, any caller may
    /// change the stream.
    pub owner: Arc<str>,
    /// The `aud` claim of the events.
    pub audience: Arc<str>,
    /// How the receiver gets its events.
    pub delivery: Delivery,
    /// The event types as the receiver requested them. An empty list means all types.
    pub events: Vec<Arc<str>>,
    /// A free-text description of the stream, supplied by its receiver.
    pub description: Arc<str>,
    /// Whether the stream delivers events.
    pub status: Status,
    /// The free-text reason that was given when the stream's `status` was set.
    pub reason: Arc<str>,
    /// Whether the OAuth client uses pairwise subject identifiers. If so, logout tokens contain
    /// only the session id, and no subject.
    pub pairwise: bool,
    /// Whether the stream's events identify users and tokens only in the `opaque` subject
    /// identifier format of Shared Signals.
    pub opaque_subjects: bool,
    /// Whether an operator created this stream, and the stream's `owner` has since changed the URL
    /// to which events are pushed.
    pub redirected: bool,
}

impl Stream {
    /// The prefix in [`Self::owner`] that marks the owner as an OAuth client rather than an
    /// identity.
    pub const CLIENT_OWNER_PREFIX: &'static str = "client:";
    /// The size of the random id that a stream gets if a receiver creates it, before hex encoding.
    pub const RANDOM_ID_BYTES: usize = 16;

    /// Returns whether the stream depends on the permissions of its `owner`. That is the case if
    /// the owner, rather than an operator, created the stream or changed the URL to which events
    /// are pushed.
    #[must_use]
    pub fn depends_on_owner(&self, id: &StreamId) -> bool {
        // A stream gets a random hexadecimal id if its receiver creates it, so such an id shows
        // that no operator created the stream.
        let has_random_id = hex::decode_array::<{ Self::RANDOM_ID_BYTES }>(id.as_str()).is_some();
        !self.owner.is_empty() && (has_random_id || self.redirected)
    }
}

/// The set of events that a stream's receiver has acknowledged. For example, after it has
/// acknowledged events 1, 2 and 5, `through` is event 2, and `ahead` contains event 5.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Acknowledged")]
pub struct AcknowledgedEvents {
    /// All events up to and including this position are acknowledged.
    pub through: EventPosition,
    /// The state machine's timestamp for the event position in the field `through`.
    pub at: UnixMs,
    /// The events later than `through` that the receiver has already acknowledged, sorted by
    /// position.
    pub ahead: Vec<EventPosition>,
}

impl AcknowledgedEvents {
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
    /// The log position of the command that caused the event.
    pub position: Position,
    /// The index of this event among all events that the same command caused. `u64::MAX` is a
    /// sentinel that sorts after all of them.
    pub part: u64,
}

impl EventPosition {
    /// Returns the highest `EventPosition` that any event of the command at `position` can have.
    #[must_use]
    pub fn last_in_command(position: Position) -> Self {
        Self { position, part: u64::MAX }
    }

    /// Returns the position of the latest command whose events are all known to be at or before
    /// `self`. That is `self.position` if `self.part` is `u64::MAX`. Otherwise the command at
    /// `self.position` may have further events, so the result is the preceding position.
    #[must_use]
    pub fn last_complete_command(self) -> Position {
        if self.part == u64::MAX {
            self.position
        } else {
            Position(self.position.0.saturating_sub(1))
        }
    }

    /// Returns the `EventPosition` that directly follows `self`, whether or not an event exists
    /// there.
    #[must_use]
    pub fn next(self) -> Self {
        match self.part.checked_add(1) {
            Some(part) => Self { part, ..self },
            None => Self { position: Position(self.position.0.saturating_add(1)), part: 0 },
        }
    }

    /// Returns the `EventPosition` that directly precedes `self`, whether or not an event exists
    /// there.
    #[must_use]
    pub fn previous(self) -> Self {
        match self.part.checked_sub(1) {
            Some(part) => Self { part, ..self },
            None => Self::last_in_command(Position(self.position.0.saturating_sub(1))),
        }
    }
}

/// The arguments of [`crate::command::Operation::SetStream`].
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

/// The arguments of [`crate::command::Operation::AcknowledgeEvents`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcknowledgeEvents {
    /// The stream's tenant.
    pub tenant: TenantId,
    /// The stream's id.
    pub id: StreamId,
    /// The acknowledged events. Events that were acknowledged before stay acknowledged.
    pub acknowledged: AcknowledgedEvents,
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

        let text_lengths = texts.into_iter().chain(&stream.events).map(|text| text.len());
        let bytes = text_lengths.sum::<usize>() + authorization.len();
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
