//! Reads of sessions, one by one and in pages.

use bytes::Bytes;

use super::{LoadedSession, index};
use crate::error::Error;
use crate::ids::{ClientId, SessionId, SubjectId, TenantId, UnixMs};
use crate::limits;
use crate::reply::{Page, Refusal, SessionView};
use crate::revocation::liveness::Liveness;
use crate::tables::{ReadTables, RowsResult};
use crate::tenant::{Tenant, TenantRows};

/// Returns a session, including the cause if it has ended.
///
/// # Errors
/// Returns [`Refusal::TenantUnknown`], a storage error, or [`Refusal::NotFound`] if the session
/// never existed or ended more than [`limits::RETENTION`] ago.
pub fn session(
    tables: &dyn ReadTables,
    now: UnixMs,
    tenant: &TenantId,
    session: &SessionId,
) -> Result<SessionView, Error> {
    let loaded = known(tables, now, tenant, session)?;
    Ok(view(session.clone(), loaded, now))
}

/// Returns the sessions of a subject after `after`, without their payloads. It visits up to
/// `rows_max` rows. Ended sessions are only included if `ended` is set, and until their retention
/// has passed. So a page may contain fewer rows, or none, although another page follows.
///
/// # Errors
/// Returns [`Refusal::TenantUnknown`] or a storage error.
pub fn sessions(
    tables: &dyn ReadTables,
    now: UnixMs,
    tenant: &TenantId,
    subject: &SubjectId,
    after: Option<&SessionId>,
    rows_max: u32,
    ended: bool,
) -> Result<Page<SessionView, SessionId>, Error> {
    let known = Tenant::known(tables, tenant)?;
    let most = rows_max.clamp(1, limits::PAGE_ROWS_MAX) as usize;
    let look = known.rows(tables, now);
    let (names, more) = index::sessions(look, subject, after, most)?;
    let next = names.last().filter(|_| more).cloned();
    let mut rows = Vec::new();
    for session in names {
        let Some(loaded) = super::load(look, &session)? else { continue };
        let shown = match loaded.liveness(now) {
            Liveness::Gone => false,
            Liveness::Alive => true,
            _ => ended,
        };
        if shown {
            rows.push(SessionView { payload: Bytes::new(), ..view(session, loaded, now) });
        }
    }
    Ok(Page { rows, next })
}

/// Returns up to `limit` active sessions of a subject, and whether there may be more. Stops after
/// skipping about ten times `limit` ended sessions, or when the budget is exhausted.
pub(crate) fn open(
    rows: TenantRows<'_>,
    subject: &SubjectId,
    most: usize,
) -> RowsResult<(Vec<SessionId>, bool)> {
    let mut open = Vec::new();
    let mut after = None;
    for _ in 0..=10 {
        let (names, more) = index::sessions(rows, subject, after.as_ref(), most)?;
        after = names.last().cloned();
        for session in names {
            if rows.tables.is_spent() {
                return Ok((open, true));
            }
            if super::lives(rows, &session)? {
                if open.len() == most {
                    return Ok((open, true));
                }
                open.push(session);
            }
        }
        if !more {
            return Ok((open, false));
        }
    }
    Ok((open, true))
}

/// Returns up to `rows_max` clients of a session after `after`. Sorted by the length of their
/// names, then by bytes. Available as long as the session.
///
/// # Errors
/// Fails if the tenant or session is unknown, or storage fails.
pub fn session_clients(
    tables: &dyn ReadTables,
    now: UnixMs,
    tenant: &TenantId,
    session: &SessionId,
    after: Option<&ClientId>,
    rows_max: u32,
) -> Result<Page<ClientId, ClientId>, Error> {
    let loaded = known(tables, now, tenant, session)?;
    let most = rows_max.clamp(1, limits::PAGE_ROWS_MAX) as usize;
    let created = loaded.row.created;
    let (rows, more) = index::clients(tables, tenant, session, created, after, most)?;
    let next = rows.last().filter(|_| more).cloned();
    Ok(Page { rows, next })
}

/// Loads a session that is active or still within its retention.
fn known(
    tables: &dyn ReadTables,
    now: UnixMs,
    tenant: &TenantId,
    session: &SessionId,
) -> Result<LoadedSession, Error> {
    let known = Tenant::known(tables, tenant)?;
    let rows = known.rows(tables, now);
    let loaded = super::load(rows, session)?;
    let loaded = loaded.filter(|loaded| loaded.liveness(now) != Liveness::Gone);
    Ok(loaded.ok_or(Refusal::NotFound)?)
}

fn view(session: SessionId, loaded: LoadedSession, now: UnixMs) -> SessionView {
    let dead = loaded.liveness(now).refusal();
    let row = loaded.row;
    SessionView {
        session,
        subject: row.subject,
        device: row.device,
        attributes: row.attributes,
        payload: row.payload,
        version: row.version,
        clients: row.clients,
        created: row.created,
        created_at: row.created_at,
        authenticated_at: row.authenticated_at,
        touched_at: row.touched_at,
        expires_at: row.expires_at,
        idle_expires_at: row.idle_expires_at,
        dead,
        proof: row.proof,
    }
}

/// Returns the subject of a session if the user signed in to this client in it.
///
/// # Errors
/// Fails if the tenant or session is unknown, or storage fails.
pub fn signed_in(
    tables: &dyn ReadTables,
    now: UnixMs,
    tenant: &TenantId,
    session: &SessionId,
    client: &ClientId,
) -> Result<Option<SubjectId>, Error> {
    // A client that was offline may receive its logout long after the session ended.
    let known = Tenant::known(tables, tenant)?;
    let loaded = super::load(known.rows(tables, now), session)?.ok_or(Refusal::NotFound)?;
    let has = index::has_client(tables, tenant, session, loaded.row.created, client)?;
    Ok(has.then_some(loaded.row.subject))
}
