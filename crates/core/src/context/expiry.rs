//! The expiry index: exactly one entry for each row that can expire. It is created with the row,
//! and only the [sweep](crate::maintenance::sweep) moves it. Rotations never write one.

use bytes::Bytes;
use serde::Serialize;

use crate::codec::{FORMAT, encode};
use crate::context::Context;
use crate::context::level::Level;
use crate::context::subject_index::{self, NameDigest};
use crate::ids::UnixMs;
use crate::rows::keys::{self, kind};
use crate::tables::RowsResult;

/// Kinds of rows whose keys may name a subject. An erasure removes their entries in the expiry
/// index only after the rows.
pub(crate) const SUBJECT_KEYED_KINDS: [u8; 4] =
    [kind::CUTOFF, kind::REAUTHENTICATION, kind::SESSION_INDEX, kind::FAMILY_INDEX];

/// Writes a row that expires, whether or not it exists, and schedules the sweep's visit at `due`.
pub(crate) fn write(
    ctx: &mut Context<'_>,
    key: Vec<u8>,
    row: &impl Serialize,
    due: UnixMs,
) -> RowsResult<()> {
    let old = ctx.tables.get(&key)?;
    put(ctx, key, old.as_ref(), row, due)
}

/// Like [`write`], but the caller has already read the current value, `old`. A second search for a
/// missing row would go through all layers of the store.
pub(crate) fn put(
    ctx: &mut Context<'_>,
    key: Vec<u8>,
    old: Option<&Bytes>,
    row: &impl Serialize,
    due: UnixMs,
) -> RowsResult<()> {
    schedule_new(ctx, &key, old, due)?;
    ctx.put(key, old, encode(row));
    Ok(())
}

/// Creates the index entry of a row that is about to be written, if the row is new.
pub(crate) fn schedule_new(
    ctx: &mut Context<'_>,
    target: &[u8],
    old: Option<&Bytes>,
    due: UnixMs,
) -> RowsResult<()> {
    // An expired row still has its entry until the sweep removes it.
    match old {
        Some(_) => Ok(()),
        None => schedule(ctx, target, due),
    }
}

/// Schedules a visit to a row at `due`. An erased row with the same key may have left the same
/// entry.
pub(crate) fn schedule(ctx: &mut Context<'_>, target: &[u8], due: UnixMs) -> RowsResult<()> {
    let entry = keys::expiry(due, target);
    // The mark of an earlier tenant with the same name has left its entry, too.
    if target[0] == kind::DELETED_TENANT && ctx.level >= Level::OF_REUSED_TENANT_NAMES {
        ctx.remove(&entry)?;
    }
    if SUBJECT_KEYED_KINDS.contains(&target[0]) {
        if ctx.tables.get(&entry)?.is_some() {
            return Ok(());
        }
        subject_index::update(ctx, &entry, &[], NameDigest::from_expiry_entry(&entry).as_slice())?;
    }
    ctx.put(entry, None, vec![FORMAT]);
    Ok(())
}

/// Removes an index entry that may point to a row of any kind. `value` is its current value.
pub(crate) fn remove(ctx: &mut Context<'_>, entry: &[u8], value: &Bytes) -> RowsResult<()> {
    ctx.delete(entry, value);
    subject_index::update(ctx, entry, NameDigest::from_expiry_entry(entry).as_slice(), &[])
}

/// The action that the sweep takes after visiting a row.
pub(crate) enum VisitResult {
    /// Remove the row, which has expired.
    Remove,
    /// Visit the row again at this time. If there is a new value, write it.
    Later(UnixMs, Option<Vec<u8>>),
    /// Dependent rows were removed. Remove the row itself, too, unless `next` is set.
    Bulk {
        /// Number of removed dependent rows.
        rows: u32,
        /// When to visit the row again, if more dependent rows remain.
        next: Option<UnixMs>,
    },
}

impl VisitResult {
    /// Returns `Remove` if `end` has passed, and otherwise schedules a visit at `end`.
    pub(crate) fn from_expiry(end: UnixMs, now: UnixMs) -> Self {
        if now >= end { Self::Remove } else { Self::Later(end, None) }
    }
}
