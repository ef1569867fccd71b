//! Whether the owner of a stream of Shared Signals may still receive its events.
//!
//! A push has no caller whose permission could be checked, so the stream's owner is checked in the
//! state instead. That holds from the position of a removal on, also if the node that handled the
//! removal crashed before it had disabled the streams, and for streams that older releases left.

use jeton_core::identity;
use jeton_core::ids::{IdentityName, StreamId, TenantId};
use jeton_core::stream::{self, Stream};
use jeton_core::tables::{ReadTables, TablesError};

use super::permissions::CHECK_ACCESS;

/// Whether a stream must deliver nothing, because it depends on an owner that is removed or
/// suspended, or has lost the permission to create it.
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
    let Ok(name) = IdentityName::new(&stream.owner) else { return Ok(true) };
    let owner = identity::get(rows, &name)?;
    Ok(!owner.is_some_and(|owner| CHECK_ACCESS.is_met_by(&owner.identity.grants, Some(tenant))))
}
