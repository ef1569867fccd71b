//! Queries for a session, a subject's sessions, and the OAuth clients of a session.
//!
//! The API's read operations call the public functions. An ended session stays visible to them for
//! [`limits::RETENTION`]. After that it is [`Liveness::Gone`], even if its row still exists.

use bytes::Bytes;

use super::{LoadedSession, index};
use crate::error::Error;
use crate::ids::{ClientId, SessionId, SubjectId, TenantId, UnixMs};
use crate::limits;
use crate::reply::{Page, Refusal, SessionView};
use crate::revocation::liveness::Liveness;
use crate::tables::{ReadTables, RowsResult};
use crate::tenant::{Tenant, TenantRows};

/// The most index pages that [`list_active`] reads: one page of results, and ten more to skip
/// ended sessions.
const ACTIVE_SCAN_PAGES_MAX: usize = 11;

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
    let loaded_session = load_visible(tables, now, tenant, session)?;
    Ok(view(session.clone(), loaded_session, now))
}

/// Returns a page of a subject's sessions, without their payloads. `after` is the cursor from the
/// previous page.
///
/// Ended and suspended sessions are only included if `include_ended` is set, and only within their
/// retention. At most `rows_max` sessions are visited, so a page may be short or empty although
/// another page follows.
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
    include_ended: bool,
) -> Result<Page<SessionView, SessionId>, Error> {
    let loaded_tenant = Tenant::require(tables, tenant)?;
    let limit = rows_max.clamp(1, limits::PAGE_ROWS_MAX) as usize;
    let tenant_rows = loaded_tenant.rows(tables, now);
    let (session_ids, has_more) = index::sessions(tenant_rows, subject, after, limit)?;
    let next = if has_more { session_ids.last().cloned() } else { None };

    let mut rows = Vec::new();
    for session in session_ids {
        let Some(loaded_session) = super::load(tenant_rows, &session)? else { continue };
        let is_listed = match loaded_session.liveness(now) {
            Liveness::Gone => false,
            Liveness::Active => true,
            Liveness::Revoked(_) | Liveness::Suspended(_) | Liveness::Expired { .. } => {
                include_ended
            }
        };
        if is_listed {
            rows.push(SessionView { payload: Bytes::new(), ..view(session, loaded_session, now) });
        }
    }

    Ok(Page { rows, next })
}

/// The result of a search for active sessions.
pub(crate) struct ActiveSessions {
    pub(crate) sessions: Vec<SessionId>,
    /// Whether the search stopped early, so that further active sessions may exist.
    pub(crate) is_truncated: bool,
}

/// Returns up to `limit` active or suspended sessions of a subject, for a revocation that must list
/// the sessions it ends. Stops early after [`ACTIVE_SCAN_PAGES_MAX`] pages of the index, or when
/// the command has spent its work budget.
pub(crate) fn list_active(
    rows: TenantRows<'_>,
    subject: &SubjectId,
    limit: usize,
) -> RowsResult<ActiveSessions> {
    let mut sessions = Vec::new();
    let mut after = None;
    for _ in 0..ACTIVE_SCAN_PAGES_MAX {
        let (session_ids, has_more) = index::sessions(rows, subject, after.as_ref(), limit)?;
        after = session_ids.last().cloned();

        for session in session_ids {
            if rows.tables.is_spent() {
                return Ok(ActiveSessions { sessions, is_truncated: true });
            }
            if !super::is_live(rows, &session)? {
                continue;
            }
            if sessions.len() == limit {
                return Ok(ActiveSessions { sessions, is_truncated: true });
            }
            sessions.push(session);
        }

        if !has_more {
            return Ok(ActiveSessions { sessions, is_truncated: false });
        }
    }
    Ok(ActiveSessions { sessions, is_truncated: true })
}

/// Returns a page of up to `rows_max` clients of a session. `after` is the cursor from the previous
/// page. Clients are sorted by the length of their names, then by bytes. They can be listed until
/// the session is past its retention.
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
    let loaded_session = load_visible(tables, now, tenant, session)?;
    let limit = rows_max.clamp(1, limits::PAGE_ROWS_MAX) as usize;
    let creation_position = loaded_session.row.created;
    let (rows, more) = index::clients(tables, tenant, session, creation_position, after, limit)?;
    let next = if more { rows.last().cloned() } else { None };
    Ok(Page { rows, next })
}

/// Loads a session that is active or still within its retention.
fn load_visible(
    tables: &dyn ReadTables,
    now: UnixMs,
    tenant: &TenantId,
    session: &SessionId,
) -> Result<LoadedSession, Error> {
    let loaded_tenant = Tenant::require(tables, tenant)?;
    let rows = loaded_tenant.rows(tables, now);
    let loaded_session = super::load(rows, session)?.ok_or(Refusal::NotFound)?;
    if loaded_session.liveness(now) == Liveness::Gone {
        return Err(Refusal::NotFound.into());
    }
    Ok(loaded_session)
}

/// Converts a stored session to the form that the API returns.
fn view(session: SessionId, loaded: LoadedSession, now: UnixMs) -> SessionView {
    let inactive_reason = loaded.liveness(now).refusal();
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
        dead: inactive_reason,
        proof: row.proof,
    }
}

/// Returns the session's subject if the user signed in to `client` during this session, or else
/// `None`.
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
    // Use `load`, because `load_visible` hides sessions that ended more than one retention period
    // ago. An OAuth client that was offline for that long must still receive its logout.
    let loaded_tenant = Tenant::require(tables, tenant)?;
    let loaded_session =
        super::load(loaded_tenant.rows(tables, now), session)?.ok_or(Refusal::NotFound)?;
    let has_client =
        index::has_client(tables, tenant, session, loaded_session.row.created, client)?;
    Ok(has_client.then_some(loaded_session.row.subject))
}
