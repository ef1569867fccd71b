//! Streams: the receivers of a tenant's revocation events, with delivery method and progress.
//!
//! A stream's progress is stored under `keys::heard`, and has two parts. The receiver has
//! acknowledged all events up to `through`. The list `ahead` contains the later events that it has
//! acknowledged out of order.
//!
//! The events come from the feed (see [`crate::revocation::feed`]), so the store only keeps each
//! receiver's progress. This is part of the replicated state, so any node can continue the
//! delivery. The feed is kept longer for a receiver that is offline: see `retention`.

use crate::codec::{decode_row, encode, read_row, read_rows};
use crate::command::Suspendable;
use crate::context::Context;
use crate::error::{ApplyResult, Error};
use crate::ids::{ClientId, StreamId, TenantId, UnixMs};
use crate::limits;
use crate::reply::{Refusal, Success};
use crate::revocation::suspension;
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, TablesError};

pub use super::retention::has_missed_events;
pub use crate::command::signals::stream::{
    AcknowledgeEvents, AcknowledgedEvents, Delivery, EventPosition, SetStream, Status,
    StoredStream, Stream,
};

/// Returns a stream of a tenant, and its delivery progress.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn load(
    tables: &dyn ReadTables,
    tenant: &TenantId,
    id: &StreamId,
) -> Result<Option<(StoredStream, AcknowledgedEvents)>, TablesError> {
    let Some(stream) = read_row(tables, &keys::stream(tenant, id))? else { return Ok(None) };
    Ok(Some((stream, read_row(tables, &keys::heard(tenant, id))?.unwrap_or_default())))
}

/// Returns whether a tenant has reached its limit of streams.
fn is_at_capacity(tables: &dyn ReadTables, tenant: &TenantId) -> Result<bool, TablesError> {
    let (from, to) = keys::tenant_range(kind::STREAM, tenant);
    Ok(tables.scan(&from, &to, limits::STREAMS_MAX)?.len() == limits::STREAMS_MAX)
}

/// Returns all streams of a tenant, by id: at most [`limits::STREAMS_MAX`].
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn list_for_tenant(
    tables: &dyn ReadTables,
    tenant: &TenantId,
) -> Result<Vec<(StreamId, StoredStream)>, TablesError> {
    let stream_key_range = keys::tenant_range(kind::STREAM, tenant);
    read_rows(tables, stream_key_range, limits::STREAMS_MAX, keys::parse_stream)
}

/// A stream with its tenant and id.
pub type NamedStream = ((TenantId, StreamId), StoredStream);

/// Returns up to `rows_max` streams of all tenants, after `after`.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn page(
    tables: &dyn ReadTables,
    after: Option<&(TenantId, StreamId)>,
    rows_max: usize,
) -> Result<Vec<NamedStream>, TablesError> {
    let (first, to) = keys::all(kind::STREAM);
    let from = after.map_or(first, |(tenant, id)| keys::successor(&keys::stream(tenant, id)));
    let parse_ids = |key: &[u8]| keys::parse_tenant(key).zip(keys::parse_stream(key));
    read_rows(tables, (from, to), rows_max, parse_ids)
}

/// Returns whether the OAuth client that owns a stream is suspended.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn is_client_suspended(
    tables: &dyn ReadTables,
    tenant: &TenantId,
    client: &str,
) -> Result<bool, TablesError> {
    let Ok(client) = ClientId::new(client) else { return Ok(false) };
    suspension::has_row(tables, tenant, &Suspendable::Client(client))
}

