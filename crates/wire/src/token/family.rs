//! Converts the fields of a family (the chain of refresh tokens of one login), for its creation and
//! for reads. Reads never return a secret, digest or encrypted successor token.

use std::mem::take;

use jeton_types::command::{CapPolicy, CapScope, FamilyCap};
use jeton_types::read::FamilyView;

use crate::check::Violation;
use crate::field::{ProtoConvert, decode_field, stored_attributes, stored_text};
use crate::pb::v1;
use crate::{Failure, refusal};

/// Converts the limit on a subject's active families.
impl ProtoConvert<v1::FamilyCap> for FamilyCap {
    fn to_wire(&self) -> v1::FamilyCap {
        v1::FamilyCap {
            max: self.max.to_wire(),
            scope: self.scope.to_wire(),
            policy: self.policy.to_wire(),
        }
    }

    fn from_wire(pb: v1::FamilyCap) -> Result<Self, Violation> {
        Ok(Self {
            max: decode_field("max", pb.max)?,
            scope: decode_field("scope", pb.scope)?,
            policy: decode_field("policy", pb.policy)?,
        })
    }
}

impl ProtoConvert<i32> for CapScope {
    fn to_wire(&self) -> i32 {
        let variant = match self {
            Self::Subject => v1::family_cap::Scope::Subject,
            Self::SubjectClient => v1::family_cap::Scope::SubjectClient,
        };
        variant.into()
    }

    fn from_wire(number: i32) -> Result<Self, Violation> {
        match v1::family_cap::Scope::try_from(number) {
            Ok(v1::family_cap::Scope::Subject) => Ok(Self::Subject),
            Ok(v1::family_cap::Scope::SubjectClient) => Ok(Self::SubjectClient),
            _ => Err(Violation::new("", "is missing or unknown: name one")),
        }
    }
}

impl ProtoConvert<i32> for CapPolicy {
    fn to_wire(&self) -> i32 {
        let variant = match self {
            Self::EvictOldest => v1::family_cap::Policy::EvictOldest,
            Self::Deny => v1::family_cap::Policy::Deny,
        };
        variant.into()
    }

    fn from_wire(number: i32) -> Result<Self, Violation> {
        match v1::family_cap::Policy::try_from(number) {
            Ok(v1::family_cap::Policy::EvictOldest) => Ok(Self::EvictOldest),
            Ok(v1::family_cap::Policy::Deny) => Ok(Self::Deny),
            _ => Err(Violation::new("", "is missing or unknown: name one")),
        }
    }
}

// The field `dead`, which holds the refusal of an inactive family, stays `None` here. It is
// converted separately below, because encoding a refusal can fail.
impl ProtoConvert<v1::Family> for FamilyView {
    fn to_wire(&self) -> v1::Family {
        v1::Family {
            family_id: self.family.to_wire(),
            subject: self.subject.to_wire(),
            client: self.client.to_wire(),
            device: self.device.to_wire(),
            session: self.session.to_wire(),
            opaque: self.opaque.to_wire(),
            binding: self.binding.to_wire(),
            ip: self.ip.to_wire(),
            attributes: self.attributes.to_wire(),
            payload: self.payload.to_wire(),
            version: self.version.to_wire(),
            generation: self.generation.to_wire(),
            created_position: self.created.to_wire(),
            created_at_unix_ms: self.created_at.to_wire(),
            origin_position: self.origin.to_wire(),
            authenticated_at_position: self.authenticated_at.to_wire(),
            rotated_at_unix_ms: self.rotated_at.to_wire(),
            expires_at_unix_ms: self.expires_at.to_wire(),
            idle_expires_at_unix_ms: self.idle_expires_at.to_wire(),
            grace_ms: self.grace.to_wire(),
            grace_until_used: self.grace_until_used.to_wire(),
            grant: self.grant.to_wire(),
            parent_family_id: self.parent.to_wire(),
            dead: None,
        }
    }

    fn from_wire(pb: v1::Family) -> Result<Self, Violation> {
        Ok(Self {
            family: decode_field("family_id", pb.family_id)?,
            subject: decode_field("subject", pb.subject)?,
            client: decode_field("client", pb.client)?,
            device: decode_field("device", pb.device)?,
            session: decode_field("session", pb.session)?,
            opaque: decode_field("opaque", pb.opaque)?,
            binding: decode_field("binding", pb.binding)?,
            ip: decode_field("ip", pb.ip)?,
            attributes: decode_field("attributes", pb.attributes)?,
            payload: decode_field("payload", pb.payload)?,
            version: decode_field("version", pb.version)?,
            generation: decode_field("generation", pb.generation)?,
            created: decode_field("created_position", pb.created_position)?,
            created_at: decode_field("created_at_unix_ms", pb.created_at_unix_ms)?,
            origin: decode_field("origin_position", pb.origin_position)?,
            authenticated_at: decode_field(
                "authenticated_at_position",
                pb.authenticated_at_position,
            )?,
            rotated_at: decode_field("rotated_at_unix_ms", pb.rotated_at_unix_ms)?,
            expires_at: decode_field("expires_at_unix_ms", pb.expires_at_unix_ms)?,
            idle_expires_at: decode_field("idle_expires_at_unix_ms", pb.idle_expires_at_unix_ms)?,
            grace: decode_field("grace_ms", pb.grace_ms)?,
            grace_until_used: decode_field("grace_until_used", pb.grace_until_used)?,
            grant: decode_field("grant", pb.grant)?,
            parent: decode_field("parent_family_id", pb.parent_family_id)?,
            dead: None,
        })
    }
}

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
    let ip = stored_text(take(&mut pb.ip));
    let attributes = stored_attributes(take(&mut pb.attributes));

    Ok(FamilyView { dead, ip, attributes, ..FamilyView::from_wire(pb)? })
}
