//! The index of sessions by device. The command that adds a device to a session's row, or removes
//! it, also adds or removes the index entry. The entry therefore needs no expiry of its own.

use super::SessionRow;
use crate::context::Context;
use crate::context::level::Level;
use crate::ids::{DeviceId, SessionId, TenantId};
use crate::rows::keys;
use crate::tables::RowsResult;

/// Returns the key prefix of the index entries that list a device's sessions.
pub(crate) fn prefix(id: &TenantId, device: &DeviceId) -> Vec<u8> {
    let mut key = keys::device_session(id, device.as_str(), "");
    // Cut off the two bytes that encode the length of the empty placeholder session id.
    key.truncate(key.len() - size_of::<u16>());
    key
}

fn key(level: Level, id: &TenantId, session: &SessionId, row: &SessionRow) -> Option<Vec<u8>> {
    if level < Level::OF_COMPLETE_FEED {
        return None;
    }
    let device = row.device.as_ref()?;
    Some(keys::device_session(id, device.as_str(), session.as_str()))
}

/// Adds a session to the index of sessions by device, if the session has a device.
pub(crate) fn insert(
    ctx: &mut Context<'_>,
    id: &TenantId,
    session: &SessionId,
    row: &SessionRow,
) -> RowsResult<()> {
    let Some(key) = key(ctx.level, id, session, row) else { return Ok(()) };
    ctx.write(key, &())
}

/// Removes a session from the index of sessions by device, if the index contains it.
pub(crate) fn remove(
    ctx: &mut Context<'_>,
    id: &TenantId,
    session: &SessionId,
    row: &SessionRow,
) -> RowsResult<()> {
    let Some(key) = key(ctx.level, id, session, row) else { return Ok(()) };
    ctx.remove(&key)
}
