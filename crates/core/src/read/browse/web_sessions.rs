//! Lists the records and Redis keys of a subject, in which web frameworks keep their sessions.
//!
//! A Redis key's name is often the session's cookie, so neither names nor values leave this file.

use std::sync::Arc;

use crate::error::Error;
use crate::ids::{ClientId, DeviceId, SubjectId, TenantId, UnixMs};
use crate::reply::RevokedBy;
use crate::revocation::roots;
use crate::rows::keys::subject::NameDigest;
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, RowsResult};
use crate::tenant::{Tenant, TenantRows};
use crate::{record, redis};

/// Where a web session is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WebSessionStore {
    /// The web session is stored in a record.
    Records,
    /// The web session is stored in a key of the Redis protocol.
    Redis,
}

/// An unexpired record or Redis key that belongs to a subject, so that the subject's logout revokes
/// it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WebSession {
    /// The hash under which the history of logins lists the session. It grants no access.
    pub history_id: [u8; 16],
    /// The record's kind, or the Redis key's database.
    pub location: String,
    /// The web session's OAuth client. Only records can have a client; Redis keys can't.
    pub client: Option<ClientId>,
    /// The web session's device. Only records can have a device; Redis keys can't.
    pub device: Option<DeviceId>,
    /// When the web session was created. Only known for records, not for Redis keys.
    pub created_at: Option<UnixMs>,
    /// When the session expires.
    pub ends_at: Option<UnixMs>,
    /// The revocation or suspension of the session, if any.
    pub ended_by: Option<RevokedBy>,
    /// The owner's last known IP address. Only records that are marked as logins have one.
    pub ip: Option<Arc<str>>,
    /// Whether this is a record that isn't a login itself, such as a code or an access token.
    pub is_auxiliary: bool,
}

/// Scans up to `rows_max` rows after the first `offset`. Returns their web sessions, and whether
/// more rows follow. Paging uses an offset, because a key cursor would reveal a session's name.
///
/// # Errors
/// [`Error::Refused`] if the tenant doesn't exist, and [`Error::Failed`] if the rows can't be read.
pub fn web_sessions(
    tables: &dyn ReadTables,
    now: UnixMs,
    (tenant_id, subject): (&TenantId, &SubjectId),
    store: WebSessionStore,
    (offset, rows_max): (usize, usize),
) -> Result<(Vec<WebSession>, bool), Error> {
    let tenant = Tenant::require(tables, tenant_id)?;
    let rows = tenant.rows(tables, now);

    let kind = if store == WebSessionStore::Records { kind::RECORD } else { kind::REDIS_KEY };
    let (from, to) =
        keys::range(keys::subject::entries(tenant_id, NameDigest::from_subject(subject), kind));
    let entries = tables.scan(&from, &to, offset + rows_max + 1)?;

    let mut sessions = Vec::new();
    for (entry, _) in entries.iter().skip(offset).take(rows_max) {
        let Some(key) = keys::subject::target(entry, subject) else { continue };
        let session =
            if kind == kind::RECORD { from_record(rows, &key) } else { from_redis_key(rows, &key) };
        let history_id = record::history::login_id(&key).0;
        sessions.extend(session?.map(|session| WebSession { history_id, ..session }));
    }
    Ok((sessions, entries.len() > offset + rows_max))
}

fn from_record(rows: TenantRows<'_>, key: &[u8]) -> RowsResult<Option<WebSession>> {
    let Some((_, kind, digest)) = keys::record::parse_record(key) else { return Ok(None) };
    let Some(loaded) = record::load(rows, &kind, &digest)? else { return Ok(None) };

    let ended_by = record::revoked_by(rows, &kind, &loaded.row)?;
    // Ordinary reads hide revoked and suspended records, but this listing includes them.
    let is_blocked_or_visible = ended_by.is_some() || loaded.visible_row(rows.now).is_some();
    let is_listed =
        is_blocked_or_visible && loaded.is_unexpired(rows.now) && loaded.row.consumed_at.is_none();

    Ok(is_listed.then(|| WebSession {
        // A placeholder, which `web_sessions` replaces.
        history_id: [0; 16],
        location: kind.to_string(),
        is_auxiliary: record::owner::classify(&kind, &loaded.row).is_none(),
        ip: loaded.row.login.and_then(|mark| mark.ip),
        client: loaded.row.roots.client,
        device: loaded.row.roots.device,
        created_at: Some(loaded.row.created_at),
        ends_at: loaded.row.expires_at,
        ended_by,
    }))
}

fn from_redis_key(rows: TenantRows<'_>, key: &[u8]) -> RowsResult<Option<WebSession>> {
    let Some(db) = keys::redis::RedisKey::parse(key).map(|key| key.db) else { return Ok(None) };
    let Some(key_header) = redis::unexpired_head(rows, db, key)? else { return Ok(None) };
    let Some(owner) = &key_header.owner else { return Ok(None) };

    let ends_at = key_header.end.map(|end| end.at);
    let ended_by = roots::revoked_by(rows, &owner.roots())?;
    let location = format!("database {db}");
    Ok(Some(WebSession { location, ends_at, ended_by, ..WebSession::default() }))
}