/// Applies `SetStream`: creates, replaces or deletes a stream, if the version matches.
pub(crate) fn set(ctx: &mut Context<'_>, command: &SetStream) -> ApplyResult {
    command.check()?;
    let SetStream { tenant, id, stream, version } = command;

    let key = keys::stream(tenant, id);
    let stored_stream: Option<StoredStream> = read_row(ctx.tables, &key)?;
    // Version 0 means that the stream doesn't exist, both in the command and in the reply.
    let stored_version = stored_stream.as_ref().map_or(0, |stored| stored.version);
    Refusal::check_version(Some(*version), stored_version)?;

    let progress_key = keys::heard(tenant, id);
    let Some(stream) = stream else {
        if stored_stream.is_none() {
            return Err(Refusal::NotFound.into());
        }
        ctx.remove(&key)?;
        ctx.remove(&progress_key)?;
        return Ok(Success::StreamSet { version: 0 });
    };

    ctx.tenant(tenant)?.ok_or(Refusal::TenantUnknown)?;
    if stored_stream.is_none() && is_at_capacity(ctx.tables, tenant)? {
        evict_abandoned(ctx, tenant)?;
    }

    let old_status = stored_stream.map_or(Status::Disabled, |stored| stored.stream.status);
    let updated_stream = StoredStream { stream: stream.clone(), version: version + 1 };
    ctx.write(key, &updated_stream)?;

    // A new or previously disabled stream only receives the events after this command.
    if old_status == Status::Disabled {
        let through = EventPosition::last_in_command(ctx.position);
        ctx.write(progress_key, &AcknowledgedEvents { through, at: ctx.now, ahead: Vec::new() })?;
    }

    Ok(Success::StreamSet { version: updated_stream.version })
}

/// Makes room for a new stream by deleting the one that has gone longest without acknowledging
/// events. Fails if every candidate has acknowledged within [`limits::STREAM_ABANDONED_AFTER`].
/// Eviction is needed because some receivers create a stream at every start and never delete it.
fn evict_abandoned(ctx: &mut Context<'_>, tenant: &TenantId) -> Result<(), Error> {
    let mut oldest_stream: Option<(UnixMs, StreamId)> = None;
    for (id, stored) in list_for_tenant(ctx.tables, tenant)? {
        // Never evict a back-channel logout stream, because an operator has created it.
        if matches!(stored.stream.delivery, Delivery::Logout { .. }) {
            continue;
        }
        let Some((_, acknowledged)) = load(ctx.tables, tenant, &id)? else { continue };

        let is_abandoned = acknowledged.at.passed(limits::STREAM_ABANDONED_AFTER, ctx.now);
        let is_oldest = oldest_stream.as_ref().is_none_or(|(at, _)| acknowledged.at < *at);
        if is_abandoned && is_oldest {
            oldest_stream = Some((acknowledged.at, id));
        }
    }

    let Some((_, id)) = oldest_stream else {
        return Err(Refusal::limit("STREAMS_MAX", limits::STREAMS_MAX).into());
    };
    ctx.remove(&keys::stream(tenant, &id))?;
    Ok(ctx.remove(&keys::heard(tenant, &id))?)
}

/// Applies `AcknowledgeEvents`: advances a stream's delivery progress.
pub(crate) fn acknowledge(
    ctx: &mut Context<'_>,
    AcknowledgeEvents { tenant, id, acknowledged }: &AcknowledgeEvents,
) -> ApplyResult {
    let key = keys::heard(tenant, id);
    let Some(old_row) = ctx.tables.get(&key)? else { return Err(Refusal::NotFound.into()) };
    let previous_progress: AcknowledgedEvents = decode_row(&old_row)?;

    // Merge the acknowledgements with the stored ones, so that progress never moves backwards.
    let (through, at) = (previous_progress.through, previous_progress.at)
        .max((acknowledged.through, acknowledged.at));
    let mut ahead = [&previous_progress.ahead[..], &acknowledged.ahead[..]].concat();
    ahead.retain(|event| *event > through);
    ahead.sort_unstable();
    ahead.dedup();
    // Store only a limited number of out-of-order acknowledgements. The events whose
    // acknowledgements are dropped will be sent again.
    ahead.truncate(limits::ACKNOWLEDGED_AHEAD_MAX);

    let merged_progress = AcknowledgedEvents { through, at, ahead };
    if merged_progress != previous_progress {
        ctx.put(key, Some(&old_row), encode(&merged_progress));
    }
    Ok(Success::Acknowledged)
}
