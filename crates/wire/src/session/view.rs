//! Converts [`SessionView`] to and from its protobuf message.

use std::mem::take;

use jeton_types::reply::SessionView;

use crate::check::Violation;
use crate::field::{Wire as _, message, stored_attributes};
use crate::pb::v1;
use crate::{Failure, refusal};

// The field `dead`, which holds the refusal of an inactive session, is not listed here. It is
// converted separately below, because encoding a refusal can fail.
message!(SessionView = Session {
    session: session,
    subject: subject,
    device: device,
    attributes: attributes,
    payload: payload,
    version: version,
    clients: clients,
    created: created_position,
    created_at: created_at_unix_ms,
    authenticated_at: authenticated_at_position,
    touched_at: touched_at_unix_ms,
    expires_at: expires_at_unix_ms,
    idle_expires_at: idle_expires_at_unix_ms,
    proof: proof,
} beside { dead } without { dead });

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
