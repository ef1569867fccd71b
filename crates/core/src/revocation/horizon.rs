//! Determines which access tokens are too old for a view to check, and whether the feed still lacks
//! events.
//!
//! The *feed* is a tenant's ordered list of revocations. A *view* is a resource server's local copy
//! of it, against which the server checks access tokens.
//!
//! A view discards a feed entry once all access tokens issued before it should have expired,
//! according to `access_ttl_max`. From then on, the view can't tell whether such a token was
//! revoked. The *horizon* is the start of the history that a view retains: the newest feed entry
//! that has expired.
//!
//! Each entry stores its expiry, computed from the settings at the time, so no history of settings
//! is needed. An entry with a later position never expires earlier.
//!
//! For example, with an `access_ttl_max` of one hour, and ignoring clock skew:
//!
//! ```text
//!  09:00  Alice is revoked at position 20   views deny her older tokens
//!  10:00  that feed entry expires           the horizon moves to position 20, and every
//!                                           token from before it is too old to check
//! ```

use serde::{Deserialize, Serialize};

use super::feed::{self, FeedEntry, Horizon};
use super::report;
use crate::codec::read_row;
use crate::context::Context;
use crate::ids::{Position, TenantId, UnixMs};
use crate::limits;
use crate::rows::keys;
use crate::rows::meta::StateMeta;
use crate::tables::{ReadTables, RowsResult, TablesError};
use crate::tenant::Tenant;

/// The point up to which the sweep has truncated a tenant's revocation feed. It is updated whenever
/// the sweep removes a feed entry.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FeedStart {
    /// The position of the newest feed entry that was removed. `removed_at` is that entry's time.
    pub(crate) removed: Position,
    pub(crate) removed_at: UnixMs,
    /// The time from which the removal of feed entries is tracked. An earlier release may have
    /// removed entries from before this time without recording it.
    pub(crate) recorded_since: UnixMs,
    /// The position up to which all streams had received the revocation feed at the time
    /// `checked_at`.
    pub(crate) delivered: Position,
    pub(crate) checked_at: UnixMs,
}

impl FeedStart {
    pub(crate) fn load(tables: &dyn ReadTables, tenant_id: &TenantId) -> RowsResult<Self> {
        Ok(read_row(tables, &keys::feed_start(tenant_id))?.unwrap_or_default())
    }
}

/// Starts recording which feed entries the sweep removes, for a tenant that an earlier release
/// created.
pub(super) fn begin_recording(ctx: &mut Context<'_>, tenant_id: &TenantId) -> RowsResult<()> {
    let recorded_since = ctx.now.minus(limits::FEED_RETENTION);
    ctx.write(keys::feed_start(tenant_id), &FeedStart { recorded_since, ..FeedStart::default() })
}

/// Returns whether the feed lacks events for a revocation that is already in force, because a
/// background sweep has not yet visited all affected logins.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn is_incomplete(tables: &dyn ReadTables, tenant_id: &TenantId) -> Result<bool, TablesError> {
    let (from, to) = keys::tenant_range(keys::kind::PREDICATE, tenant_id);
    Ok(!tables.scan(&from, &to, 1)?.is_empty()
        || report::views_pending_since(tables, tenant_id)?.is_some())
}

/// Tracks the horizon of one watcher's view, which is the start of the revocation history that the
/// view retains. It only reads the feed when another entry may have expired. Create a new cursor
/// when the clock is set back.
#[derive(Debug, Default)]
pub struct HorizonCursor {
    horizon: Horizon,
    /// When the first entry after the horizon expires, as of the last search that found one.
    next_search_at: UnixMs,
}

impl HorizonCursor {
    /// Returns the start of a view's retained history, once the view has discarded all feed entries
    /// that had expired by `now`.
    ///
    /// # Errors
    /// Returns [`TablesError`] if the underlying store fails.
    pub fn advance(
        &mut self,
        tables: &dyn ReadTables,
        meta: &StateMeta,
        tenant_id: &TenantId,
        now: UnixMs,
    ) -> Result<Horizon, TablesError> {
        let feed_start = FeedStart::load(tables, tenant_id)?;
        self.advance_past(feed_start.removed, feed_start.removed_at);
        if now >= self.next_search_at {
            self.skip_expired_entries(tables, tenant_id, meta.position, now)?;
        }

        // The horizon must also exclude tokens that are older than the maximum access token
        // lifetime. Revocations write no event for a login whose tokens should all have expired, so
        // a view can't know whether such an old token is revoked.
        let ttl = match Tenant::load(tables, tenant_id)? {
            // The setting only holds once the tokens issued under a higher setting have expired.
            Some(tenant) if tenant.older_tokens_until <= now => tenant.settings.access_ttl_max,
            _ => limits::ACCESS_TTL_MAX,
        };
        let oldest_issued_at = now.minus(ttl).minus(limits::ACCESS_SKEW);
        Ok(Horizon { issued_at: self.horizon.issued_at.max(oldest_issued_at), ..self.horizon })
    }

    fn advance_past(&mut self, position: Position, at: UnixMs) {
        if position > self.horizon.position {
            let issued_at = at.plus(limits::ACCESS_SKEW).max(self.horizon.issued_at);
            self.horizon = Horizon { issued_at, position };
        }
    }

    /// Moves the cursor past all expired feed entries up to the log position `search_end`. Uses
    /// binary search, because the feed may hold a whole day of expired entries.
    fn skip_expired_entries(
        &mut self,
        tables: &dyn ReadTables,
        tenant_id: &TenantId,
        mut search_end: Position,
        now: UnixMs,
    ) -> RowsResult<()> {
        let entry_after = |position| -> RowsResult<Option<FeedEntry>> {
            let watched = feed::watched_entries(tables, tenant_id, position, 1)?.pop();
            Ok(watched.map(|watched| watched.entry))
        };

        while let Some(next) = entry_after(self.horizon.position)? {
            if now < next.until {
                self.next_search_at = next.until;
                break;
            }
            self.advance_past(next.position, next.at);

            // Entries expire in order. If the one in the middle has expired, so have all before it.
            let middle = Position(next.position.0.midpoint(search_end.0));
            match entry_after(middle)?.filter(|entry| entry.until <= now) {
                Some(entry) => self.advance_past(entry.position, entry.at),
                None => search_end = middle,
            }
        }
        Ok(())
    }
}
