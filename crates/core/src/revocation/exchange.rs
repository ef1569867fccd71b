//! The index of exchanged families, by the roots of their ancestors.
//!
//! An exchanged family ends with each of its ancestors, but its access tokens name none of them.
//! A [report](super::report) finds it here, however long its chain is. Only exchanges write these
//! rows, in the command that creates the family. They are removed once the feed contains the
//! family's end, or with the family's other index entries.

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

/// An exchanged family whose end the feed doesn't contain yet.
#[derive(Serialize, Deserialize)]
pub(crate) struct Exchange {
    /// The roots under which the family is indexed. Stored because its ancestors may be removed
    /// first.
    roots: Vec<KeyDigest>,
    /// Whether the feed has reported the family as suspended through an ancestor.
    pub(super) is_suspended: bool,
}

/// An ancestor family, or one of an ancestor's roots.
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
        KeyDigest(*digest.first_chunk().expect("it has 32 bytes"))
    }

    /// Returns the prefix of the index entries of this root.
    pub(super) fn prefix(self, id: &TenantId) -> Vec<u8> {
        let mut key = keys::exchange_index(id, &self.digest(), &KeyDigest([0; 16]));
        key.truncate(key.len() - size_of::<KeyDigest>());
        key
    }
}

/// Returns the key of a family's [`Exchange`].
pub(super) fn key(id: &TenantId, family: FamilyId) -> Vec<u8> {
    keys::exchange(id, &KeyDigest(family.0))
}

/// Calls `visit` for each ancestor whose row exists, beginning with the parent.
fn for_each_ancestor(
    tables: &dyn ReadTables,
    id: &TenantId,
    row: &FamilyRow,
    mut visit: impl FnMut(FamilyId, &FamilyRow) -> RowsResult<()>,
) -> RowsResult<()> {
    let mut next = row.links.parent;
    let mut bound_at = row.created;
    for _ in 0..crate::limits::PARENTS_MAX {
        let Some(parent) = next else { break };
        let Some(bytes) = tables.get(&keys::family(id, parent))? else { break };
        let ancestor = FamilyRow::decode(&bytes)?;
        // A family created after its child is a different family that reuses the id.
        if ancestor.created > bound_at {
            break;
        }
        visit(parent, &ancestor)?;
        next = ancestor.links.parent;
        bound_at = ancestor.created;
    }
    Ok(())
}

/// Adds a family to the index if it has a parent and is not indexed yet.
pub(crate) fn insert(
    ctx: &mut Context<'_>,
    id: &TenantId,
    family: FamilyId,
    row: &FamilyRow,
) -> RowsResult<()> {
    if row.links.parent.is_none()
        || ctx.level < Level::OF_COMPLETE_FEED
        || ctx.tables.get(&key(id, family))?.is_some()
    {
        return Ok(());
    }
    let mut roots = Vec::new();
    let tables: &dyn ReadTables = ctx.tables;
    for_each_ancestor(tables, id, row, |parent, ancestor| {
        let session: Option<SessionRow> = match &ancestor.session {
            Some(session) => read_row(tables, &keys::session(id, session))?,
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
        ctx.write(keys::exchange_index(id, root, &KeyDigest(family.0)), &())?;
    }
    ctx.write(key(id, family), &Exchange { roots, is_suspended: false })
}

/// Removes a family from the index, if the index contains it.
pub(crate) fn remove(
    ctx: &mut Context<'_>,
    id: &TenantId,
    family: FamilyId,
    row: &FamilyRow,
) -> RowsResult<()> {
    if row.links.parent.is_none() || ctx.level < Level::OF_COMPLETE_FEED {
        return Ok(());
    }
    let key = key(id, family);
    let Some(exchange) = read_row::<Exchange>(ctx.tables, &key)? else { return Ok(()) };
    for root in &exchange.roots {
        ctx.remove(&keys::exchange_index(id, root, &KeyDigest(family.0)))?;
    }
    ctx.remove(&key)
}

/// Returns whether an ancestor is suspended in a way that the family's own claims don't show.
pub(super) fn has_suspended_ancestor(
    tables: &dyn ReadTables,
    id: &TenantId,
    row: &FamilyRow,
) -> RowsResult<bool> {
    let mut found = false;
    for_each_ancestor(tables, id, row, |_, ancestor| {
        let subject = Suspendable::Subject(ancestor.subject.clone());
        let client = Suspendable::Client(ancestor.client.clone());
        found |= ancestor.suspended.is_some()
            || (ancestor.subject != row.subject && suspension::has_row(tables, id, &subject)?)
            || (ancestor.client != row.client && suspension::has_row(tables, id, &client)?);
        Ok(())
    })?;
    Ok(found)
}
