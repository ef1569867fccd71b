//! Keeps the entries of the feed that a stream has yet to receive, for up to a week.
//!
//! The *feed* is a tenant's list of revocations, in log order. A *stream* delivers it to one
//! receiver. If two streams have acknowledged the positions 20 and 50, the sweep (the garbage
//! collector) removes an expired entry at 10, but keeps one at 30.
//!
//! When the sweep removes a feed entry, it records the entry's position in the same command. A
//! receiver is therefore only notified of missed events if an entry that it had not received was
//! actually removed.

use bytes::Bytes;

use super::stream::{self, AcknowledgedEvents, Status};
use crate::codec::{decode_row, read_row};
use crate::context::Context;
use crate::context::expiry::SweepAction;
use crate::context::level::{self, Level};
use crate::ids::{DurationMs, Position, TenantId, UnixMs};
use crate::revocation::feed::{self, Change, FeedRow};
use crate::revocation::horizon::FeedStart;
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult, TablesError};

/// The longest time for which a feed entry is kept because a stream has not received it.
const UNDELIVERED_RETENTION: DurationMs = DurationMs::from_secs(7 * 24 * 60 * 60);
/// How often the sweep checks an expired feed entry that is only kept because a stream has not
/// received it.
const UNDELIVERED_SWEEP_INTERVAL: DurationMs = DurationMs::from_secs(24 * 60 * 60);
/// How long the sweep caches the delivery progress of a tenant's streams before reading it again.
const PROGRESS_CHECK_INTERVAL: DurationMs = DurationMs::from_secs(60);

/// Tells the sweep whether to remove a feed entry, or when to check it again. An expired entry is
/// kept for up to [`UNDELIVERED_RETENTION`] while a stream has not received it.
pub(crate) fn visit(ctx: &mut Context<'_>, key: &[u8], bytes: &Bytes) -> RowsResult<SweepAction> {
    let row: FeedRow = decode_row(bytes)?;
    // At older feature levels, an entry expires regardless of the streams' progress.
    if ctx.now < row.ends_at() || ctx.level < Level::OF_COMPLETE_FEED {
        return Ok(SweepAction::from_expiry(row.ends_at(), ctx.now));
    }

    let tenant_id = keys::parse_tenant(key).expect("a feed entry's key contains its tenant");
    let position = keys::feed_position(key).expect("a feed entry's key contains its position");

    // If the cached progress shows that a stream has not received this entry, reload the progress
    // of all streams, at most once per `PROGRESS_CHECK_INTERVAL`.
    let mut feed_start = FeedStart::load(ctx.tables, &tenant_id)?;
    if feed_start.delivered < position
        && feed_start.checked_at.passed(PROGRESS_CHECK_INTERVAL, ctx.now)
    {
        feed_start.delivered = delivered_position(ctx, &tenant_id)?;
        feed_start.checked_at = ctx.now;
    }

    let retained_until = row.at.plus(UNDELIVERED_RETENTION);
    let awaits_delivery = feed_start.delivered < position && ctx.now < retained_until;
    let result = if awaits_delivery && !names_erased_subject(ctx.tables, key, bytes)? {
        SweepAction::Reschedule(retained_until.min(ctx.now.plus(UNDELIVERED_SWEEP_INTERVAL)), None)
    } else {
        feed_start.removed = feed_start.removed.max(position);
        feed_start.removed_at = feed_start.removed_at.max(row.latest_at());
        SweepAction::Remove
    };

    ctx.write(keys::feed_start(&tenant_id), &feed_start)?;
    Ok(result)
}

/// Returns the position up to which all of the tenant's streams have acknowledged the feed.
/// Disabled streams are ignored.
fn delivered_position(ctx: &Context<'_>, tenant_id: &TenantId) -> RowsResult<Position> {
    let mut delivered_through = ctx.position;
    for (stream_id, stored) in stream::list_for_tenant(ctx.tables, tenant_id)? {
        // The row under `keys::heard` holds the stream's acknowledgements.
        if stored.stream.status != Status::Disabled
            && let Some(progress) =
                read_row::<AcknowledgedEvents>(ctx.tables, &keys::heard(tenant_id, &stream_id))?
        {
            delivered_through = delivered_through.min(progress.through.last_complete_command());
        }
    }
    Ok(delivered_through)
}

/// Returns whether a row is a feed entry that names an erased subject. An erasure must remove the
/// subject's name by a deadline, so such an entry must never be kept longer than usual.
pub(crate) fn names_erased_subject(
    tables: &dyn ReadTables,
    key: &[u8],
    bytes: &Bytes,
) -> RowsResult<bool> {
    let Some(tenant_id) = keys::parse_tenant(key) else { return Ok(false) };
    if key[0] != keys::kind::FEED {
        return Ok(false);
    }

    let row: FeedRow = decode_row(bytes)?;
    for subject in row.changes.iter().filter_map(Change::subject) {
        if tables.get(&keys::erased(&tenant_id, subject))?.is_some() {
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
    progress: &AcknowledgedEvents,
    now: UnixMs,
) -> Result<bool, TablesError> {
    if feed::reaches_back_to(progress.at, now) {
        return Ok(false);
    }

    // The stream lags by more than the feed's guaranteed retention. Assume that it has missed
    // events, unless `FeedStart` proves that the stream had received every entry that the sweep has
    // removed.
    let start = FeedStart::load(tables, tenant)?;
    let was_clock_set_back = feed::is_undone(progress.at, now);
    let predates_removal_tracking = progress.at <= start.recorded_since;
    Ok(level::in_force(tables)? < Level::OF_COMPLETE_FEED
        || was_clock_set_back
        || predates_removal_tracking
        || progress.through.last_complete_command() < start.removed)
}
