//! Reads the rows of all committed entries, with either engine.
//!
//! These reads don't need the lock around `MemoryLayers`, and hold no lock during disk I/O. If an
//! entry is committed meanwhile, they may return the old or the new value of each row that it
//! writes. An [undo log](super::undo_log) makes such reads consistent.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::tables::{PINNED_KINDS, is_pinned};
use parking_lot::{Mutex, RwLock};

use super::error::RowsError;
use super::gaps::EmptyKeyRanges;
use super::layers::WriteSet;
use super::packed::{Row, WriteNumber};
use super::rows::{ReadMode, RowLookup, Rows};
use super::sled_engine::Database;
use super::waits::read_lock;

/// A handle to the committed rows. Clones share the rows.
#[derive(Clone)]
pub(super) struct CommittedRows {
    /// The in-memory table, which loads missing rows from the snapshot (base) file.
    pub(super) rows: Arc<Rows>,
    pub(super) pinned_rows: Arc<RwLock<BTreeMap<Bytes, Bytes>>>,
    /// Key ranges that are known to contain no rows, so that scans can skip their tombstones.
    pub(super) empty_ranges: Arc<Mutex<EmptyKeyRanges>>,
    /// The database of the sled engine, if it serves reads. It has all writes up to
    /// `last_checkpointed_write`.
    pub(super) sled: Option<Arc<Database>>,
    /// The sequence number of the last write that is stored in a redo file.
    pub(super) last_checkpointed_write: WriteNumber,
}

impl CommittedRows {
    /// Returns the sled database if it serves reads and has not failed.
    pub(super) fn sled(&self) -> Option<&Database> {
        self.sled.as_deref().filter(|database| database.check().is_ok())
    }

    /// Returns a row's value, or its place in the base file. Never reads the disk.
    pub(super) fn look_up(&self, key: &[u8]) -> RowLookup {
        if is_pinned(key) {
            return RowLookup::Known(read_lock(&self.pinned_rows).get(key).cloned());
        }
        self.rows.look_up(key)
    }

    pub(super) fn get(&self, key: &[u8], mode: ReadMode) -> Result<Option<Bytes>, RowsError> {
        if is_pinned(key) {
            return Ok(read_lock(&self.pinned_rows).get(key).cloned());
        }
        match self.sled().filter(|_| mode != ReadMode::Table) {
            Some(sled) => sled.get(&self.rows, self.last_checkpointed_write, key, mode),
            None => self.rows.get(key, mode),
        }
    }

    /// Returns up to `rows_max` rows with `from <= key < to`. The writes in `uncommitted` take
    /// precedence.
    pub(super) fn scan(
        &self,
        uncommitted: Option<&WriteSet>,
        from: &[u8],
        to: &[u8],
        rows_max: usize,
        mode: ReadMode,
    ) -> Result<Vec<(Bytes, Bytes)>, RowsError> {
        if from >= to || rows_max == 0 {
            return Ok(Vec::new());
        }

        let uncommitted_rows =
            uncommitted.map(|uncommitted| uncommitted.range::<[u8], _>(key_range(from, to)));
        let mut uncommitted_rows = uncommitted_rows.into_iter().flatten().peekable();
        let mut results = Vec::new();
        let copy_unless_removed = |(key, value): (&Vec<u8>, &Option<Bytes>)| {
            value.clone().map(|value| (Bytes::copy_from_slice(key), value))
        };

        self.visit(from, to, mode, |key, value| {
            // First add the uncommitted rows that sort before this committed row.
            while let Some(write) =
                uncommitted_rows.next_if(|(pending_key, _)| pending_key[..] < key[..])
            {
                results.extend(copy_unless_removed(write));
                if results.len() == rows_max {
                    return ControlFlow::Break(());
                }
            }

            // Then add the committed row, unless an uncommitted write replaces or removes it.
            match uncommitted_rows.next_if(|(pending_key, _)| **pending_key == key) {
                Some(write) => results.extend(copy_unless_removed(write)),
                None => results.push((key, value)),
            }

            if results.len() < rows_max {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;

        // Add the uncommitted rows that sort after the last committed row.
        results.extend(
            uncommitted_rows.filter_map(copy_unless_removed).take(rows_max - results.len()),
        );
        Ok(results)
    }

    /// Passes the rows of all committed entries with `from <= key < to` to `visitor`, in order.
    fn visit(
        &self,
        from: &[u8],
        to: &[u8],
        mode: ReadMode,
        mut visitor: impl FnMut(Bytes, Bytes) -> ControlFlow<()>,
    ) -> Result<(), RowsError> {
        // Pinned rows come from their own map, so split the scan where pinned kinds begin and end.
        let borders = PINNED_KINDS.iter().flat_map(|kinds| [&kinds.start, &kinds.end]);
        let borders = borders.map(std::slice::from_ref).filter(|key| from < *key && *key < to);
        let mut start = from;
        for end in borders.chain([to]) {
            let flow = if is_pinned(start) {
                let pinned_rows = read_lock(&self.pinned_rows);
                let mut rows = pinned_rows.range::<[u8], _>(key_range(start, end));
                rows.try_for_each(|(key, value)| visitor(key.clone(), value.clone()))
            } else {
                self.visit_unpinned(start, end, mode, &mut visitor)?
            };
            if flow.is_break() {
                break;
            }
            start = end;
        }
        Ok(())
    }

    /// Like [`Self::visit`], for a range without pinned rows. Returns the visitor's last result.
    fn visit_unpinned(
        &self,
        from: &[u8],
        to: &[u8],
        mode: ReadMode,
        mut visitor: impl FnMut(Bytes, Bytes) -> ControlFlow<()>,
    ) -> Result<ControlFlow<()>, RowsError> {
        // Skip a range that is known to be empty.
        let empty_ranges = self.empty_ranges.lock();
        let start = empty_ranges.skip_empty_range(from, to);
        let commit_count = empty_ranges.commit_count;
        drop(empty_ranges);

        // Count the tombstones before the first row, so that later scans can skip them.
        let mut tombstone_count = 0;
        let mut first_key = None;
        let mut flow = ControlFlow::Continue(());
        let each_row = |row: Row<'_>| {
            let Some(value) = row.value else {
                if first_key.is_none() {
                    tombstone_count += 1;
                }
                return ControlFlow::Continue(());
            };

            let key = Bytes::from(row.key());
            if first_key.is_none() {
                first_key = Some(key.clone());
            }
            flow = visitor(key, Bytes::copy_from_slice(value));
            flow
        };

        match self.sled().filter(|_| mode != ReadMode::Table) {
            Some(sled) => {
                sled.visit(&self.rows, self.last_checkpointed_write, (&start, to), mode, each_row)
            }
            None => self.rows.visit((&start, to), mode, each_row),
        }?;

        let mut empty_ranges = self.empty_ranges.lock();
        if empty_ranges.commit_count == commit_count {
            empty_ranges.record_gap(from, first_key.as_deref().unwrap_or(to), tombstone_count);
        }
        Ok(flow)
    }
}

pub(super) fn key_range<'k>(from: &'k [u8], to: &'k [u8]) -> (Bound<&'k [u8]>, Bound<&'k [u8]>) {
    (Bound::Included(from), Bound::Excluded(to))
}

/// Returns the smallest key that sorts after `key`.
pub(super) fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
