//! The feed: all changes that a resource server's view of revocations needs, in order and without
//! gaps.
//!
//! ```text
//!  FEED ‖ tenant ‖ log position  ──►  time, expiry of all earlier access tokens, changes
//! ```
//!
//! Every command that revokes something writes one row with its own position, together with its
//! other writes. Rotations write none. So the feed is part of the replicated state, and a reader
//! can continue at any node from its last position. A row is kept for at least
//! [`limits::FEED_RETENTION`], and until all access tokens that were issued before it have expired.
//! So the kept rows and the suspensions are a complete snapshot of everything in force.
//!
//! Whether a reader can resume from a position depends only on the time of that position, and not
//! on which rows still exist. The sweep's progress therefore never affects a response.
//!
//! A [`Change`] is one item of the feed, such as a cutoff. A command queues its changes in
//! `ctx.changes`, and the state machine calls `record` when the command has run.

use serde::{Deserialize, Serialize};

use crate::codec::{decode_row, read_row, read_rows};
use crate::context::caller_clock::CallerClock;
use crate::context::subject_index::{self, NameDigest};
use crate::context::{Context, clock, expiry};
use crate::ids::{DurationMs, Position, TenantId, UnixMs};
use crate::limits;
use crate::planted::PlantedFault;
use crate::revocation::horizon::FeedStart;
pub use crate::revocation::horizon::{HorizonCursor, is_incomplete};
use crate::revocation::report;
use crate::revocation::suspension::{self, SuspensionRow};
use crate::rows::keys::{self, kind};
use crate::rows::meta::StateMeta;
use crate::tables::{ReadTables, TablesError};

pub(crate) use jeton_types::feed::retention_end;
pub use jeton_types::feed::{Change, Ended, FeedEntry, Horizon};

/// The stored value of a feed entry. The row's key contains the position.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename = "FeedRow")]
pub(crate) struct FeedRow {
    pub(crate) at: UnixMs,
    /// The time by which all access tokens that were issued before this feed entry will have
    /// expired.
    pub(crate) until: UnixMs,
    pub(crate) changes: Vec<Change>,
    /// How far the clocks of token issuers may have been ahead of `at`.
    issuers_lead: DurationMs,
}

/// A feed entry as watchers receive it.
#[derive(Debug)]
pub struct WatchedEntry {
    /// The entry. Views compare its time with `iat`, so that time is on the later of the hosts'
    /// clocks and the cluster's.
    pub entry: FeedEntry,
    /// The entry's time on the cluster's clock.
    pub applied_at: UnixMs,
}

impl FeedRow {
    /// Returns the row's time on the later of the hosts' clocks and the cluster's.
    pub(crate) fn latest_at(&self) -> UnixMs {
        self.at.plus(self.issuers_lead)
    }

    /// Returns when the row's retention ends.
    pub(crate) fn ends_at(&self) -> UnixMs {
        retention_end(self.at, self.until)
    }

    /// Returns the digests of the entry's subjects, under which the subject index lists it.
    pub(crate) fn names(&self) -> Vec<NameDigest> {
        let subjects = self.changes.iter().filter_map(Change::subject);
        let mut subject_digests: Vec<_> = subjects.map(NameDigest::from_subject).collect();
        subject_digests.sort_unstable();
        subject_digests.dedup();
        subject_digests
    }
}

/// Writes the current command's changes to the feed. Also starts reporting the logins that they
/// revoke indirectly, such as through a device or a parent family.
pub(crate) fn record(ctx: &mut Context<'_>) -> Result<(), TablesError> {
    report::start_for_views(ctx)?;
    write_changes(ctx)
}

/// Writes the current command's changes to the feed, without searching for logins that they revoke
/// indirectly.
pub(super) fn write_changes(ctx: &mut Context<'_>) -> Result<(), TablesError> {
    let mut pending_changes = std::mem::take(&mut ctx.changes);
    // Tests can plant a bug that loses some changes, to check that the loss is detected.
    if PlantedFault::MissedNotice.is_planted() && ctx.now.0.is_multiple_of(8) {
        pending_changes.clear();
    }

    // Group the changes by tenant, and write one row for each tenant.
    while let Some((tenant_id, _)) = pending_changes.first() {
        let tenant_id = tenant_id.clone();
        let (tenant_changes, rest): (Vec<_>, Vec<_>) =
            pending_changes.into_iter().partition(|(change_tenant, _)| *change_tenant == tenant_id);
        pending_changes = rest;

        let Some(tenant) = ctx.tenant(&tenant_id)? else { continue };
        let until = ctx.tokens_expired_at(&tenant)?;
        let changes = tenant_changes.into_iter().map(|(_, change)| change).collect();
        write(ctx, &tenant_id, until, changes)?;
    }
    Ok(())
}

