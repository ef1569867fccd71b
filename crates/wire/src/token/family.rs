//! Converts the fields of a family, for its creation and for reads. Reads never return a secret,
//! digest or seal.

use std::mem::take;

use jeton_types::command::{CapPolicy, CapScope, CreateFamily, FamilyCap};
use jeton_types::read::FamilyView;

use crate::check::Violation;
use crate::field::{Wire as _, choice, message, stored_attributes, stored_text};
use crate::pb::v1;
use crate::{Failure, refusal};

message!(CreateFamily = CreateFamilyRequest {
    family: family_id,
    digest: secret_digest,
    opaque: opaque,
    subject: subject,
    client: client,
    device: device,
    binding: binding,
    ip: ip,
    attributes: attributes,
    payload: payload,
    lifetime: lifetime_ms,
    idle: idle_ms,
    grace: grace_ms + grace_until_used,
    authenticated_at: authenticated_at_position,
    cap: cap,
    session: session,
    code: code,
    grant: grant,
    parent: parent_family_id,
    issued_at: issued_at_unix_ms,
} beside { tenant, request, mint });

message!(FamilyCap = FamilyCap { max: max, scope: scope, policy: policy });
choice!(
    CapScope = v1::family_cap::Scope { Subject: Subject, SubjectClient: SubjectClient },
    |_| "is missing or unknown: name one"
);
choice!(
    CapPolicy = v1::family_cap::Policy { EvictOldest: EvictOldest, Deny: Deny },
    |_| "is missing or unknown: name one"
);

// The field `dead`, which holds the refusal of an inactive family, is not listed here. It is
// converted separately below, because encoding a refusal can fail.
message!(FamilyView = Family {
    family: family_id,
    subject: subject,
    client: client,
    device: device,
    session: session,
    opaque: opaque,
    binding: binding,
    ip: ip,
    attributes: attributes,
    payload: payload,
    version: version,
    generation: generation,
    created: created_position,
    created_at: created_at_unix_ms,
    origin: origin_position,
    authenticated_at: authenticated_at_position,
    rotated_at: rotated_at_unix_ms,
    expires_at: expires_at_unix_ms,
    idle_expires_at: idle_expires_at_unix_ms,
    grace: grace_ms,
    grace_until_used: grace_until_used,
    grant: grant,
    parent: parent_family_id,
} beside { dead } without { dead });

/// Encodes a family.
///
/// # Errors
/// Returns a [`Failure`] if the refusal that explains why the family is inactive (`dead`) can only
/// be sent as a gRPC error.
pub fn encode(view: FamilyView) -> Result<v1::Family, Failure> {
    let family = view.to_wire();
    Ok(v1::Family { dead: view.dead.map(refusal::encode).transpose()?, ..family })
}

/// Decodes a family.
///
/// # Errors
/// [`Violation`] if the message violates the protocol.
pub fn decode(mut pb: v1::Family) -> Result<FamilyView, Violation> {
    let dead = pb.dead.take().map(refusal::decode).transpose()?;

    // Remove the IP address and the attributes before `from_wire` runs. It would validate them as
    // request input, but values that are already stored must be accepted unchanged.
    let ip = take(&mut pb.ip);
    let attributes = take(&mut pb.attributes);
    let ip = stored_text(ip);
    let attributes = stored_attributes(attributes);

    Ok(FamilyView { dead, ip, attributes, ..FamilyView::from_wire(pb)? })
}
