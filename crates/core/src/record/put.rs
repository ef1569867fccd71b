//! `PutRecord`: creates a record, replaces it if it has the expected version, or writes it
//! unconditionally.
//!
//! A put first checks the caller's conditions, then builds the new row, and writes it unless it
//! would already be revoked. That depends on the row's *origin*: the oldest position in the log
//! among its creation, its authentication, its session's authentication and its source's origin.
//!
//! ```text
//!  10  Alice's password is checked
//!  20  Alice is revoked
//!  30  put for Alice, with authenticated_at = 10   refused: origin 10 is before 20
//! ```

use std::sync::Arc;

use super::{IndexKey, LoadedRecord, LoginMark, RecordPath, RecordRow, history, kind, logins};
use crate::command::{OnExpiry, PutCondition, PutRecord, RecordKey};
use crate::context::Context;
use crate::context::level::Level;
use crate::error::{ApplyResult, Error};
use crate::ids::{DurationMs, KeyDigest, Position, RecordKind, UnixMs};
use crate::planted::PlantedFault;
use crate::reply::{Refusal, RevokedBy, Success};
use crate::request::admission;
use crate::revocation::roots::FirstRevocation;
use crate::revocation::{predicate, roots};
use crate::tables::RowsResult;
use crate::tenant::{Tenant, TenantRows};
use crate::{limits, session};

pub(crate) fn put(ctx: &mut Context<'_>, tenant: &Tenant, command: &PutRecord) -> ApplyResult {
    let tenant_id = &tenant.id;
    command.check()?;
    admission::check_authenticated_at(command.authenticated_at, ctx.position)?;

    let loaded = super::load(ctx.tenant_rows(tenant), &command.kind, &command.key)?;
    check_replaceable(loaded.as_ref(), ctx, command)?;

    let previous_row = loaded.as_ref().and_then(|loaded| loaded.visible_row(ctx.now));
    let keep_after_expiry =
        kind::settings(ctx.tables, tenant_id, &command.kind)?.on_expiry == OnExpiry::Keep;
    let ends_at = ends_at(ctx, command.lifetime, command.ends_at)?;
    let mut row = new_row(ctx, previous_row, command, keep_after_expiry, ends_at);
    let rows = ctx.tenant_rows(tenant);
    let mut first = FirstRevocation::new(ctx.level);
    if let Some(source) = &command.made_from {
        inherit_from_source(ctx, tenant, source, &mut row, &mut first)?;
    } else if let Some(authenticated_at) = command.authenticated_at {
        first.search(|| find_for_new_login(rows, authenticated_at, &row, previous_row))?;
    }
    first.refuse_if_decided()?;

    inherit_from_session(rows, &mut row)?;
    if row.login.is_some() {
        // A login always has an authentication, so that `RequireReauthentication` applies to it.
        row.authenticated_at.get_or_insert(row.origin);
    }

    search_revocations(rows, &command.kind, &row, loaded.as_ref(), &mut first)?;
    first.refuse_if_found()?;

    let old = loaded.as_ref().map(|loaded| (&loaded.bytes, &loaded.row));
    let path = RecordPath { id: tenant_id, kind: &command.kind, key: &command.key };
    super::write(ctx, path, old, Some(&row))?;
    history::emit_put(ctx, path, previous_row, &row);
    Ok(Success::RecordPut { version: row.version })
}

/// Returns a predicate that is newer than the authentication, and matches a record that becomes a
/// user's login. A record that already was this user's login was compared itself.
fn find_for_new_login(
    rows: TenantRows<'_>,
    authenticated_at: Position,
    row: &RecordRow,
    previous: Option<&RecordRow>,
) -> Result<Option<RevokedBy>, Error> {
    let Some(fields) = row.matched_fields() else { return Ok(None) };
    let previous_fields = previous.and_then(RecordRow::matched_fields);
    if previous_fields.is_some_and(|previous| previous.subject == fields.subject) {
        return Ok(None);
    }
    predicate::find_for_login_in_progress(rows, authenticated_at, fields, &row.roots())
}

/// Moves the record's authentication and origin back to its session's authentication, if that is
/// earlier.
fn inherit_from_session(rows: TenantRows<'_>, row: &mut RecordRow) -> Result<(), Error> {
    let Some(session_id) = &row.roots.session else { return Ok(()) };
    let Some(session) = session::load(rows, session_id)? else { return Ok(()) };

    let session_auth = session.row.authenticated_at;
    let record_auth = row.authenticated_at.unwrap_or(session_auth);
    row.authenticated_at = Some(record_auth.min(session_auth));
    row.origin = row.origin.min(session_auth);
    Ok(())
}

