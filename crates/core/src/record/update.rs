//! `UpdateRecord`: changes the given fields of a record, and leaves all others unchanged: its
//! expiry, index keys and roots.
//!
//! An update without any fields only signals that the record is in use. It restarts the idle
//! lifetime but keeps the version, so that other callers' conditional updates don't fail. A
//! consumed record is never changed.
//!
//! The row stores the log positions of its last change (`last_write`) and, if that differs, of the
//! command that set its expiry (`expiry_write`):
//!
//! ```text
//!  position 10  put with a lifetime   last_write = 10, expiry_write = None
//!  position 20  update the value      last_write = 20, expiry_write = 10
//!  position 30  update the lifetime   last_write = 30, expiry_write = None
//! ```

use super::put::{ends_at, index_keys};
use super::{LoadedRecord, RecordPath, RecordRow};
use crate::command::UpdateRecord;
use crate::context::Context;
use crate::context::level::Level;
use crate::error::ApplyResult;
use crate::ids::UnixMs;
use crate::reply::{Refusal, Success};
use crate::tenant::Tenant;

pub(crate) fn update(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &UpdateRecord,
) -> ApplyResult {
    command.check()?;

    let loaded = super::load(ctx.tenant_rows(tenant), &command.kind, &command.key)?;
    // If the caller gave the record's creation position, ignore other records under the same key.
    let loaded = loaded.filter(|loaded| loaded.matches_creation(command.created));
    if let Some(row) = loaded.as_ref().and_then(LoadedRecord::tombstone)
        && let Some(at) = row.consumed_at
    {
        return Err(Refusal::Already { at, family: row.family }.into());
    }
    if let Some(suspension) = loaded.as_ref().and_then(|loaded| loaded.active_suspension(ctx.now)) {
        return Err(Refusal::Suspended(suspension.clone()).into());
    }
    let Some(loaded) = loaded.filter(|loaded| loaded.visible_row(ctx.now).is_some()) else {
        return Err(Refusal::NotFound.into());
    };

    let old = &loaded.row;
    Refusal::check_version(command.version, old.version)?;
    let new_expiry = ends_at(ctx, command.lifetime, command.ends_at)?;
    if new_expiry.is_none()
        && let Some(at) = old.expires_at
        && ctx.now >= at
    {
        // The record has expired, and is only kept until a caller collects it. An update without a
        // new expiry does not make it valid again.
        return Err(Refusal::Expired { absolute: at, idle: at }.into());
    }

    if !command.has_changes() && !old.needs_renewal(ctx.now) {
        return Ok(Success::RecordPut { version: old.version });
    }

    let row = updated_row(ctx, old, command, new_expiry);
    let path = RecordPath { id: &tenant.id, kind: &command.kind, key: &command.key };
    super::write(ctx, path, Some((&loaded.bytes, old)), Some(&row))?;
    Ok(Success::RecordPut { version: row.version })
}

/// Returns the row with the command's changes, and with its idle lifetime restarted.
fn updated_row(
    ctx: &Context<'_>,
    old: &RecordRow,
    command: &UpdateRecord,
    new_expiry: Option<UnixMs>,
) -> RecordRow {
    let mut row = old.clone();
    if command.has_changes() {
        row.version = row.version.saturating_add(1);
        // All roots of the record are active, so none has been replaced by a new session or family
        // with the same id. It is therefore safe to advance `last_write`.
        row.last_write = ctx.position;
    }
    if let Some(value) = &command.value {
        row.value = value.clone();
    }
    if let Some(index) = &command.index {
        row.index = index_keys(Some(old), index, ctx.position);
    }
    if new_expiry.is_some() {
        row.expires_at = new_expiry;
        row.absolute_expiry = if row.idle.is_some() { new_expiry } else { None };
    }

    // Record in `expiry_write` the position of the command that set the expiry, so that the expiry
    // can be corrected if the clock is set back. `None` means that this position equals
    // `row.last_write`.
    if ctx.level >= Level::OF_EXACT_CLOCK_CORRECTION {
        if new_expiry.is_some() {
            row.expiry_write = None;
            row.is_end_absolute = command.ends_at.is_some();
        } else if command.has_changes() && old.expires_at.is_some() {
            row.expiry_write = old.expiry_write.or(Some(old.last_write));
        }
    }

    row.renew(ctx.now, ctx.level);
    row
}
