//! An index that finds the families created by token exchange, given a root of any ancestor.
//!
//! In a token exchange (RFC 8693), the presented token's family becomes the new family's parent. If
//! A is exchanged for B, and B for C, the index lists C under A and B, and under their *roots*:
//! their subjects, clients, devices and sessions.
//!
//! An exchanged family is revoked when any of its ancestors is, but its access tokens name none of
//! them. The revocation feed must therefore list the family itself. A background scan (a
//! [report](super::report)) finds it through this index, however distant the ancestor is.
//!
//! The command that creates an exchanged family writes its index rows. They are removed once the
//! feed contains the family's revocation, or together with the family's other index entries.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::suspension;
use crate::codec::read_row;
use crate::command::Suspendable;
use crate::context::Context;
use crate::context::level::Level;
use crate::family::FamilyRow;
use crate::ids::{ClientId, DeviceId, FamilyId, KeyDigest, SessionId, SubjectId, TenantId};
use crate::rows::keys;
use crate::session::SessionRow;
use crate::tables::{ReadTables, RowsResult};

/// Records under which ancestor roots a family from a token exchange is indexed. The row is removed
/// once the family's revocation has been written to the revocation feed.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Exchange")]
pub(crate) struct TokenExchangeRow {
    /// The digests of the ancestors' roots, under which the family is indexed. They are needed to
    /// remove the index entries, and the ancestors' rows may be gone by then.
    roots: Vec<KeyDigest>,
    /// Whether the feed has reported the family as suspended through an ancestor.
    pub(super) is_suspended: bool,
}

/// An ancestor of an exchanged family, or a root of such an ancestor. Revoking it also revokes the
/// exchanged family.
#[derive(Clone, Copy)]
pub(super) enum AncestorRoot<'a> {
    Family(FamilyId),
    Subject(&'a SubjectId),
    Client(&'a ClientId),
    Device(&'a DeviceId),
    Session(&'a SessionId),
}

impl AncestorRoot<'_> {
    fn digest(self) -> KeyDigest {
        let (tag, name): (u8, &[u8]) = match &self {
            Self::Family(family) => (0, &family.0),
            Self::Subject(subject) => (1, subject.as_str().as_bytes()),
            Self::Client(client) => (2, client.as_str().as_bytes()),
            Self::Device(device) => (3, device.as_str().as_bytes()),
            Self::Session(session) => (4, session.as_str().as_bytes()),
        };
        let digest = Sha256::new().chain_update([tag]).chain_update(name).finalize();
        KeyDigest(*digest.first_chunk().expect("a SHA-256 digest is longer than 16 bytes"))
    }

    /// Returns the key prefix under which the token exchange index lists the families that descend
    /// from this root.
    pub(super) fn prefix(self, tenant_id: &TenantId) -> Vec<u8> {
        // Build an entry's key with a placeholder family id, and cut that id off.
        let mut key = keys::exchange_index(tenant_id, &self.digest(), &KeyDigest([0; 16]));
        key.truncate(key.len() - size_of::<KeyDigest>());
        key
    }
}

/// Returns the key of a family's [`TokenExchangeRow`].
pub(super) fn key(tenant_id: &TenantId, family: FamilyId) -> Vec<u8> {
    keys::exchange(tenant_id, &KeyDigest(family.0))
}

/// Calls `visit` for each ancestor whose row exists, beginning with the parent.
fn for_each_ancestor(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    row: &FamilyRow,
    mut visit: impl FnMut(FamilyId, &FamilyRow) -> RowsResult<()>,
) -> RowsResult<()> {
    let mut next_parent = row.links.parent;
    let mut child_created = row.created;
    for _ in 0..crate::limits::PARENTS_MAX {
        let Some(parent) = next_parent else { break };
        let Some(bytes) = tables.get(&keys::family(tenant_id, parent))? else { break };
        let ancestor = FamilyRow::decode(&bytes)?;

        // A real ancestor is older than its child. If this family is newer, it is an unrelated
        // family that reuses the ancestor's id.
        if ancestor.created > child_created {
            break;
        }

        visit(parent, &ancestor)?;
        next_parent = ancestor.links.parent;
        child_created = ancestor.created;
    }
    Ok(())
}

/// Adds a family to the token exchange index, if the family has a parent and is not indexed yet.
pub(crate) fn insert(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    family: FamilyId,
    row: &FamilyRow,
) -> RowsResult<()> {
    if row.links.parent.is_none()
        || ctx.level < Level::OF_COMPLETE_FEED
        || ctx.tables.get(&key(tenant_id, family))?.is_some()
    {
        return Ok(());
    }

    let mut roots = Vec::new();
    let tables: &dyn ReadTables = ctx.tables;
    for_each_ancestor(tables, tenant_id, row, |parent, ancestor| {
        // Revoking the device of the ancestor's session revokes the ancestor, too.
        let session: Option<SessionRow> = match &ancestor.session {
            Some(session) => read_row(tables, &keys::session(tenant_id, session))?,
            None => None,
        };
        let session_device = session.and_then(|session| session.device);

        let ancestor_roots = [
            Some(AncestorRoot::Family(parent)),
            Some(AncestorRoot::Subject(&ancestor.subject)),
            Some(AncestorRoot::Client(&ancestor.client)),
            ancestor.device.as_ref().map(AncestorRoot::Device),
            ancestor.session.as_ref().map(AncestorRoot::Session),
            session_device.as_ref().map(AncestorRoot::Device),
        ];
        roots.extend(ancestor_roots.into_iter().flatten().map(AncestorRoot::digest));
        Ok(())
    })?;
    roots.sort_unstable();
    roots.dedup();

    for root in &roots {
        ctx.write(keys::exchange_index(tenant_id, root, &KeyDigest(family.0)), &())?;
    }
    ctx.write(key(tenant_id, family), &TokenExchangeRow { roots, is_suspended: false })
}

/// Removes a family from the token exchange index, if the index contains it.
pub(crate) fn remove(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    family: FamilyId,
    row: &FamilyRow,
) -> RowsResult<()> {
    if row.links.parent.is_none() || ctx.level < Level::OF_COMPLETE_FEED {
        return Ok(());
    }

    let key = key(tenant_id, family);
    let Some(exchange) = read_row::<TokenExchangeRow>(ctx.tables, &key)? else { return Ok(()) };
    for root in &exchange.roots {
        ctx.remove(&keys::exchange_index(tenant_id, root, &KeyDigest(family.0)))?;
    }
    ctx.remove(&key)
}

/// Returns whether an ancestor of the family is suspended, directly or through its subject or
/// client. Ignores the family's own subject and client, because resource servers detect those
/// suspensions from a token's claims.
pub(super) fn has_suspended_ancestor(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    row: &FamilyRow,
) -> RowsResult<bool> {
    let mut is_suspended = false;
    for_each_ancestor(tables, tenant_id, row, |_, ancestor| {
        let subject = Suspendable::Subject(ancestor.subject.clone());
        let client = Suspendable::Client(ancestor.client.clone());
        is_suspended |= ancestor.suspended.is_some()
            || (ancestor.subject != row.subject
                && suspension::has_row(tables, tenant_id, &subject)?)
            || (ancestor.client != row.client && suspension::has_row(tables, tenant_id, &client)?);
        Ok(())
    })?;
    Ok(is_suspended)
}
