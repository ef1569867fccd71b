//! The index of sessions by device. The command that adds a device to a session's row, or removes
//! it, also adds or removes the index entry. The entry therefore needs no expiry of its own.

use super::SessionRow;
use crate::context::Context;
use crate::context::level::Level;
use crate::ids::{DeviceId, SessionId, TenantId};
use crate::rows::keys;
use crate::tables::RowsResult;

/// Returns the key prefix of the index entries that list a device's sessions.
pub(crate) fn prefix(tenant_id: &TenantId, device: &DeviceId) -> Vec<u8> {
    let mut key = keys::device_session(tenant_id, device.as_str(), "");
    // Cut off the two bytes that encode the length of the empty placeholder session id.
    key.truncate(key.len() - size_of::<u16>());
    key
}

/// Returns the key of a session's index entry. Returns `None` if the session has no device, or if
/// the cluster's feature level predates this index.
fn key(
    level: Level,
    tenant_id: &TenantId,
    session: &SessionId,
    row: &SessionRow,
) -> Option<Vec<u8>> {
    if level < Level::OF_COMPLETE_FEED {
        return None;
    }
    let device = row.device.as_ref()?;
    Some(keys::device_session(tenant_id, device.as_str(), session.as_str()))
}

/// Adds a session to the index of sessions by device, if the session has a device.
pub(crate) fn insert(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    session: &SessionId,
    row: &SessionRow,
) -> RowsResult<()> {
    let Some(key) = key(ctx.level, tenant_id, session, row) else { return Ok(()) };
    ctx.write(key, &())
}

/// Removes a session from the index of sessions by device, if the index contains it.
pub(crate) fn remove(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    session: &SessionId,
    row: &SessionRow,
) -> RowsResult<()> {
    let Some(key) = key(ctx.level, tenant_id, session, row) else { return Ok(()) };
    ctx.remove(&key)
}
