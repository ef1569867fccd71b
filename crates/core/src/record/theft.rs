//! Thefts that a caller reports, because its framework rotates refresh tokens itself.
//!
//! A tenant's list of thefts contains no subjects, since an erasure doesn't reach that list. The
//! victim is looked up in the state instead. A stolen record is deleted, so a tombstone of the kind
//! [`VICTIM_KIND`] keeps its subject. Exports, erasures and the sweep treat it like any record.
//!
//! In this file, an [`Origin`] is the device and address from which the stolen token was presented.
//! It is unrelated to a row's `origin`, which is a position in the log.

use bytes::Bytes;

use super::{RecordPath, RecordRow, history};
use crate::codec::{decode_row, read_row};
use crate::command::{Origin, RecordRoots};
use crate::context::Context;
use crate::ids::{DeviceId, DurationMs, FamilyId, KeyDigest, RecordKind, SubjectId, TenantId};
use crate::reply::{EventKind, LoginEvent, LoginEventKind, Reuse, ReuseClass, RevocationCause};
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult, TablesError};

const VICTIM_KIND: &str = "jeton:theft";
/// How long the victim of a theft is stored. It is the default retention of the history of logins.
const VICTIM_RETENTION: DurationMs = DurationMs::from_secs(30 * 24 * 60 * 60);

/// Returns the owner of the stolen record that the history of logins lists under `login`.
///
/// # Errors
/// [`TablesError`] if the rows can't be read.
pub fn theft_victim(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    login: FamilyId,
) -> Result<Option<SubjectId>, TablesError> {
    let key = keys::record(tenant_id, VICTIM_KIND, &KeyDigest(login.0));
    Ok(read_row::<RecordRow>(tables, &key)?.and_then(|row| row.roots.subject))
}

/// Describes a reported token reuse by comparing the presenter (`origin`) with the `device` and
/// `ip` stored for the login. The cluster never saw the token, so its age and generation are
/// unknown.
pub(crate) fn describe(origin: &Origin, device: Option<&DeviceId>, ip: Option<&str>) -> Reuse {
    Reuse {
        class: ReuseClass::Ancestor,
        age: None,
        generation_gap: 0,
        same_device: origin
            .device
            .as_ref()
            .zip(device)
            .map(|(presented, stored)| presented == stored),
        same_ip: origin.ip.as_deref().zip(ip).map(|(presented, stored)| presented == stored),
        revoked: true,
    }
}

/// Emits the events for the theft of a record that has just been deleted, and stores its victim.
pub(super) fn report(
    ctx: &mut Context<'_>,
    path: RecordPath<'_>,
    row: &RecordRow,
    origin: &Origin,
) -> RowsResult<()> {
    let reason = None;
    let revocation = ctx.revocation(RevocationCause::Reuse, reason);
    let revoked_event = history::new_event(ctx, path, row, LoginEventKind::Revoked(revocation));
    let reuse = describe(origin, revoked_event.device.as_ref(), revoked_event.ip.as_deref());
    let no_family = None;
    ctx.event(path.id, no_family, EventKind::Reuse(reuse.clone()));

    let Some(subject) = &row.roots.subject else { return Ok(()) };
    store_victim(ctx, path.id, revoked_event.family, subject)?;
    let reuse_event = LoginEvent {
        device: origin.device.clone(),
        ip: origin.ip.clone(),
        kind: LoginEventKind::Reused(reuse),
        ..revoked_event.clone()
    };
    ctx.replies.login(path.id, subject, reuse_event);
    ctx.replies.login(path.id, subject, revoked_event);
    Ok(())
}

/// Writes the tombstone in which [`theft_victim`] finds `subject`. `login` is the id under which
/// the login history lists the stolen record. It has the type of a family id, but names no family.
fn store_victim(
    ctx: &mut Context<'_>,
    id: &TenantId,
    login: FamilyId,
    subject: &SubjectId,
) -> RowsResult<()> {
    let tombstone = RecordRow {
        version: 1,
        created: ctx.position,
        created_at: ctx.now,
        origin: ctx.position,
        last_write: ctx.position,
        roots: RecordRoots { subject: Some(subject.clone()), ..RecordRoots::default() },
        expires_at: Some(ctx.now.plus(VICTIM_RETENTION)),
        consumed_at: Some(ctx.now),
        deleted: true,
        ..RecordRow::default()
    };

    let kind = RecordKind::new(VICTIM_KIND).expect("the constant is a valid kind");
    let key = KeyDigest(login.0);
    let old_bytes: Option<Bytes> = ctx.tables.get(&keys::record(id, &kind, &key))?;
    let old_row: Option<RecordRow> = old_bytes.as_deref().map(decode_row).transpose()?;
    let old = old_bytes.as_ref().zip(old_row.as_ref());
    super::write(ctx, RecordPath { id, kind: &kind, key: &key }, old, Some(&tombstone))
}
