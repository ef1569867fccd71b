//! Limits one step of a long task by rows and by bytes. The tasks are the erasure and the export of
//! personal data, and the backfill of the index by subject.
//!
//! The limits depend only on the stored data, and not on time, so all replicas stop at the same
//! row.

use std::cell::Cell;

use bytes::Bytes;

use crate::budget::Budget;
use crate::limits;
use crate::rows::keys::{self, kind};
use crate::tables::{KeyRange, PagedScan, ReadTables, RowsResult};

/// Tracks the rows and bytes that one step has processed, against its limits.
pub(super) struct StepBudget {
    rows_max: usize,
    rows: Cell<usize>,
    bytes: Cell<usize>,
}

impl StepBudget {
    /// Creates a budget for up to `rows_max` rows. A step may always process at least one row.
    pub(super) fn new(rows_max: usize) -> Self {
        let rows_max = rows_max.min(limits::SWEEP_ROWS_MAX as usize);
        Self { rows_max, rows: Cell::new(0), bytes: Cell::new(0) }
    }

    /// Charges one row to the step, and returns whether the step may process it. Returns `false` if
    /// the step has reached its row or byte limit, or the command's own work budget is exhausted.
    pub(super) fn try_admit_row(&self, tables: &dyn ReadTables) -> bool {
        let rows = self.rows.get();
        self.rows.set(rows + 1);
        let is_at_limit = rows >= self.rows_max || self.bytes.get() >= limits::SUBJECT_STEP_BYTES;
        let is_first_row = rows == 0;
        is_first_row || (!is_at_limit && !tables.is_spent())
    }

    pub(super) fn count_bytes(&self, bytes: usize) {
        self.bytes.update(|counted| counted + bytes);
    }

    /// Wraps `tables` so that all bytes read are charged to this step.
    pub(super) fn metered<'a>(&'a self, tables: &'a dyn ReadTables) -> CountedReads<'a> {
        CountedReads { step_budget: self, tables }
    }
}

/// A wrapper around the tables that charges all bytes read to a [`StepBudget`].
pub(super) struct CountedReads<'a> {
    step_budget: &'a StepBudget,
    tables: &'a dyn ReadTables,
}

impl ReadTables for CountedReads<'_> {
    fn get(&self, key: &[u8]) -> RowsResult<Option<Bytes>> {
        let value = self.tables.get(key)?;
        self.step_budget.count_bytes(key.len() + value.as_ref().map_or(0, Bytes::len));
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: &[u8], rows_max: usize) -> RowsResult<Vec<(Bytes, Bytes)>> {
        let rows = self.tables.scan(from, to, rows_max)?;
        self.step_budget.count_bytes(rows.iter().map(|(key, value)| key.len() + value.len()).sum());
        Ok(rows)
    }

    fn budget(&self) -> Option<&Budget> {
        self.tables.budget()
    }
}

/// Iterates over the rows of a range. Its read-ahead stays below [`limits::SUBJECT_STEP_BYTES`],
/// even for rows of the maximum size.
pub(super) struct RowCursor {
    pages: PagedScan,
    page: std::vec::IntoIter<(Bytes, Bytes)>,
}

impl RowCursor {
    /// Creates a cursor over a range within one kind, starting after the key `after`.
    pub(super) fn new(range: KeyRange, after: Option<&[u8]>) -> Self {
        let (range_start, range_end) = range;
        // A key's first byte is its row kind. Read fewer rows at a time for row kinds whose rows
        // can be large.
        let page_rows = match range_start[0] {
            kind::FEED | kind::RECORD | kind::REDIS_KEY => 3,
            kind::FAMILY | kind::SESSION => 8,
            _ => 16,
        };
        // Resume just after the given key, but never before the start of the range.
        let from = after.map(keys::successor).unwrap_or_default().max(range_start);
        Self { pages: PagedScan::new((from, range_end), page_rows), page: Vec::new().into_iter() }
    }

    pub(super) fn next(&mut self, tables: &dyn ReadTables) -> RowsResult<Option<(Bytes, Bytes)>> {
        if self.page.as_slice().is_empty() {
            self.page = self.pages.next(tables)?.unwrap_or_default().into_iter();
        }
        Ok(self.page.next())
    }
}
