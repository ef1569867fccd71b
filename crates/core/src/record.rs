//! One-time and keyed records: authorization codes, pushed authorization requests, device codes,
//! clients, consents, and any other data that a server stores under a key.
//!
//! A record's *kind* names a group of records with the same settings. Its *roots* are the entities
//! whose revocation also ends it, such as its subject or session.
//!
//! A put creates an active record, which can then be replaced or updated. Consuming the record
//! leaves a *tombstone*: a row that remembers the consumption until its retention ends. An active
//! record also ends if it is deleted, if it expires, or if one of its roots is revoked.
//!
//! A *cut* is a bulk deletion of all records that have a given index key (`DeleteRecords`). A
//! record is *gone* if it was deleted, singly or by a cut, if one of its roots is revoked, or if a
//! restore has invalidated it. A new record can then use its key. While a root is suspended, reads
//! don't return the record, but its key is not free. None of these events removes the tombstone of
//! a consumed record, so no record can be consumed twice.
//!
//! Keys, index keys and preconditions are digests. Never store plain text in them.

pub(crate) mod attempts;
pub(crate) mod collect;
pub(crate) mod consume;
pub(crate) mod delete;
pub(crate) mod history;
pub(crate) mod kind;
pub(crate) mod logins;
pub(crate) mod owner;
pub(crate) mod put;
pub(crate) mod reclaim;
mod row;
pub(crate) mod seen;
pub(crate) mod theft;
pub(crate) mod update;
pub(crate) mod view;

use bytes::Bytes;

use crate::codec::{FORMAT, decode_row, encode, read_row};
use crate::context::{Context, clock, subject_index};
use crate::ids::{KeyDigest, Position, RecordKind, TenantId, UnixMs};
use crate::planted::PlantedFault;
use crate::reply::RevokedBy;
use crate::revocation::roots;
use crate::rows::keys;
use crate::tables::RowsResult;
use crate::tenant::TenantRows;

pub(crate) use row::{IndexKey, LoginMark, RecordRow};

/// A record with everything needed to evaluate it and to write it back.
pub(crate) struct LoadedRecord {
    /// The row's bytes before any change.
    pub(crate) bytes: Bytes,
    pub(crate) row: RecordRow,
    /// Whether the record was deleted, has a revoked root, or was invalidated by a restore.
    is_gone: bool,
    /// Whether `DeleteRecords` has deleted the record by one of its index keys.
    is_bulk_deleted: bool,
    /// The suspension of one of the record's roots. `None` if no root is suspended, or if any root
    /// is revoked.
    suspension: Option<RevokedBy>,
    /// Whether the record's retention has ended.
    is_past_retention: bool,
    /// Whether the record was restored from a backup. It may have been consumed after the backup
    /// was taken, so it must not be consumed now.
    may_have_been_consumed: bool,
}

impl LoadedRecord {
    /// Returns the row if it is a tombstone: the record was consumed, and its retention has not
    /// ended.
    pub(crate) fn tombstone(&self) -> Option<&RecordRow> {
        let is_tombstone = self.row.consumed_at.is_some() && !self.is_past_retention;
        if is_tombstone { Some(&self.row) } else { None }
    }

    /// Returns the row if the record exists, even if a suspension hides it.
    pub(crate) fn existing_row(&self, now: UnixMs) -> Option<&RecordRow> {
        // With `keep`, an expired record stays readable until `CollectExpired` removes it.
        let is_hidden_by_expiry = self.row.is_expired(now) && !self.row.keep;
        if self.is_gone || self.is_past_retention || is_hidden_by_expiry {
            return None;
        }
        Some(&self.row)
    }

    /// Returns the row if it is visible to reads.
    pub(crate) fn visible_row(&self, now: UnixMs) -> Option<&RecordRow> {
        if self.suspension.is_some() { None } else { self.existing_row(now) }
    }

    /// Returns whether the record is neither deleted nor expired. This does not check whether one
    /// of the record's roots is revoked.
    pub(crate) fn is_unexpired(&self, now: UnixMs) -> bool {
        let is_present = !self.row.deleted && !self.is_bulk_deleted && !self.is_past_retention;
        is_present && !self.row.is_expired(now)
    }

    /// Returns whether the record was created at the log position `created`, or `true` if none is
    /// given. This keeps a command from changing a newer record that has reused the key.
    pub(crate) fn matches_creation(&self, created: Option<Position>) -> bool {
        created.is_none_or(|created| created == self.row.created)
    }

    /// Returns the suspension that hides the record, if any.
    pub(crate) fn active_suspension(&self, now: UnixMs) -> Option<&RevokedBy> {
        self.existing_row(now).and(self.suspension.as_ref())
    }

    /// Returns the row if the record can be consumed. The caller must still check its expiry.
    pub(crate) fn unspent_row(&self) -> Option<&RecordRow> {
        let is_available = !self.is_gone && !self.is_past_retention && !self.may_have_been_consumed;
        let is_present = is_available && self.suspension.is_none();
        if is_present && self.row.consumed_at.is_none() { Some(&self.row) } else { None }
    }
}

