//! The limits of a view: which tokens are too old for it, and whether events are missing.
//!
//! A view drops an entry when all access tokens that obey `access_ttl_max` and predate the entry
//! have expired. From then on it can't check an older token. So the *horizon* is the newest entry
//! that has expired. Each entry stores an expiry computed from the settings at the time, so setting
//! changes need no history. Expiry times increase with position.

use serde::{Deserialize, Serialize};

use super::feed::{self, FeedEntry, Horizon};
use super::report;
use crate::codec::read_row;
use crate::context::Context;
use crate::ids::{Position, TenantId, UnixMs};
use crate::limits;
use crate::rows::keys;
use crate::rows::meta::Meta;
use crate::tables::{ReadTables, RowsResult, TablesError};
use crate::tenant::Tenant;

/// The point up to which the sweep has truncated a tenant's feed. Updated with each removal.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FeedStart {
    /// The position and the time of the newest removed entry.
    pub(crate) removed: Position,
    pub(crate) removed_at: UnixMs,
    /// An earlier release may have removed entries from before this time without a trace.
    pub(crate) recorded_since: UnixMs,
    /// All streams had received the entries up to this position at `checked_at`.
    pub(crate) delivered: Position,
    pub(crate) checked_at: UnixMs,
}

impl FeedStart {
    pub(crate) fn load(tables: &dyn ReadTables, id: &TenantId) -> RowsResult<Self> {
        Ok(read_row(tables, &keys::feed_start(id))?.unwrap_or_default())
    }
}

/// Starts tracking feed removals for a tenant that an earlier release created.
pub(super) fn begin_recording(ctx: &mut Context<'_>, id: &TenantId) -> RowsResult<()> {
    let recorded_since = ctx.now.minus(limits::FEED_RETENTION);
    ctx.write(keys::feed_start(id), &FeedStart { recorded_since, ..FeedStart::default() })
}

/// Returns whether a revocation is in force whose events a sweep has yet to write.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn is_incomplete(tables: &dyn ReadTables, id: &TenantId) -> Result<bool, TablesError> {
    let (from, to) = keys::tenant_range(keys::kind::PREDICATE, id);
    Ok(!tables.scan(&from, &to, 1)?.is_empty()
        || report::views_pending_since(tables, id)?.is_some())
}

/// Follows the horizon for one watcher, and reads the feed only when an entry may have expired.
/// It must be replaced when the clock is set back.
#[derive(Debug, Default)]
pub struct HorizonCursor {
    horizon: Horizon,
    next_search_at: UnixMs,
}

impl HorizonCursor {
    /// Returns the horizon of a view that has dropped all entries that had expired by `now`.
    ///
    /// # Errors
    /// Returns [`TablesError`] if the underlying store fails.
    pub fn advance(
        &mut self,
        tables: &dyn ReadTables,
        meta: &Meta,
        id: &TenantId,
        now: UnixMs,
    ) -> Result<Horizon, TablesError> {
        let start = FeedStart::load(tables, id)?;
        self.advance_past(start.removed, start.removed_at);
        if now >= self.next_search_at {
            self.search(tables, id, meta.position, now)?;
        }
        // Revocations write no event for a login whose tokens should all have expired.
        let ttl = Tenant::load(tables, id)?
            .filter(|tenant| tenant.older_tokens_until <= now)
            .map_or(limits::ACCESS_TTL_MAX, |tenant| tenant.settings.access_ttl_max);
        let expired = now.minus(ttl).minus(limits::ACCESS_SKEW);
        Ok(Horizon { issued_at: self.horizon.issued_at.max(expired), ..self.horizon })
    }

    fn advance_past(&mut self, position: Position, at: UnixMs) {
        if position > self.horizon.position {
            self.horizon = Horizon { issued_at: at.plus(limits::ACCESS_SKEW), position };
        }
    }

    /// Advances past the expired entries up to `last`. Uses binary search, since they may span a
    /// day.
    fn search(
        &mut self,
        tables: &dyn ReadTables,
        id: &TenantId,
        mut last: Position,
        now: UnixMs,
    ) -> RowsResult<()> {
        let entry_after = |position| -> RowsResult<Option<FeedEntry>> {
            Ok(feed::entries(tables, id, position, 1)?.pop())
        };
        while let Some(next) = entry_after(self.horizon.position)? {
            if now < next.until {
                self.next_search_at = next.until;
                break;
            }
            self.advance_past(next.position, next.at);
            let middle = Position(next.position.0.midpoint(last.0));
            match entry_after(middle)?.filter(|entry| entry.until <= now) {
                Some(entry) => self.advance_past(entry.position, entry.at),
                None => last = middle,
            }
        }
        Ok(())
    }
}
