//! Charges row reads to a [budget](crate::budget).

use std::ops::{Deref, DerefMut};

use bytes::Bytes;

use super::{ReadTables, RowsResult, Tables};
use crate::budget::{Budget, Work};

/// A store wrapper that charges reads to a budget. Writes are charged in `Context`, because a
/// transaction buffers them before they reach this wrapper.
pub struct MeteredTables<'a, R> {
    tables: R,
    budget: &'a Budget,
}

impl<'a, R> MeteredTables<'a, R> {
    /// Wraps `tables`, a reference to a store, and charges its reads to `budget`.
    pub fn new(tables: R, budget: &'a Budget) -> Self {
        Self { tables, budget }
    }
}

/// The row kinds of families, sessions and records. A row's kind is the first byte of its key.
pub(crate) const LOGIN_KINDS: [u8; 3] = [0x40, 0x43, 0x47];

/// How many additional times each byte above the threshold for large rows is charged.
const SURCHARGE_FACTOR: usize = 3;

/// Returns the extra cost of reading a large row. The store must decompress such a row separately,
/// and decoding copies it again. Families, sessions and records count as large above 8 KiB. Other
/// rows only do above 64 KiB, because Redis keys are already charged per element.
fn large_row_surcharge(key: &[u8], bytes: usize) -> Work {
    let is_login = key.first().is_some_and(|kind| LOGIN_KINDS.contains(kind));
    let threshold_bytes = if is_login { 8 * 1024 } else { 64 * 1024 };
    Work::read(SURCHARGE_FACTOR * bytes.saturating_sub(threshold_bytes))
}

impl<R: Deref<Target: ReadTables>> ReadTables for MeteredTables<'_, R> {
    #[inline]
    fn get(&self, key: &[u8]) -> RowsResult<Option<Bytes>> {
        let value = self.tables.get(key)?;
        let bytes = value.as_ref().map_or(0, Bytes::len);
        self.budget.spend(Work::rows(1) + Work::read(bytes) + large_row_surcharge(key, bytes));
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: &[u8], rows_max: usize) -> RowsResult<Vec<(Bytes, Bytes)>> {
        let rows = self.tables.scan(from, to, rows_max)?;
        let bytes = rows.iter().map(|(key, value)| key.len() + value.len()).sum();
        self.budget.spend(Work::rows(1 + rows.len()) + Work::read(bytes));
        Ok(rows)
    }

    fn budget(&self) -> Option<&Budget> {
        Some(self.budget)
    }
}

impl<R: DerefMut<Target: Tables>> Tables for MeteredTables<'_, R> {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.tables.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.tables.delete(key);
    }
}

/// Runs `read` without charging the budget. Use it for reads that not every replica performs,
/// because all replicas must count the same work for a command.
pub(crate) fn unmetered<R>(tables: &dyn ReadTables, read: impl FnOnce(&dyn ReadTables) -> R) -> R {
    let Some(budget) = tables.budget() else { return read(tables) };
    let spent_before = budget.spent();
    let result = read(tables);
    budget.reset_to(spent_before);
    result
}
