//! The two indexes of sessions: the sessions of a subject, and the clients of a session.
//!
//! ```text
//!  BySubject │ subject │ session      made with the session
//!  Clients   │ session │ client       made with the first family of a client that is bound to it,
//!                                     or when `TouchSession` adds the client
//! ```
//!
//! An index entry is written in the same log entry that creates its session or adds its client, and
//! it expires with the session. Expired entries, and those of an earlier session with the same id,
//! are ignored even before the sweep removes them. Thanks to the index of clients, ending a session
//! finds the clients to notify without reading any family.

use serde::{Deserialize, Serialize};

use super::{LoadedSession, SessionRow};
use crate::codec::{decode_row, encode, read_row};
use crate::context::{Context, expiry};
use crate::error::Error;
use crate::ids::{ClientId, Position, SessionId, SubjectId, TenantId, UnixMs};
use crate::limits;
use crate::reply::Refusal;
use crate::rows::keys::{self, SessionIndex};
use crate::tables::{PagedScan, ReadTables, RowsResult};
use crate::tenant::TenantRows;

/// An entry of a session index.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IndexRow {
    /// The log position at which the entry's session was created. It distinguishes that session
    /// from another one with the same id.
    pub(crate) session: Position,
    /// When the session, and this entry with it, can be removed.
    pub(crate) forgotten_at: UnixMs,
}

/// Returns the key of a session in the index of its subject.
pub(super) fn subject_entry_key(
    tenant_id: &TenantId,
    subject: &SubjectId,
    session: &SessionId,
) -> Vec<u8> {
    let prefix = keys::session_index(tenant_id, SessionIndex::BySubject, subject.as_str());
    keys::session_entry(prefix, session.as_str())
}

/// Writes the session index entry `key` for `session`. Returns `false` if that entry already
/// existed for the same session.
pub(super) fn insert_entry(
    ctx: &mut Context<'_>,
    key: Vec<u8>,
    session: &SessionRow,
) -> RowsResult<bool> {
    // An entry of an earlier session may still exist if the sweep has not removed it yet.
    let old_row = ctx.tables.get(&key)?;
    let existing_entry: Option<IndexRow> =
        old_row.as_ref().map(|row| decode_row(row)).transpose()?;
    if existing_entry.is_some_and(|existing| existing.session == session.created) {
        return Ok(false);
    }

    let row = IndexRow { session: session.created, forgotten_at: session.forgotten_at() };
    expiry::put(ctx, key, old_row.as_ref(), &row, row.forgotten_at)?;
    Ok(true)
}

/// Extends an index entry's retention to at least `until`, to match its session's.
pub(super) fn extend_retention(
    ctx: &mut Context<'_>,
    key: Vec<u8>,
    until: UnixMs,
) -> RowsResult<()> {
    match read_row::<IndexRow>(ctx.tables, &key)? {
        Some(entry) if entry.forgotten_at < until => {
            ctx.write(key, &IndexRow { forgotten_at: until, ..entry })
        }
        _ => Ok(()),
    }
}

/// Adds `client` to a session, because one of the client's families is bound to it.
///
/// Fails without changing anything if the session already has the maximum number of clients.
pub(crate) fn bind(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    session: &SessionId,
    mut loaded: LoadedSession,
    client: &ClientId,
) -> Result<(), Error> {
    let is_new_client = add_client(ctx, tenant_id, session, &mut loaded.row, client)?;
    if is_new_client {
        ctx.put(loaded.key, Some(&loaded.bytes), encode(&loaded.row));
    }
    Ok(())
}

/// Adds a client to a session. The caller must write `row`. Returns whether the client is new.
pub(super) fn add_client(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    session: &SessionId,
    row: &mut SessionRow,
    client: &ClientId,
) -> Result<bool, Error> {
    let prefix = keys::session_index(tenant_id, SessionIndex::Clients, session.as_str());
    let key = keys::session_entry(prefix, client.as_str());
    if has_client(ctx.tables, tenant_id, session, row.created, client)? {
        return Ok(false);
    }
    if row.clients as usize >= limits::SESSION_CLIENTS_MAX {
        return Err(Refusal::limit("SESSION_CLIENTS_MAX", limits::SESSION_CLIENTS_MAX).into());
    }

    insert_entry(ctx, key, row)?;
    row.clients += 1;
    Ok(true)
}

/// Returns whether the user has signed in to `client` during a session. `creation_position`
/// distinguishes the session from earlier ones with the same id.
pub(super) fn has_client(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    session: &SessionId,
    creation_position: Position,
    client: &ClientId,
) -> RowsResult<bool> {
    let prefix = keys::session_index(tenant_id, SessionIndex::Clients, session.as_str());
    let entry: Option<IndexRow> = read_row(tables, &keys::session_entry(prefix, client.as_str()))?;
    Ok(entry.is_some_and(|entry| entry.session == creation_position))
}

/// Returns a page of up to `limit` clients of a session, and whether more follow. `after` is the
/// last client of the previous page. Clients are sorted by the length of their ids, then by bytes.
pub(super) fn clients(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    session: &SessionId,
    creation_position: Position,
    after: Option<&ClientId>,
    limit: usize,
) -> RowsResult<(Vec<ClientId>, bool)> {
    let prefix = keys::session_index(tenant_id, SessionIndex::Clients, session.as_str());
    let after = after.map(ClientId::as_str);
    let (listed_ids, has_more) =
        page(tables, &prefix, after, limit, |row| row.session == creation_position)?;
    Ok((listed_ids.iter().filter_map(|id| ClientId::new(id).ok()).collect(), has_more))
}

/// Returns a page of up to `limit` sessions of a subject, and whether more follow. `after` is the
/// last session of the previous page. Sessions past their retention are omitted.
pub(super) fn sessions(
    rows: TenantRows<'_>,
    subject: &SubjectId,
    after: Option<&SessionId>,
    limit: usize,
) -> RowsResult<(Vec<SessionId>, bool)> {
    let prefix = keys::session_index(rows.id(), SessionIndex::BySubject, subject.as_str());
    let after = after.map(SessionId::as_str);
    let (listed_ids, has_more) =
        page(rows.tables, &prefix, after, limit, |row| rows.now < row.forgotten_at)?;
    Ok((listed_ids.iter().filter_map(|id| SessionId::new(id).ok()).collect(), has_more))
}

/// Returns the session or client ids in up to `limit` index entries under `prefix`, and whether
/// more follow. Starts after the id `after`, and skips entries that fail `is_current`.
fn page(
    tables: &dyn ReadTables,
    prefix: &[u8],
    after: Option<&str>,
    limit: usize,
    is_current: impl Fn(&IndexRow) -> bool,
) -> RowsResult<(Vec<String>, bool)> {
    let (mut from, to) = keys::range(prefix.to_vec());
    if let Some(after) = after {
        from = keys::successor(&keys::session_entry(from, after));
    }

    let mut listed_ids = Vec::new();
    let mut pages = PagedScan::new((from, to), limit + 1);
    while let Some(page) = pages.next(tables)? {
        for (key, row) in page {
            if let Some(id) = keys::parse_session_entry(prefix, &key)
                && is_current(&decode_row(&row)?)
            {
                if listed_ids.len() == limit {
                    return Ok((listed_ids, true));
                }
                listed_ids.push(id.to_owned());
            }
        }
    }

    Ok((listed_ids, false))
}
