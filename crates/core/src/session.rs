//! Sessions: single sign-on at the authorization server (`sid`). Families can be bound to them.
//!
//! Revoking a session's subject, device or tenant ends the session, and with it all bound families.
//! The `index` module records the OAuth clients to notify when the session ends.
//!
//! A session is a *root*: the families and records that are *bound* to it end when it ends.
//! Ending it writes only the session's own row, because checking a bound family or record also
//! reads that row. No bound family outlives the session's absolute lifetime, so the session's row
//! exists as long as any reply may need it.

pub(crate) mod continuation;
pub(crate) mod create;
pub(crate) mod devices;
pub(crate) mod end;
mod index;
pub(crate) mod list;
mod row;
pub(crate) mod touch;

use bytes::Bytes;

use crate::codec::{decode_row, encode};
use crate::command::Proof;
use crate::context::Context;
use crate::context::expiry::SweepAction;
use crate::error::Error;
use crate::ids::{Position, SessionId, SubjectId, UnixMs};
use crate::reply::{Refusal, RevocationCause, RevokedBy};
use crate::revocation::liveness::Liveness;
use crate::revocation::{self, denial, outliving, predicate, roots, suspension};
use crate::rows::keys::{self, Root};
use crate::tables::RowsResult;
use crate::tenant::{Tenant, TenantRows};

pub(crate) use index::{IndexRow, bind};
pub(crate) use row::SessionRow;
use row::{clear_expired_data, expiry_revocation, next_visit};

/// A session's row as loaded from storage, with the revocation or suspension that applies to it.
pub(crate) struct LoadedSession {
    key: Vec<u8>,
    /// The row's bytes before any change.
    bytes: Bytes,
    pub(crate) row: SessionRow,
    /// The session's earliest revocation. If the session is not revoked, this is its suspension, if
    /// any.
    pub(crate) revoked: Option<RevokedBy>,
}

impl LoadedSession {
    fn liveness(&self, now: UnixMs) -> Liveness {
        self.row.liveness(self.revoked.as_ref(), now)
    }

    /// Returns the revocation or expiry that ended the session, in the form that its bound families
    /// and records report. Returns `None` if the session is active or only suspended.
    pub(crate) fn ended(&self, now: UnixMs) -> Option<RevokedBy> {
        self.row.ended(self.revoked.as_ref(), now)
    }
}

/// Decodes a session's row. If a predicate (a revocation by criteria) matches the session, the
/// returned row is marked as revoked, even if the background sweep has not stored that mark yet.
pub(crate) fn read(tenant: &Tenant, session: &SessionId, bytes: &Bytes) -> RowsResult<SessionRow> {
    let mut row: SessionRow = decode_row(bytes)?;
    row.check();
    if row.own_revocation.is_none() && !tenant.active_predicates.is_empty() {
        row.own_revocation =
            predicate::find_active_match(tenant, &row.matched_fields(session), &row.roots(session));
    }
    Ok(row)
}

/// Loads a session, and looks up the revocations and suspensions of its roots. Returns `None` if
/// the session doesn't exist or is past its retention.
pub(crate) fn load(rows: TenantRows<'_>, session: &SessionId) -> RowsResult<Option<LoadedSession>> {
    let key = keys::session(rows.id(), session);
    let Some(bytes) = rows.tables.get(&key)? else { return Ok(None) };
    let row = read(rows.tenant, session, &bytes)?;
    if rows.now >= row.forgotten_at() {
        return Ok(None);
    }

    // Don't use `roots::revoked_by`. The roots include this session, so that cutoffs can match its
    // id, and that function would load the session again.
    let revoking_cutoff = revocation::find_cutoff(rows, &row.roots(session))?;
    let client = None;
    let suspended_by = suspension::suspended_by(rows, Some(row.subject.as_str()), client)?;
    let revoked =
        roots::earliest(roots::earliest(row.own_revocation.clone(), revoking_cutoff), suspended_by);
    Ok(Some(LoadedSession { key, bytes, row, revoked }))
}

/// Returns whether a session exists and has not ended. A suspended session has not ended.
pub(crate) fn is_live(rows: TenantRows<'_>, session: &SessionId) -> RowsResult<bool> {
    let loaded_session = load(rows, session)?;
    Ok(loaded_session.is_some_and(|loaded| loaded.ended(rows.now).is_none()))
}

/// Returns a session's earliest revocation, even if the session is past its retention. Ignores
/// expiry and suspensions. `bound_at` is the position at which a family or record was bound to the
/// session; a session created after it merely reuses the id, and is ignored.
pub(crate) fn permanent_revocation(
    rows: TenantRows<'_>,
    session: &SessionId,
    bound_at: Position,
) -> RowsResult<Option<RevokedBy>> {
    let Some(bytes) = rows.tables.get(&keys::session(rows.id(), session))? else {
        // The row is gone, but `visit` may have left a denial for the session's access tokens.
        let denial = denial::in_force(rows, &keys::denied_root(rows.id(), Root::Session(session)))?;
        return Ok(denial.map(|denial| denial.to_revocation(RevocationCause::Session)));
    };

    let row = read(rows.tenant, session, &bytes)?;
    if row.created > bound_at {
        return Ok(None);
    }

    let cutoff = revocation::find_cutoff(rows, &row.roots(session))?;
    Ok(roots::earliest(row.own_revocation, cutoff))
}