/// Appends an entry to a tenant's feed, at the current command's position. `until` is when all
/// access tokens that the changes affect have expired.
pub(crate) fn write(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    until: UnixMs,
    changes: Vec<Change>,
) -> Result<(), TablesError> {
    let key = keys::feed(tenant_id, ctx.position);
    let issuers_lead = ctx.caller_clock()?.issuers_lead();
    let row = FeedRow { at: ctx.now, until, changes, issuers_lead };
    subject_index::update(ctx, &key, &[], &row.names())?;
    let old_value = None;
    expiry::put(ctx, key, old_value, &row, row.ends_at())
}

/// Returns whether a reader can resume the feed without a gap. `at` is the time of the last
/// position that the reader received.
#[must_use]
pub fn reaches_back_to(at: UnixMs, now: UnixMs) -> bool {
    !is_undone(at, now) && !at.passed(limits::FEED_RETENTION, now)
}

/// Returns whether the cluster's clock must have been set back, because the last time that a feed
/// reader received (`at`) is far ahead of `now`. Such a reader may have discarded revocations that
/// are still in force, because they appeared expired.
#[must_use]
pub fn is_undone(at: UnixMs, now: UnixMs) -> bool {
    at > now.plus(clock::JUMP_DOUBT_PERIOD)
}

/// The cluster's clock for feed readers.
///
/// A view discards expired revocations according to the time that the node sends it. A forward jump
/// of the clock would make it discard them too early. So while a jump may still be undone, views
/// receive the time without that jump. Nor do they receive a time that the hosts have not reached.
#[derive(Debug, Clone, Copy)]
pub struct FeedClock {
    now: UnixMs,
    /// How far the clock has recently jumped forward, as long as that jump may still be undone, or
    /// how far it is ahead of the hosts. Usually zero.
    unconfirmed_jump: DurationMs,
    /// The position at which the clock was last set back, if any.
    set_back_at: Option<Position>,
}

impl FeedClock {
    /// Reads the cluster's time, and any recent jump or correction of its clock, from the state.
    ///
    /// # Errors
    /// Returns [`TablesError`] if the underlying store fails.
    pub fn load(tables: &dyn ReadTables, meta: &StateMeta) -> Result<Self, TablesError> {
        let without_jump = clock::real_time_lower_bound(tables, meta.clock)?;
        let earliest = CallerClock::load(tables, meta.clock)?.earliest_floor();
        let unconfirmed_jump = meta.clock.since(without_jump.min(earliest));
        Ok(Self { now: meta.clock, unconfirmed_jump, set_back_at: clock::set_back_at(tables)? })
    }

    /// Returns the current time minus any clock jump that may still be undone.
    #[must_use]
    pub fn confirmed_now(&self) -> UnixMs {
        self.now.minus(self.unconfirmed_jump)
    }

    /// Returns the later of the cluster's time and `reader_time`, minus any forward clock jump that
    /// may still be undone.
    #[must_use]
    pub fn confirmed_now_after(&self, reader_time: UnixMs) -> UnixMs {
        self.now.max(reader_time).minus(self.unconfirmed_jump)
    }

    /// Returns whether the clock was set back after a reader's last `position`, whose time was
    /// `at`. A clock correction changes the times of feed entries, so the reader then needs a new
    /// snapshot.
    #[must_use]
    pub fn was_set_back_after(&self, position: Position, at: UnixMs) -> bool {
        self.set_back_at.is_some_and(|set_back_at| position < set_back_at)
            || is_undone(at, self.now)
    }

    /// Returns whether a reader can resume the feed without a gap after its last `position`, whose
    /// time was `at`.
    #[must_use]
    pub fn reaches_back_to(&self, position: Position, at: UnixMs) -> bool {
        !self.was_set_back_after(position, at)
            && !at.passed(limits::FEED_RETENTION, self.confirmed_now())
    }
}

/// Returns up to `rows_max` entries of a tenant's revocation feed that follow the position `after`,
/// oldest first.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn entries(
    tables: &dyn ReadTables,
    tenant: &TenantId,
    after: Position,
    rows_max: usize,
) -> Result<Vec<FeedEntry>, TablesError> {
    let watched = watched_entries(tables, tenant, after, rows_max)?.into_iter();
    Ok(watched.map(|watched| FeedEntry { at: watched.applied_at, ..watched.entry }).collect())
}

/// Like [`entries`], in the form that watchers receive.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn watched_entries(
    tables: &dyn ReadTables,
    tenant: &TenantId,
    after: Position,
    rows_max: usize,
) -> Result<Vec<WatchedEntry>, TablesError> {
    let (_, to) = keys::tenant_range(kind::FEED, tenant);
    let from = keys::feed(tenant, Position(after.0.saturating_add(1)));
    let rows: Vec<(_, FeedRow)> = read_rows(tables, (from, to), rows_max, keys::feed_position)?;
    let to_entry = |(position, row): (Position, FeedRow)| WatchedEntry {
        applied_at: row.at,
        entry: FeedEntry { position, at: row.latest_at(), until: row.until, changes: row.changes },
    };
    Ok(rows.into_iter().map(to_entry).collect())
}

