//! Converts [`SessionView`] to and from its protobuf message. A *view* is the data of a session
//! that is returned to callers.

use std::mem::take;

use jeton_types::reply::SessionView;

use crate::check::Violation;
use crate::field::{ProtoConvert, decode_field, stored_attributes};
use crate::pb::v1;
use crate::{Failure, refusal};

// The field `dead`, which holds the refusal of an inactive session, stays `None` here. It is
// converted separately below, because encoding a refusal can fail.
impl ProtoConvert<v1::Session> for SessionView {
    fn to_wire(&self) -> v1::Session {
        v1::Session {
            session: self.session.to_wire(),
            subject: self.subject.to_wire(),
            device: self.device.to_wire(),
            attributes: self.attributes.to_wire(),
            payload: self.payload.to_wire(),
            version: self.version.to_wire(),
            clients: self.clients.to_wire(),
            created_position: self.created.to_wire(),
            created_at_unix_ms: self.created_at.to_wire(),
            authenticated_at_position: self.authenticated_at.to_wire(),
            touched_at_unix_ms: self.touched_at.to_wire(),
            expires_at_unix_ms: self.expires_at.to_wire(),
            idle_expires_at_unix_ms: self.idle_expires_at.to_wire(),
            proof: self.proof.to_wire(),
            dead: None,
        }
    }

    fn from_wire(pb: v1::Session) -> Result<Self, Violation> {
        Ok(Self {
            session: decode_field("session", pb.session)?,
            subject: decode_field("subject", pb.subject)?,
            device: decode_field("device", pb.device)?,
            attributes: decode_field("attributes", pb.attributes)?,
            payload: decode_field("payload", pb.payload)?,
            version: decode_field("version", pb.version)?,
            clients: decode_field("clients", pb.clients)?,
            created: decode_field("created_position", pb.created_position)?,
            created_at: decode_field("created_at_unix_ms", pb.created_at_unix_ms)?,
            authenticated_at: decode_field(
                "authenticated_at_position",
                pb.authenticated_at_position,
            )?,
            touched_at: decode_field("touched_at_unix_ms", pb.touched_at_unix_ms)?,
            expires_at: decode_field("expires_at_unix_ms", pb.expires_at_unix_ms)?,
            idle_expires_at: decode_field("idle_expires_at_unix_ms", pb.idle_expires_at_unix_ms)?,
            proof: decode_field("proof", pb.proof)?,
            dead: None,
        })
    }
}

pub(super) fn encode(view: SessionView) -> Result<v1::Session, Failure> {
    let session = view.to_wire();
    Ok(v1::Session { dead: view.dead.map(refusal::encode).transpose()?, ..session })
}

pub(super) fn decode(mut pb: v1::Session) -> Result<SessionView, Violation> {
    let dead = pb.dead.take().map(refusal::decode).transpose()?;
    // Remove the attributes before `from_wire` runs. It would validate them as request input, but
    // values that are already stored must be accepted unchanged.
    let attributes = stored_attributes(take(&mut pb.attributes));
    Ok(SessionView { dead, attributes, ..SessionView::from_wire(pb)? })
}
