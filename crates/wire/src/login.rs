//! Converts the events in the history of logins to protobuf messages and back.

use jeton_types::reply::{LoginEvent, LoginEventKind};

use crate::check::Violation;
use crate::field::{Wire, decode_field, message};
use crate::pb::v1::{self, login_event::Kind};

message!(
    LoginEvent = LoginEvent {
        position: position,
        at: at_unix_ms,
        family: family_id,
        client: client,
        device: device,
        session: session,
        ip: ip,
        kind: kind,
        release: release,
    }
);

impl Wire<Option<Kind>> for LoginEventKind {
    fn to_wire(&self) -> Option<Kind> {
        Some(match self {
            Self::SignedIn(expires_at) => Kind::SignedInUntilUnixMs(expires_at.to_wire()),
            Self::Refreshed(idle_time) => Kind::RefreshedAfterMs(idle_time.to_wire()),
            Self::Reused(reuse) => Kind::Reused(reuse.to_wire()),
            Self::Revoked(by) => Kind::Revoked(by.to_wire()),
        })
    }

    fn from_wire(pb: Option<Kind>) -> Result<Self, Violation> {
        Ok(match pb {
            Some(Kind::SignedInUntilUnixMs(expires_at)) => {
                Self::SignedIn(Wire::from_wire(expires_at)?)
            }
            Some(Kind::RefreshedAfterMs(idle_time)) => Self::Refreshed(Wire::from_wire(idle_time)?),
            Some(Kind::Reused(reuse)) => Self::Reused(decode_field("reused", reuse)?),
            Some(Kind::Revoked(by)) => Self::Revoked(decode_field("revoked", by)?),
            None => return Err(Violation::new("", "is unknown to this client")),
        })
    }
}

/// Encodes an event.
#[must_use]
pub fn encode(event: &LoginEvent) -> v1::LoginEvent {
    event.to_wire()
}

/// Decodes an event.
///
/// # Errors
/// [`Violation`] if the message violates the protocol.
pub fn decode(event: v1::LoginEvent) -> Result<LoginEvent, Violation> {
    Wire::from_wire(event)
}
