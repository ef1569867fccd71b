//! The expiry index, which tells the sweep when to visit each row that can expire. Each such row
//! has exactly one index entry. The entry is created with the row, and only the
//! [sweep](crate::maintenance::sweep) reschedules it, so rotations never write to this index.

use bytes::Bytes;
use serde::Serialize;

use crate::codec::{FORMAT, encode};
use crate::context::Context;
use crate::context::level::Level;
use crate::context::subject_index::{self, NameDigest};
use crate::ids::UnixMs;
use crate::rows::keys::{self, kind};
use crate::tables::RowsResult;

/// The kinds of rows whose keys may contain a subject. The erasure of a subject's personal data
/// removes these rows first and their expiry entries later, so an entry may temporarily exist
/// without its row.
pub(crate) const SUBJECT_KEYED_KINDS: [u8; 4] =
    [kind::CUTOFF, kind::REAUTHENTICATION, kind::SESSION_INDEX, kind::FAMILY_INDEX];

/// Creates or replaces a row that expires. If the row is new, schedules the sweep's visit at `due`.
pub(crate) fn write(
    ctx: &mut Context<'_>,
    key: Vec<u8>,
    row: &impl Serialize,
    due: UnixMs,
) -> RowsResult<()> {
    let old = ctx.tables.get(&key)?;
    put(ctx, key, old.as_ref(), row, due)
}

/// Writes a row that expires, like [`write`], for a caller that has already read the current value
/// `old`. This saves a lookup, which for a missing row would search all layers of the store.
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

/// Adds the row with the key `row_key` to the expiry index, so that the sweep visits it at `due`.
/// Does nothing if the row already exists, that is, if `old` is set.
pub(crate) fn schedule_new(
    ctx: &mut Context<'_>,
    row_key: &[u8],
    old: Option<&Bytes>,
    due: UnixMs,
) -> RowsResult<()> {
    // An existing row already has an index entry, even if the row has expired.
    match old {
        Some(_) => Ok(()),
        None => schedule(ctx, row_key, due),
    }
}

/// Schedules the sweep's visit to the row with the key `row_key` at `due`. Tolerates an identical
/// index entry that an erased row has left behind.
pub(crate) fn schedule(ctx: &mut Context<'_>, row_key: &[u8], due: UnixMs) -> RowsResult<()> {
    let entry_key = keys::expiry(due, row_key);
    let row_kind = row_key[0];

    // The tombstone of an earlier tenant with the same name may have left an identical entry.
    if row_kind == kind::DELETED_TENANT && ctx.level >= Level::OF_REUSED_TENANT_NAMES {
        ctx.remove(&entry_key)?;
    }

    if SUBJECT_KEYED_KINDS.contains(&row_kind) {
        if ctx.tables.get(&entry_key)?.is_some() {
            return Ok(());
        }
        // The entry's key may contain a subject, so an erasure must be able to find the entry.
        subject_index::update(
            ctx,
            &entry_key,
            &[],
            NameDigest::from_expiry_entry(&entry_key).as_slice(),
        )?;
    }

    // The key holds all the information. The value is empty except for its format byte.
    ctx.put(entry_key, None, vec![FORMAT]);
    Ok(())
}

/// Removes an entry from the expiry index, and from the index by subject if it is listed there.
/// `value` is the entry's current value.
pub(crate) fn remove(ctx: &mut Context<'_>, entry_key: &[u8], value: &Bytes) -> RowsResult<()> {
    ctx.delete(entry_key, value);
    subject_index::update(ctx, entry_key, NameDigest::from_expiry_entry(entry_key).as_slice(), &[])
}

/// The action that the sweep takes after visiting a row.
pub(crate) enum SweepAction {
    /// Remove the row, which has expired.
    Remove,
    /// The sweep keeps the row, and visits it again at the given time. The optional bytes replace
    /// the row's value.
    Reschedule(UnixMs, Option<Vec<u8>>),
    /// The visit has run one step of a longer task, such as removing the rows that depend on the
    /// visited row. The sweep removes the visited row, unless `next` is set.
    BulkStep {
        /// Number of removed dependent rows.
        rows: u32,
        /// When to visit the row again, or `None` to remove it.
        next: Option<UnixMs>,
    },
}

impl SweepAction {
    /// Returns `Remove` if `expires_at` has passed, and otherwise schedules a visit for that time.
    pub(crate) fn from_expiry(expires_at: UnixMs, now: UnixMs) -> Self {
        if now >= expires_at { Self::Remove } else { Self::Reschedule(expires_at, None) }
    }
}