/// Returns the time on the cluster's clock of the place from which a watcher resumes. It differs
/// from `at` if that is the time of a [`WatchedEntry`] from when the hosts were ahead. Returns
/// `None` if the sweep has removed an entry that follows the place.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn resumed_at(
    tables: &dyn ReadTables,
    tenant: &TenantId,
    position: Position,
    at: UnixMs,
) -> Result<Option<UnixMs>, TablesError> {
    if position < FeedStart::load(tables, tenant)?.removed {
        return Ok(None);
    }
    let row: Option<FeedRow> = read_row(tables, &keys::feed(tenant, position))?;
    Ok(Some(row.filter(|row| row.latest_at() == at).map_or(at, |row| row.at)))
}

/// A cursor that reads all revocations in force, in several parts, while commands continue to be
/// applied.
///
/// It returns the suspensions first, and then the feed's entries in order. Changes made during the
/// read are appended to the feed, so they are included at the end. Together, the parts describe the
/// state at the position at which the last part was read.
///
/// The reader must finish within [`limits::FEED_RETENTION`].
#[derive(Debug, Default)]
pub struct FeedSnapshotCursor {
    /// The position and time at which the snapshot's first part was read. All parts use this same
    /// time to decide which feed entries have expired. Otherwise an early part could contain a
    /// suspension, while a later part skips the entry that lifts it.
    start: Option<(Position, UnixMs)>,
    /// The cursor of the scan over suspensions.
    cursor: Option<Vec<u8>>,
    suspensions_done: bool,
    /// The position of the last feed entry that was read.
    after: Position,
}

impl FeedSnapshotCursor {
    /// Returns the next part, and whether it is the last one. It visits up to `rows_max` rows, so a
    /// part may be empty.
    ///
    /// # Errors
    /// Returns [`TablesError`] if the underlying store fails.
    pub fn next_part(
        &mut self,
        tables: &dyn ReadTables,
        meta: &StateMeta,
        tenant: &TenantId,
        rows_max: usize,
    ) -> Result<(Vec<FeedEntry>, bool), TablesError> {
        let (start_position, start_time) = *self
            .start
            .get_or_insert((meta.position, FeedClock::load(tables, meta)?.confirmed_now()));

        if !self.suspensions_done {
            let (part, next_cursor) =
                suspensions(tables, tenant, self.cursor.as_deref(), rows_max)?;
            self.suspensions_done = next_cursor.is_none();
            self.cursor = next_cursor;
            return Ok((part, false));
        }

        let entry_page = watched_entries(tables, tenant, self.after, rows_max)?.into_iter();
        let mut entry_page: Vec<_> = entry_page.map(|watched| watched.entry).collect();
        let is_last_page = entry_page.len() < rows_max;
        if let Some(last_entry) = entry_page.last() {
            self.after = last_entry.position;
        }

        // Skip expired entries, except resumptions. If the token lifetime was shortened, a
        // resumption's entry may expire before the entry of the suspension that it lifts.
        let is_resumption = |change: &Change| matches!(change, Change::Resumed { .. });
        entry_page.retain(|entry| {
            let is_relevant = entry.position > start_position || start_time < entry.until;
            entry.is_of_revocations() && (is_relevant || entry.changes.iter().any(is_resumption))
        });
        Ok((entry_page, is_last_page))
    }
}

/// Returns up to `rows_max` suspensions of subjects, clients and the tenant after `after`, and the
/// cursor to continue from.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn suspensions(
    tables: &dyn ReadTables,
    tenant: &TenantId,
    after: Option<&[u8]>,
    rows_max: usize,
) -> Result<(Vec<FeedEntry>, Option<Vec<u8>>), TablesError> {
    let (range_start, to) = keys::tenant_range(kind::SUSPENSION, tenant);
    let from = after.map_or(range_start, keys::successor);
    let rows = tables.scan(&from, &to, rows_max)?;
    let is_page_full = rows.len() == rows_max;
    let next_cursor = if is_page_full { rows.last().map(|(key, _)| key.to_vec()) } else { None };

    let mut suspension_entries = Vec::new();
    for (key, row) in rows {
        let Some((kind, name)) = keys::parse_suspension(&key) else { continue };
        let Some(what) = suspension::parse_target(kind, name) else { continue };

        let suspended_by = decode_row::<SuspensionRow>(&row)?.into_revoked_by();
        let changes = vec![Change::Suspended { what }];
        // A suspension never expires.
        let until = UnixMs(u64::MAX);
        suspension_entries.push(FeedEntry {
            position: suspended_by.position,
            at: suspended_by.at,
            until,
            changes,
        });
    }
    Ok((suspension_entries, next_cursor))
}
