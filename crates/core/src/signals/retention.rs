//! Keeps the entries of the feed that a stream has yet to receive, for up to a week.
//!
//! The sweep records the newest entry that it removes, in the same command. So a receiver is only
//! notified of missed events if an entry that it had not received is really gone.

use bytes::Bytes;

use super::stream::{self, Acknowledged, Status};
use crate::codec::{decode_row, read_row};
use crate::context::Context;
use crate::context::expiry::VisitResult;
use crate::context::level::{self, Level};
use crate::ids::{DurationMs, Position, TenantId, UnixMs};
use crate::revocation::feed::{self, Change, FeedRow};
use crate::revocation::horizon::FeedStart;
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult, TablesError};

/// How long an entry is kept for a stream that has not received it.
const UNDELIVERED_KEPT: DurationMs = DurationMs::from_secs(7 * 24 * 60 * 60);
/// The interval between sweep visits to an undelivered entry.
const VISIT_INTERVAL: DurationMs = DurationMs::from_secs(24 * 60 * 60);
/// The minimum interval between the sweep's reads of a tenant's stream progress.
const PROGRESS_INTERVAL: DurationMs = DurationMs::from_secs(60);

/// Called by the sweep for an entry of the feed.
pub(crate) fn visit(ctx: &mut Context<'_>, key: &[u8], bytes: &Bytes) -> RowsResult<VisitResult> {
    let row: FeedRow = decode_row(bytes)?;
    if ctx.now < row.ends_at() || ctx.level < Level::OF_COMPLETE_FEED {
        return Ok(VisitResult::at(row.ends_at(), ctx.now));
    }
    let names = keys::tenant_of(key).zip(keys::feed_position(key));
    let (id, position) = names.expect("only keys of the feed are of its kind");
    let mut start = FeedStart::load(ctx.tables, &id)?;
    if start.delivered < position && start.checked_at.passed(PROGRESS_INTERVAL, ctx.now) {
        start.delivered = delivered(ctx, &id)?;
        start.checked_at = ctx.now;
    }
    let kept_until = row.at.plus(UNDELIVERED_KEPT);
    let is_needed = start.delivered < position && ctx.now < kept_until;
    let result = if is_needed && !names_erased_subject(ctx.tables, key, bytes)? {
        VisitResult::Later(kept_until.min(ctx.now.plus(VISIT_INTERVAL)), None)
    } else {
        start.removed = start.removed.max(position);
        start.removed_at = start.removed_at.max(row.at);
        VisitResult::Remove
    };
    ctx.write(keys::feed_start(&id), &start)?;
    Ok(result)
}

/// Returns the position up to which no stream of the tenant needs the feed.
fn delivered(ctx: &Context<'_>, id: &TenantId) -> RowsResult<Position> {
    let mut delivered = ctx.position;
    for (name, kept) in stream::of_tenant(ctx.tables, id)? {
        if kept.stream.status != Status::Disabled
            && let Some(progress) = read_row::<Acknowledged>(ctx.tables, &keys::heard(id, &name))?
        {
            delivered = delivered.min(progress.through.before_it());
        }
    }
    Ok(delivered)
}

/// Returns whether a row is a feed entry that names an erased subject. An erasure guarantees a
/// deadline for removing the name, so nothing may delay the entry's removal.
pub(crate) fn names_erased_subject(
    tables: &dyn ReadTables,
    key: &[u8],
    bytes: &Bytes,
) -> RowsResult<bool> {
    let Some(id) = keys::tenant_of(key).filter(|_| key[0] == keys::kind::FEED) else {
        return Ok(false);
    };
    let row: FeedRow = decode_row(bytes)?;
    for subject in row.changes.iter().filter_map(Change::subject) {
        if tables.get(&keys::erased(&id, subject))?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether the feed may have lost events that a stream with this progress has not received.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn has_missed_events(
    tables: &dyn ReadTables,
    tenant: &TenantId,
    progress: &Acknowledged,
    now: UnixMs,
) -> Result<bool, TablesError> {
    if feed::reaches_back_to(progress.at, now) {
        return Ok(false);
    }
    let start = FeedStart::load(tables, tenant)?;
    Ok(level::in_force(tables)? < Level::OF_COMPLETE_FEED
        || feed::is_undone(progress.at, now)
        || progress.at <= start.recorded_since
        || progress.through.before_it() < start.removed)
}
