//! Emits sign-in and sign-out events to the login history, for records that represent logins. This
//! module writes no rows.
//!
//! An event names a family and an OAuth client. For a record, a hash of its row key stands for the
//! family, and its kind stands for a missing client. The record's own key never enters the history.

use sha2::{Digest as _, Sha256};

use super::owner::{self, Ownership};
use super::{RecordPath, RecordRow};
use crate::context::Context;
use crate::ids::{ClientId, FamilyId, SubjectId};
use crate::reply::{LoginEvent, LoginEventKind, RevocationCause};
use crate::rows::keys;

/// Returns the id under which the history lists the login with this row key.
pub(crate) fn login_id(row_key: &[u8]) -> FamilyId {
    FamilyId(*Sha256::digest(row_key).first_chunk().expect("a SHA-256 digest has 32 bytes"))
}

/// Emits the events of a put that replaces the active record `old`, if any, with `new`.
pub(super) fn emit_put(
    ctx: &mut Context<'_>,
    path: RecordPath<'_>,
    old: Option<&RecordRow>,
    new: &RecordRow,
) {
    if old.and_then(|old| login_subject(path, old)) == login_subject(path, new) {
        return;
    }

    // Older framework adapters don't mark their records as logins, so a put without `login` may
    // just continue the same login. It ends the login only if its value is empty, which is how
    // adapters log out.
    if let Some(old) = old
        && (new.login.is_some() || new.value.is_empty())
    {
        emit_end(ctx, path, old);
    }

    let is_new_owner = old.is_none_or(|old| old.roots.subject != new.roots.subject);
    if is_new_owner && let Some(subject) = login_subject(path, new) {
        let ends_at = new.absolute_expiry.or(new.expires_at).unwrap_or_default();
        let event = new_event(ctx, path, new, LoginEventKind::SignedIn(ends_at));
        ctx.replies.login(path.id, subject, event);
    }
}

/// Emits a revocation event for a record that the application has deleted, consumed or replaced, if
/// the record is a login.
pub(super) fn emit_end(ctx: &mut Context<'_>, path: RecordPath<'_>, row: &RecordRow) {
    if let Some(subject) = login_subject(path, row) {
        let reason = None;
        let revocation = ctx.revocation(RevocationCause::Session, reason);
        let event = new_event(ctx, path, row, LoginEventKind::Revoked(revocation));
        ctx.replies.login(path.id, subject, event);
    }
}

/// Builds an event with the record's stored device and IP address.
pub(super) fn new_event(
    ctx: &Context<'_>,
    path: RecordPath<'_>,
    row: &RecordRow,
    kind: LoginEventKind,
) -> LoginEvent {
    let kind_as_client =
        || ClientId::new(path.kind.as_str()).expect("all text ids have the same syntax");
    LoginEvent {
        position: ctx.position,
        at: ctx.now,
        family: login_id(&keys::record(path.id, path.kind, path.key)),
        client: row.roots.client.clone().unwrap_or_else(kind_as_client),
        device: row.roots.device.clone(),
        session: row.roots.session.clone(),
        ip: row.login.as_ref().and_then(|mark| mark.ip.clone()),
        kind,
        release: None,
    }
}

/// Returns the record's subject, if the record is a login and `PutRecord` has marked it as one.
fn login_subject<'a>(path: RecordPath<'_>, row: &'a RecordRow) -> Option<&'a SubjectId> {
    let is_marked_login =
        row.login.is_some() && owner::classify(path.kind, row) == Some(Ownership::Owned);
    row.roots.subject.as_ref().filter(|_| is_marked_login)
}