/// Garbage-collects a session. Clears its payload and attributes one retention period after it
/// ended, and has its row removed once no token can depend on it.
pub(crate) fn visit(ctx: &mut Context<'_>, key: &[u8], bytes: &Bytes) -> RowsResult<SweepAction> {
    let mut row: SessionRow = decode_row(bytes)?;
    let tenant_id = keys::parse_tenant(key).expect("a session's row key contains its tenant");
    let session = keys::parse_session(key).expect("a session's row key contains its id");

    // Access tokens can outlive their session. Keep the row while it is needed for them.
    if let Some(until) =
        outliving::retained_until(ctx, &tenant_id, row.own_revocation.as_ref(), row.ends_at())?
    {
        index::extend_retention(
            ctx,
            index::subject_entry_key(&tenant_id, &row.subject, &session),
            until,
        )?;
        return Ok(SweepAction::Reschedule(until, None));
    }

    if ctx.now >= row.forgotten_at() {
        outliving::store_denial(ctx, &tenant_id, Root::Session(&session), row.idle_expires_at)?;
        devices::remove(ctx, &tenant_id, &session, &row)?;
        return Ok(SweepAction::Remove);
    }

    let has_changed = clear_expired_data(&mut row, ctx.now);
    let changed_row = has_changed.then(|| encode(&row));
    Ok(SweepAction::Reschedule(next_visit(&row, ctx.now), changed_row))
}

/// Returns why a session has ended (logout, revocation, expiry or removal), or `None` if it hasn't.
/// `bound_at` is the log position at which a family or record was bound to the session. A session
/// created after it merely reuses the id, so the original session counts as removed.
///
/// ```text
///  position 10  session S is created
///  position 20  record R is bound to S       bound_at = 20
///  position 30  S has ended, and is removed
///  position 40  a new session gets S's id    R stays ended, because 40 is after bound_at
/// ```
pub(crate) fn ended(
    rows: TenantRows<'_>,
    session: &SessionId,
    bound_at: Position,
) -> RowsResult<Option<RevokedBy>> {
    let loaded_session = load(rows, session)?;
    Ok(match loaded_session.filter(|loaded| loaded.row.created <= bound_at) {
        Some(loaded) => loaded.ended(rows.now),
        // The time at which a removed session ended is unknown, so report 0.
        None => Some(expiry_revocation(UnixMs::default())),
    })
}

/// Returns the details of a user's authentication with its time filled in; the default is now.
/// Refuses a time that is further in the future than clock skew explains.
fn resolve_proof(ctx: &Context<'_>, proof: &Proof) -> Result<Proof, Error> {
    let at = proof.at.unwrap_or(ctx.now);
    if ctx.caller_clock()?.is_future(at.into()) {
        let problem = "lies in the future: send when the user signed in, in milliseconds";
        return Err(Refusal::invalid("proof.at_unix_ms", problem).into());
    }
    Ok(Proof { at: Some(at.min(ctx.now)), ..proof.clone() })
}

/// Returns a session's revocation or suspension, or `None` if it is active or does not exist.
pub(crate) fn revoked_by(
    rows: TenantRows<'_>,
    session: &SessionId,
) -> RowsResult<Option<RevokedBy>> {
    let loaded_session = load(rows, session)?;
    Ok(loaded_session.and_then(|loaded| loaded.revoked))
}

/// Loads a session for binding a family or record of `subject`. Refuses an ended session.
///
/// A suspended session is also returned, because its suspension applies to the new family or
/// record, too.
pub(crate) fn load_for_binding(
    rows: TenantRows<'_>,
    session: &SessionId,
    subject: &SubjectId,
) -> Result<LoadedSession, Error> {
    let loaded_session = load(rows, session)?;
    let retained_session =
        loaded_session.filter(|loaded| loaded.liveness(rows.now) != Liveness::Gone);
    let loaded_session = retained_session.ok_or(Refusal::SessionDead { by: None })?;
    if let Some(by) = loaded_session.ended(rows.now) {
        return Err(Refusal::SessionDead { by: Some(by) }.into());
    }

    if loaded_session.row.subject != *subject {
        // Don't reword this text: it is stored in the replicated state, and nodes of earlier
        // releases must produce the same bytes.
        let problem = "is another subject's: bind to a session of the family's own subject";
        return Err(Refusal::invalid("session", problem).into());
    }
    Ok(loaded_session)
}
