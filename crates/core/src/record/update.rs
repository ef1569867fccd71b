//! `UpdateRecord`: changes the given fields of a record, and leaves all others unchanged: its
//! expiry, index keys and roots.
//!
//! An update without any fields only signals that the record is in use. It restarts the idle
//! lifetime but keeps the version, so that other callers' conditional updates don't fail. A
//! consumed record is never changed.
//!
//! The row stores the log positions of its last change (`rooted`) and, if that differs, of the
//! command that set its expiry (`end_set`):
//!
//! ```text
//!  position 10  put with a lifetime   rooted = 10, end_set = None
//!  position 20  update the value      rooted = 20, end_set = 10
//!  position 30  update the lifetime   rooted = 30, end_set = None
//! ```

use super::put::{ends_at, index_keys};
use super::{LoadedRecord, RecordPath};
use crate::command::UpdateRecord;
use crate::context::Context;
use crate::context::level::Level;
use crate::error::Outcome;
use crate::reply::{Done, Refusal};
use crate::tenant::Tenant;

pub(crate) fn update(ctx: &mut Context<'_>, tenant: &Tenant, command: &UpdateRecord) -> Outcome {
    command.check()?;

    let loaded = super::load(ctx.tenant_rows(tenant), &command.kind, &command.key)?;
    let loaded = loaded.filter(|loaded| loaded.matches_creation(command.created));
    if let Some(row) = loaded.as_ref().and_then(LoadedRecord::tombstone)
        && let Some(at) = row.consumed_at
    {
        return Err(Refusal::Already { at, family: row.family }.into());
    }
    if let Some(by) = loaded.as_ref().and_then(|loaded| loaded.active_suspension(ctx.now)) {
        return Err(Refusal::Suspended(by.clone()).into());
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
        return Ok(Done::RecordPut { version: old.version });
    }

    let mut row = old.clone();
    if command.has_changes() {
        row.version = row.version.saturating_add(1);
        // All roots of the record are active, so none has been replaced by a new session or family
        // with the same id. It is therefore safe to advance `rooted`.
        row.rooted = ctx.position;
    }
    if let Some(value) = &command.value {
        row.value = value.clone();
    }
    if let Some(index) = &command.index {
        row.index = index_keys(Some(old), index, ctx.position);
    }
    if new_expiry.is_some() {
        row.expires_at = new_expiry;
        // `last` is the absolute expiry, beyond which renewals can't extend the idle lifetime.
        row.last = if row.idle.is_some() { new_expiry } else { None };
    }

    // Record in `end_set` the position of the command that set the expiry, so that the expiry can
    // be corrected if the clock is set back. `None` means that this position equals `row.rooted`.
    if ctx.level >= Level::OF_EXACT_CLOCK_CORRECTION {
        if new_expiry.is_some() {
            row.end_set = None;
            row.is_end_absolute = command.ends_at.is_some();
        } else if command.has_changes() && old.expires_at.is_some() {
            row.end_set = old.end_set.or(Some(old.rooted));
        }
    }

    row.renew(ctx.now, ctx.level);
    let path = RecordPath { id: &tenant.id, kind: &command.kind, key: &command.key };
    super::write(ctx, path, Some((&loaded.bytes, old)), Some(&row))?;
    Ok(Done::RecordPut { version: row.version })
}
