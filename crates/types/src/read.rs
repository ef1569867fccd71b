//! Query and result types for reading families. A *family* is the chain of refresh tokens of one
//! login, and a *position* is a command's place in the order of all commands.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use crate::command::Binding;
use crate::ids::{
    ClientId, DeviceId, DurationMs, FamilyId, Generation, GrantId, Position, SessionId, SubjectId,
    TenantId, UnixMs, cutoff_keys,
};
#[cfg(doc)]
use crate::limits;
use crate::reply::Refusal;

/// A family as `GetFamily` returns it: never with a secret, digest or encrypted successor token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FamilyView {
    /// The family's id.
    pub family: FamilyId,
    /// The user who granted the authorization.
    pub subject: SubjectId,
    /// The client that the family was issued to.
    pub client: ClientId,
    /// The device that the family was issued to.
    pub device: Option<DeviceId>,
    /// The session that the family is bound to.
    pub session: Option<SessionId>,
    /// Whether the family uses opaque tokens, which the authorization server generates, instead of
    /// native tokens.
    pub opaque: bool,
    /// The thumbprints of the DPoP key and client certificate that the family's tokens are bound
    /// to.
    pub binding: Binding,
    /// The IP address from which the family was last used.
    pub ip: Option<Arc<str>>,
    /// The family's attributes, sorted by name.
    pub attributes: Vec<(Arc<str>, Arc<str>)>,
    /// The caller's data, which the store does not interpret.
    pub payload: Bytes,
    /// The current version. Pass it to `UpdateFamily` to detect concurrent changes.
    pub version: u64,
    /// The generation of the newest token.
    pub generation: Generation,
    /// The log position at which the family was created.
    pub created: Position,
    /// When the family was created.
    pub created_at: UnixMs,
    /// The log position at which the login began. A matching bulk revocation (cutoff) at a later
    /// position revokes the family.
    pub origin: Position,
    /// The log position at which the user authenticated, if known. A `RequireReauthentication` at a
    /// later position revokes the family.
    pub authenticated_at: Option<Position>,
    /// Time of the last rotation, or of creation.
    pub rotated_at: UnixMs,
    /// When the family's absolute lifetime ends.
    pub expires_at: UnixMs,
    /// When the family expires unless it is rotated first.
    pub idle_expires_at: UnixMs,
    /// The grant that the family belongs to.
    #[serde(default)]
    pub grant: Option<GrantId>,
    /// The parent family, if this family was created by exchanging one of the parent's tokens.
    #[serde(default)]
    pub parent: Option<FamilyId>,
    /// How long after a rotation the spent token may be presented again without counting as reuse.
    pub grace: DurationMs,
    /// Whether the grace period is extended until the successor is first used.
    pub grace_until_used: bool,
    /// Why the family is not active; `None` if it is active.
    pub dead: Option<Refusal>,
}

/// A filter for listing families. A family is selected if it matches every field that is set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct FamilyQuery {
    /// Selects only the families of this subject.
    pub subject: Option<SubjectId>,
    /// Selects only the families of this OAuth client.
    pub client: Option<ClientId>,
    /// Selects only the families on this device.
    pub device: Option<DeviceId>,
    /// Selects only the families that are bound to this session.
    pub session: Option<SessionId>,
    /// Families with these attributes. At most [`limits::ATTRIBUTES_MAX`].
    pub attributes: Vec<(Arc<str>, Arc<str>)>,
    /// Whether to include revoked, expired and suspended families that are still retained.
    pub include_dead: bool,
    /// Selects only the families that belong to this grant.
    #[serde(skip)]
    pub grant: Option<GrantId>,
}

impl FamilyQuery {
    /// Returns a hash of the query, which binds a page token to the query that produced it.
    ///
    /// Page tokens pass between nodes of different releases, so the hashed bytes must not change.
    /// They match version 1 of the storage encoding in `jeton-core`, which a test in that crate
    /// verifies.
    #[must_use]
    pub fn digest(&self, tenant: &TenantId) -> u128 {
        const ENCODING_VERSION: u8 = 1;
        let Self { subject, client, device, session, attributes, include_dead, grant } = self;

        let mut bytes = vec![ENCODING_VERSION];
        push_text(&mut bytes, tenant.as_str());
        // Each optional id is a presence byte, followed by the id if it is set.
        for name in
            cutoff_keys(subject.as_ref(), client.as_ref(), device.as_ref(), session.as_ref())
        {
            bytes.push(u8::from(name.is_some()));
            if let Some(name) = name {
                push_text(&mut bytes, name);
            }
        }

        push_length(&mut bytes, attributes.len());
        for (name, value) in attributes {
            push_text(&mut bytes, name);
            push_text(&mut bytes, value);
        }
        bytes.push(u8::from(*include_dead));

        // Earlier releases have no `grant` field. Hash the field only if it is set, so that a query
        // without a grant has the same digest in all releases.
        if let Some(grant) = grant {
            push_text(&mut bytes, grant.as_str());
        }

        xxh3_128(&bytes)
    }
}

fn push_text(bytes: &mut Vec<u8>, text: &str) {
    push_length(bytes, text.len());
    bytes.extend_from_slice(text.as_bytes());
}

/// Appends a length as a variable-length integer: one byte up to 250, and otherwise the marker 251
/// or 252 followed by two or four bytes.
fn push_length(bytes: &mut Vec<u8>, length: usize) {
    const U16_MARKER: u8 = 251;
    const U32_MARKER: u8 = 252;

    match length {
        0..=250 => bytes.push(length as u8),
        251..=0xffff => {
            bytes.push(U16_MARKER);
            bytes.extend((length as u16).to_le_bytes());
        }
        _ => {
            bytes.push(U32_MARKER);
            bytes.extend((length as u32).to_le_bytes());
        }
    }
}

/// The pagination cursor of a family listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FamilyCursor {
    /// The creation position of the last family that the listing has visited.
    pub created: Position,
    /// The id of the last family that the listing has visited.
    pub family: FamilyId,
}
