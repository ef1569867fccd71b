//! The traits between the state machine and the store of its rows.
//!
//! The state machine uses these traits as trait objects, to keep build times short. Code that was
//! generic over the store would be compiled again in every crate that calls it, and once more for
//! each wrapper around the store.

pub mod digest;
mod metered;

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::budget::{Budget, Work};

pub use metered::MeteredTables;
pub(crate) use metered::{LOGIN_KINDS, unmetered};

/// A failure of the row store, such as an I/O error. A missing row is not a failure. The state
/// machine stops when this error occurs.
#[derive(Debug, thiserror::Error)]
#[error("the row store failed: {0}")]
pub struct TablesError(#[source] pub Box<dyn std::error::Error + Send + Sync>);

/// The result of reading rows.
pub(crate) type RowsResult<T> = Result<T, TablesError>;

/// Read access to a consistent snapshot of the rows, which are an ordered map from bytes to bytes.
pub trait ReadTables {
    /// Returns the value under `key`.
    ///
    /// # Errors
    /// Returns [`TablesError`] if the underlying store fails.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, TablesError>;

    /// Returns up to `rows_max` rows with `from <= key < to`, in ascending key order.
    ///
    /// # Errors
    /// Returns [`TablesError`] if the underlying store fails.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        rows_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, TablesError>;

    /// Returns the budget that reads are charged to, if they are [metered](MeteredTables).
    fn budget(&self) -> Option<&Budget> {
        None
    }

    /// Charges the budget for work other than reading rows.
    #[inline]
    fn spend(&self, work: Work) {
        if let Some(budget) = self.budget() {
            budget.spend(work);
        }
    }

    /// Returns whether the work budget is exhausted, in which case a loop over rows must stop.
    fn is_spent(&self) -> bool {
        self.budget().is_some_and(Budget::is_spent)
    }
}

/// Read and write access to the rows while a log entry is applied. Reads see the entry's own
/// writes.
///
/// Rows of the [`PINNED_KINDS`] are *pinned*: the store keeps all of them in memory, so reading
/// them needs no disk. These are few rows that many commands read, such as tenants and their keys.
pub trait Tables: ReadTables {
    /// Writes a row.
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>);

    /// Removes a row. Does nothing if there is none.
    fn delete(&mut self, key: &[u8]);
}

/// The row kinds (first key bytes) that are pinned in memory, in ascending order. Cutoffs and
/// suspensions lie between the ranges: callers can create any number of them.
pub const PINNED_KINDS: [std::ops::Range<u8>; 2] = [0x00..0x03, 0x06..0x40];

/// Returns whether the row with this key is pinned in memory.
#[inline]
#[must_use]
pub fn is_pinned(key: &[u8]) -> bool {
    key.first().is_none_or(|kind| PINNED_KINDS.iter().any(|kinds| kinds.contains(kind)))
}

/// The row kinds (first key bytes) that are seldom read before they expire, such as stored replies
/// and index entries. A store need not cache them in memory.
///
/// In `rows/kinds.rs`, these are `REPLY`, `EXPIRY`, `FAMILY_INDEX`, `SESSION_INDEX`,
/// `RECORD_INDEX`, `FEED`, `SUBJECT_INDEX` and `TRAIL_PAGE`.
pub const COLD_KINDS: [u8; 8] = [0x41, 0x42, 0x44, 0x46, 0x48, 0x4f, 0x57, 0x5e];

/// The first byte of keys in the expiry index, which has an entry for each row that can expire.
pub const EXPIRY_KIND: u8 = 0x42;

/// A half-open range of keys: inclusive start, exclusive end.
pub(crate) type KeyRange = (Vec<u8>, Vec<u8>);

/// Reads all rows between two keys, page by page. Rows may change between pages.
pub(crate) struct PagedScan {
    from: Vec<u8>,
    to: Vec<u8>,
    rows_per_page: usize,
    is_finished: bool,
}

impl PagedScan {
    /// Creates a scan over `range` that reads `rows_per_page` rows at a time.
    pub(crate) fn new(range: KeyRange, rows_per_page: usize) -> Self {
        Self { from: range.0, to: range.1, rows_per_page, is_finished: false }
    }

    /// Returns the next page, or `None` after the last one.
    pub(crate) fn next(
        &mut self,
        tables: &dyn ReadTables,
    ) -> RowsResult<Option<Vec<(Bytes, Bytes)>>> {
        if self.is_finished {
            return Ok(None);
        }

        let page = tables.scan(&self.from, &self.to, self.rows_per_page)?;
        self.is_finished = page.len() < self.rows_per_page;
        if let Some((last, _)) = page.last() {
            // Resume at the smallest key after the last row.
            self.from = [last, &[0][..]].concat();
        }
        Ok(Some(page))
    }
}

/// An in-memory row store. It is the reference whose behaviour all other stores must match.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemTables {
    rows: BTreeMap<Bytes, Bytes>,
}

impl MemTables {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns all rows in ascending order of key.
    pub fn rows(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.rows.iter()
    }
}

impl ReadTables for MemTables {
    fn get(&self, key: &[u8]) -> RowsResult<Option<Bytes>> {
        Ok(self.rows.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], rows_max: usize) -> RowsResult<Vec<(Bytes, Bytes)>> {
        // `BTreeMap::range` panics on an inverted range; here such a range is empty.
        if from >= to {
            return Ok(Vec::new());
        }
        let range = (Bound::Included(from), Bound::Excluded(to));
        let rows = self.rows.range::<[u8], _>(range).take(rows_max);
        Ok(rows.map(|(key, value)| (key.clone(), value.clone())).collect())
    }
}

impl Tables for MemTables {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.rows.insert(key.into(), value.into());
    }

    fn delete(&mut self, key: &[u8]) {
        self.rows.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan_keys(tables: &MemTables, from: &[u8], to: &[u8], rows_max: usize) -> Vec<Bytes> {
        let rows = tables.scan(from, to, rows_max).unwrap();
        rows.into_iter().map(|(key, _)| key).collect()
    }

    #[test]
    fn scan_returns_sorted_keys_up_to_the_limit_and_excludes_the_end() {
        let mut tables = MemTables::new();
        for key in [b"b", b"a", b"d", b"c"] {
            tables.put(key.to_vec(), vec![1]);
        }

        assert_eq!(scan_keys(&tables, b"a", b"d", 9), ["a", "b", "c"].map(Bytes::from));
        assert_eq!(scan_keys(&tables, b"b", b"zz", 2), ["b", "c"].map(Bytes::from));
        assert!(scan_keys(&tables, b"c", b"c", 9).is_empty());
        assert!(scan_keys(&tables, b"d", b"a", 9).is_empty(), "an inverted range is an empty one");
    }

    #[test]
    fn get_returns_the_last_write() {
        let mut tables = MemTables::new();
        // Deleting a missing row does nothing.
        tables.delete(b"a");

        tables.put(b"a".to_vec(), vec![1]);
        tables.put(b"a".to_vec(), Vec::new());
        assert_eq!(tables.get(b"a").unwrap(), Some(Bytes::new()), "an empty value still exists");

        tables.delete(b"a");
        assert_eq!(tables.get(b"a").unwrap(), None);
    }
}