/// Adds to `first` whatever would revoke or suspend a new row from the start. `stored` is the
/// record that has the same key, whether or not it is still active.
fn search_revocations(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    row: &RecordRow,
    stored: Option<&LoadedRecord>,
    first: &mut FirstRevocation,
) -> Result<(), Error> {
    let tenant = rows.tenant;
    let previous_row = stored.and_then(|stored| stored.visible_row(rows.now));

    // If a predicate (a revocation by IP address, for example) has revoked the stored login, a
    // request that began before that revocation must not write the login back.
    let predicate = stored.and_then(|stored| stored.row.revoking_predicate(tenant));
    first.search(|| RowsResult::Ok(predicate.filter(|by| row.origin < by.position)))?;

    first.search(|| -> Result<_, Error> {
        Ok(roots::revoked_by(rows, &logins::new_roots(rows, kind, row, previous_row)?)?)
    })?;

    // After a restore, also refuse a new record that derives from a code or authentication from
    // before the restore. That code or login may have been revoked after the backup.
    let restore = tenant.restored.as_ref().filter(|restored| {
        restored.ends_record(row.origin) && previous_row.is_none() && !row.is_permanent()
    });
    Ok(first.search(|| RowsResult::Ok(restore.map(|restored| restored.to_revocation())))?)
}

/// Checks that the command may write to this key, given its conditions and the stored record. A
/// consumed or suspended record can't be replaced.
fn check_replaceable(
    loaded: Option<&LoadedRecord>,
    ctx: &Context<'_>,
    command: &PutRecord,
) -> Result<(), Refusal> {
    // With `created`, the caller targets the record that was created at that log position, and not
    // a later record under the same key.
    if command.created.is_some()
        && !loaded.is_some_and(|record| record.matches_creation(command.created))
    {
        return Err(Refusal::NotFound);
    }

    if let Some(row) = loaded.and_then(LoadedRecord::tombstone)
        && let Some(at) = row.consumed_at
    {
        return Err(Refusal::Already { at, family: row.family });
    }
    if let Some(suspension) = loaded.and_then(|loaded| loaded.active_suspension(ctx.now)) {
        return Err(Refusal::Suspended(suspension.clone()));
    }

    let Some(row) = loaded.and_then(|loaded| loaded.visible_row(ctx.now)) else {
        let expects_record =
            command.created.is_some() || matches!(command.when, PutCondition::Version(_));
        return if expects_record { Err(Refusal::NotFound) } else { Ok(()) };
    };
    match command.when {
        PutCondition::Absent => Err(Refusal::AlreadyExists),
        PutCondition::Version(version)
            if row.version != version && !PlantedFault::BlindPut.is_planted() =>
        {
            Err(Refusal::VersionMismatch { version: row.version })
        }
        _ => Ok(()),
    }
}

/// Returns a record's expiry: the caller's absolute time, or else now plus `lifetime`.
pub(super) fn ends_at(
    ctx: &Context<'_>,
    lifetime: Option<DurationMs>,
    ends_at: Option<UnixMs>,
) -> Result<Option<UnixMs>, Refusal> {
    let Some(at) = ends_at else { return Ok(lifetime.map(|lifetime| ctx.now.plus(lifetime))) };
    if at <= ctx.now {
        return Err(Refusal::Expired { absolute: at, idle: at });
    }
    if at > ctx.now.plus(limits::RECORD_LIFETIME_MAX) {
        let problem = "is more than 400 days ahead, in milliseconds";
        return Err(Refusal::invalid("expires_at_unix_ms", problem));
    }
    Ok(Some(at))
}

/// Returns the index keys, each with the position at which it was added to the record.
pub(super) fn index_keys(
    previous: Option<&RecordRow>,
    index: &[KeyDigest],
    position: Position,
) -> Vec<IndexKey> {
    let indexed_since = |digest: &KeyDigest| {
        let existing =
            previous.and_then(|row| row.index.iter().find(|existing| existing.digest == *digest));
        existing.map_or(position, |existing| existing.since)
    };
    index.iter().map(|digest| IndexKey { digest: *digest, since: indexed_since(digest) }).collect()
}