/// Reads a record and its state. `None` if there is no row.
pub(crate) fn load(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    key: &KeyDigest,
) -> RowsResult<Option<LoadedRecord>> {
    let TenantRows { tables, tenant, now } = rows;
    let tenant_id = &tenant.id;
    let Some(bytes) = tables.get(&keys::record(tenant_id, kind, key))? else { return Ok(None) };
    let row: RecordRow = decode_row(&bytes)?;
    row.check();

    // For a consumed record, ignore a forward clock jump that may still be undone. Its row must not
    // expire early, because the row prevents a second consumption.
    let is_past_retention = match row.reclaimable_at() {
        Some(at) if row.consumed_at.is_some() => !clock::is_in_force(tables, now, at)?,
        Some(at) => now >= at,
        None => false,
    };

    let root_revocation = revoked_by(rows, kind, &row)?;
    let is_revoked = root_revocation.as_ref().is_some_and(RevokedBy::is_permanent);

    // A restore from a backup invalidates unconsumed one-time records and logins, because they may
    // have been used or revoked after the backup was taken.
    let last_restore = tenant.restored.as_ref();
    let is_restored_one_time = last_restore
        .is_some_and(|restored| restored.revokes(row.created) && restored.is_one_time(kind));
    let ended_by_restore = row.consumed_at.is_none()
        && (is_restored_one_time || logins::is_ended_by_restore(rows, kind, &row)?);

    let is_bulk_deleted = delete::is_bulk_deleted(tables, tenant_id, kind, &row.index)?;
    let is_gone = is_revoked || ended_by_restore || row.deleted || is_bulk_deleted;
    let may_have_been_consumed =
        last_restore.is_some_and(|restored| restored.revokes(row.last_write));
    let suspension = if is_revoked { None } else { root_revocation };
    Ok(Some(LoadedRecord {
        bytes,
        row,
        is_gone,
        is_bulk_deleted,
        suspension,
        is_past_retention,
        may_have_been_consumed,
    }))
}

/// Returns the revocation or suspension of a root of the record under `key`, if the record exists.
pub(crate) fn blocked_by(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    key: &KeyDigest,
) -> RowsResult<Option<RevokedBy>> {
    let row: Option<RecordRow> = read_row(rows.tables, &keys::record(rows.id(), kind, key))?;
    let Some(row) = row else { return Ok(None) };
    revoked_by(rows, kind, &row)
}

/// Returns the earliest revocation of a stored record, or else its suspension.
pub(crate) fn revoked_by(
    rows: TenantRows<'_>,
    kind: &RecordKind,
    row: &RecordRow,
) -> RowsResult<Option<RevokedBy>> {
    let by_roots = roots::revoked_by(rows, &logins::stored_roots(rows, kind, row)?)?;
    Ok(roots::earliest(by_roots, row.revoking_predicate(rows.tenant)))
}

/// The full key of a record.
#[derive(Clone, Copy)]
pub(crate) struct RecordPath<'a> {
    /// The tenant that owns the record.
    pub(crate) id: &'a TenantId,
    pub(crate) kind: &'a RecordKind,
    pub(crate) key: &'a KeyDigest,
}

/// Writes a record, or removes it if `new` is `None`. Also updates all its index entries, including
/// the one that schedules the sweep. `old` is the current row, encoded and decoded.
pub(crate) fn write(
    ctx: &mut Context<'_>,
    path: RecordPath<'_>,
    old: Option<(&Bytes, &RecordRow)>,
    new: Option<&RecordRow>,
) -> RowsResult<()> {
    let RecordPath { id: tenant_id, kind, key } = path;
    if let Some(row) = new {
        row.check();
    }

    // Write only the index entries that differ between the old and the new row.
    let old_entries = old.map_or_else(Vec::new, |(_, row)| row.entries(tenant_id, kind, key));
    let new_entries = new.map_or_else(Vec::new, |row| row.entries(tenant_id, kind, key));
    let empty_value = Bytes::from_static(&[FORMAT]);
    // Tests can plant this bug on purpose, to check that it is detected.
    let leaks_entries = PlantedFault::LeftIndexEntry.is_planted();
    for entry in old_entries.iter().filter(|entry| !new_entries.contains(entry) && !leaks_entries) {
        ctx.delete(entry, &empty_value);
    }
    for entry in new_entries {
        if !old_entries.contains(&entry) {
            ctx.put(entry, None, empty_value.to_vec());
        }
    }

    let row_key = keys::record(tenant_id, kind, key);
    // The entries in the index by subject depend only on these three values.
    if old.map(|(_, row)| (&row.roots, row.family, row.login.is_some()))
        != new.map(|row| (&row.roots, row.family, row.login.is_some()))
    {
        let old_index_names = old.map_or_else(Vec::new, |(_, row)| row.subject_index_names());
        let new_index_names = new.map_or_else(Vec::new, RecordRow::subject_index_names);
        subject_index::update(ctx, &row_key, &old_index_names, &new_index_names)?;
    }

    if let Some(row) = new {
        ctx.put(row_key, old.map(|(bytes, _)| bytes), encode(row));
    } else if let Some((bytes, _)) = old {
        ctx.delete(&row_key, bytes);
    }
    Ok(())
}
