//! Converts the events in the history of logins to protobuf messages and back.

use jeton_types::reply::{LoginEvent, LoginEventKind};

use crate::check::Violation;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1::{self, login_event::Kind};

impl ProtoConvert<v1::LoginEvent> for LoginEvent {
    fn to_wire(&self) -> v1::LoginEvent {
        v1::LoginEvent {
            position: self.position.to_wire(),
            at_unix_ms: self.at.to_wire(),
            family_id: self.family.to_wire(),
            client: self.client.to_wire(),
            device: self.device.to_wire(),
            session: self.session.to_wire(),
            ip: self.ip.to_wire(),
            kind: self.kind.to_wire(),
            // The version of the app.
            release: self.release.to_wire(),
        }
    }

    fn from_wire(pb: v1::LoginEvent) -> Result<Self, Violation> {
        Ok(Self {
            position: decode_field("position", pb.position)?,
            at: decode_field("at_unix_ms", pb.at_unix_ms)?,
            family: decode_field("family_id", pb.family_id)?,
            client: decode_field("client", pb.client)?,
            device: decode_field("device", pb.device)?,
            session: decode_field("session", pb.session)?,
            ip: decode_field("ip", pb.ip)?,
            kind: decode_field("kind", pb.kind)?,
            release: decode_field("release", pb.release)?,
        })
    }
}

impl ProtoConvert<Option<Kind>> for LoginEventKind {
    fn to_wire(&self) -> Option<Kind> {
        Some(match self {
            Self::SignedIn(expires_at) => Kind::SignedInUntilUnixMs(expires_at.to_wire()),
            Self::Refreshed(idle_time) => Kind::RefreshedAfterMs(idle_time.to_wire()),
            Self::Reused(reuse) => Kind::Reused(reuse.to_wire()),
            Self::Revoked(revocation) => Kind::Revoked(revocation.to_wire()),
        })
    }

    fn from_wire(pb: Option<Kind>) -> Result<Self, Violation> {
        Ok(match pb {
            Some(Kind::SignedInUntilUnixMs(expires_at)) => {
                Self::SignedIn(ProtoConvert::from_wire(expires_at)?)
            }
            Some(Kind::RefreshedAfterMs(idle_time)) => {
                Self::Refreshed(ProtoConvert::from_wire(idle_time)?)
            }
            Some(Kind::Reused(reuse)) => Self::Reused(decode_field("reused", reuse)?),
            Some(Kind::Revoked(revocation)) => Self::Revoked(decode_field("revoked", revocation)?),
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
    ProtoConvert::from_wire(event)
}
