//! Decides whether the owner of a Shared Signals stream may still receive its events.
//!
//! When the cluster pushes an event, there is no caller whose permission could be checked, so the
//! stream's owner is looked up in the state instead. Delivery thus stops at the log position where
//! the owner was removed. This works even if the node that handled the removal crashed before it
//! disabled the owner's streams, and for streams that older releases left enabled.

use jeton_core::identity;
use jeton_core::ids::{IdentityName, StreamId, TenantId};
use jeton_core::stream::{self, Stream};
use jeton_core::tables::{ReadTables, TablesError};

use super::permissions::CHECK_ACCESS;

/// Returns whether the stream must stop delivering events because of its owner: the owner was
/// removed or suspended, or no longer has the permission to create the stream. Returns `false` for
/// a stream that doesn't depend on its owner: one that an operator created, and whose push URL the
/// owner has not changed.
pub fn has_owner_lost_access(
    rows: &dyn ReadTables,
    tenant: &TenantId,
    id: &StreamId,
    stream: &Stream,
) -> Result<bool, TablesError> {
    if !stream.depends_on_owner(id) {
        return Ok(false);
    }

    if let Some(client) = stream.owner.strip_prefix(Stream::CLIENT_OWNER_PREFIX) {
        return stream::is_client_suspended(rows, tenant, client);
    }

    // The stream's owner is an identity. If its name is invalid, no such identity can exist, so
    // report that the owner has lost access.
    let Ok(name) = IdentityName::new(&stream.owner) else { return Ok(true) };
    let owner = identity::get(rows, &name)?;
    Ok(!owner.is_some_and(|owner| CHECK_ACCESS.is_met_by(&owner.identity.grants, Some(tenant))))
}