/// Copies the origin and grant of the record `source` to `row`, which is derived from it. Refuses
/// if the source is missing, and adds its revocations to `first`. It is usually a consumed code.
fn inherit_from_source(
    ctx: &Context<'_>,
    tenant: &Tenant,
    source: &RecordKey,
    row: &mut RecordRow,
    first: &mut FirstRevocation,
) -> Result<(), Error> {
    // If the source's kind limits failed lookups, accept only a consumed source. Otherwise callers
    // could use this command to guess keys without being counted.
    let limits_failed_lookups =
        kind::settings(ctx.tables, &tenant.id, &source.kind)?.attempts.is_some();
    let loaded = super::load(ctx.tenant_rows(tenant), &source.kind, &source.key)?;
    let is_usable = |record: &LoadedRecord| {
        record.tombstone().is_some() || !limits_failed_lookups && record.is_unexpired(ctx.now)
    };
    let source_kind = &source.kind;
    let Some(LoadedRecord { row: source, .. }) = loaded.filter(is_usable) else {
        return Err(Refusal::NotFound.into());
    };

    let rows = ctx.tenant_rows(tenant);
    first.search(|| super::revoked_by(rows, source_kind, &source))?;

    // A predicate can't match a code, which has no address yet, so compare the login that the code
    // creates. A source that is a login was compared itself.
    let is_new_login = row.version == 1 && source.login.is_none();
    if is_new_login && let Some(fields) = row.matched_fields() {
        first.search(|| predicate::find_for_code(rows, &source, fields, &row.roots()))?;
    }

    // A login that moves to another record keeps what predicates compare: its age, and its address
    // unless the caller knows a newer one.
    if let (Some(login), Some(source_login)) = (&mut row.login, &source.login)
        && row.roots.subject.is_some()
        && row.roots.subject == source.roots.subject
    {
        row.created_at = row.created_at.min(source.created_at);
        login.ip = login.ip.take().or_else(|| source_login.ip.clone());
    }

    row.origin = row.origin.min(source.origin);
    let authentication_times = row.authenticated_at.into_iter().chain(source.authenticated_at);
    row.authenticated_at = authentication_times.min();
    row.roots.grant = row.roots.grant.take().or(source.roots.grant);
    Ok(())
}

/// Builds the row to write. `previous` is the active record that it replaces, if any.
fn new_row(
    ctx: &Context<'_>,
    previous: Option<&RecordRow>,
    command: &PutRecord,
    keep_after_expiry: bool,
    ends_at: Option<UnixMs>,
) -> RecordRow {
    let position = ctx.position;
    let created = previous.map_or(position, |row| row.created);
    let origin = previous.map_or(position, |row| row.origin);

    let mut row = RecordRow {
        value: command.value.clone(),
        version: previous.map_or(0, |row| row.version).saturating_add(1),
        created,
        created_at: previous.map_or(ctx.now, |row| row.created_at),
        origin: origin.min(command.authenticated_at.unwrap_or(origin)),
        authenticated_at: command.authenticated_at,
        expires_at: ends_at,
        keep: keep_after_expiry,
        index: index_keys(previous, &command.index, position),
        roots: command.roots.clone(),
        last_write: position,
        family: command.family,
        preconditions: command.preconditions.clone(),
        consumed_at: None,
        deleted: false,
        value_kept: false,
        idle: command.idle,
        absolute_expiry: if command.idle.is_some() { ends_at } else { None },
        expiry_write: None,
        is_end_absolute: command.ends_at.is_some() && ctx.level >= Level::OF_EXACT_CLOCK_CORRECTION,
        renewed_at: None,
        login: new_login_mark(previous, command),
    };
    row.renew(ctx.now, ctx.level);
    row
}

fn new_login_mark(previous: Option<&RecordRow>, command: &PutRecord) -> Option<LoginMark> {
    let login = command.login.as_ref()?;

    // An address is personal data, and an erasure can only find it through a subject.
    let mut ip = None;
    if command.roots.subject.is_some() {
        ip = login.ip.clone().or_else(|| previous_ip_of_same_owner(previous?, command));
    }

    Some(LoginMark { ip, anonymous: login.anonymous, revoked: None })
}

fn previous_ip_of_same_owner(previous: &RecordRow, command: &PutRecord) -> Option<Arc<str>> {
    if previous.roots.subject != command.roots.subject {
        return None;
    }
    previous.login.as_ref()?.ip.clone()
}
