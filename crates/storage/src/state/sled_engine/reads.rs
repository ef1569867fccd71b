//! Reads of the sled engine. Writes after the last checkpoint come from the in-memory table, and
//! all other rows from sled. If sled fails, the native engine ([`Rows`]) finishes the read from the
//! base file, which is the latest snapshot of all rows. It also does so if a new base file has
//! taken writes out of the table that sled may have lacked when the read began.

use std::ops::ControlFlow;

use bytes::Bytes;
use sled::IVec;

use super::{Database, key_after};
use crate::state::error::RowsError;
use crate::state::packed::{Row, WriteNumber};
use crate::state::rows::{ReadMode, Rows};

/// The number of rows that a scan reads from sled at a time, before it merges them with the table's
/// changes. This is about one sled page.
const SCAN_PAGE_ROWS: usize = 16;

impl Database {
    /// Returns the value of the row `key`. The sled database must contain all writes up to the
    /// sequence number `last_checkpointed_write`.
    pub(in crate::state) fn get(
        &self,
        rows: &Rows,
        last_checkpointed_write: WriteNumber,
        key: &[u8],
        mode: ReadMode,
    ) -> Result<Option<Bytes>, RowsError> {
        let Some(table) = rows.table_since(last_checkpointed_write) else {
            return rows.get(key, mode);
        };
        if let Some(row) = table.get(key).filter(|row| row.write_number > last_checkpointed_write) {
            return Ok(row.value.map(Bytes::copy_from_slice));
        }
        drop(table);

        check_may_block(mode)?;
        match self.read(|db| db.get(key)) {
            Some(value) => Ok(value.as_deref().map(Bytes::copy_from_slice)),
            // sled has failed, so fall back to the native engine.
            None => rows.get(key, mode),
        }
    }

    /// Passes the rows with `from <= key < to` to `visitor`, in key order. The visitor may also
    /// receive tombstones.
    pub(in crate::state) fn visit(
        &self,
        rows: &Rows,
        last_checkpointed_write: WriteNumber,
        (from, to): (&[u8], &[u8]),
        mode: ReadMode,
        mut visitor: impl FnMut(Row<'_>) -> ControlFlow<()>,
    ) -> Result<(), RowsError> {
        let mut from = from.to_vec();
        while *from < *to {
            check_may_block(mode)?;
            let page: Option<Vec<_>> =
                self.read(|db| db.range(&from[..]..to).take(SCAN_PAGE_ROWS).collect());
            let Some(page) = page else { return rows.visit((&from, to), mode, visitor) };

            // If sled returned a full page, merge only up to the page's last key. Otherwise sled
            // has no more rows in the range, so merge up to `to`.
            let last = page.get(SCAN_PAGE_ROWS - 1);
            let end = last.map_or_else(|| to.to_vec(), |(key, _)| key_after(key));

            let Some(table) = rows.table_since(last_checkpointed_write) else {
                return rows.visit((&from, to), mode, visitor);
            };
            // Also pass on the tombstones that sled already reflects. The caller counts them. If
            // there are many in a row, it records their key range as empty, so that later scans can
            // skip it.
            let changes = table
                .range((&from, Some(&end)))
                .filter(|row| row.write_number > last_checkpointed_write || row.value.is_none());
            if merge(&page, changes, &mut visitor).is_break() {
                break;
            }

            from = end;
        }
        Ok(())
    }
}

/// Merges a page of sled's rows with the table's changes, and passes the result to `visitor` in key
/// order. A change replaces sled's row with the same key.
fn merge<'r>(
    page: &[(IVec, IVec)],
    changes: impl Iterator<Item = Row<'r>>,
    mut visitor: impl FnMut(Row<'_>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let mut changes = changes.peekable();
    for (key, value) in page {
        while let Some(change) = changes.next_if(|change| change.cmp_key(key).is_lt()) {
            visitor(change)?;
        }
        let change = changes.next_if(|change| change.cmp_key(key).is_eq());
        visitor(change.unwrap_or_else(|| Row::new(key, Some(value), 0)))?;
    }
    changes.try_for_each(visitor)
}

/// Fails if `mode` forbids disk I/O, because sled can't restrict a read to its cache.
fn check_may_block(mode: ReadMode) -> Result<(), RowsError> {
    if mode == ReadMode::Disk { Ok(()) } else { Err(RowsError::WouldBlock) }
}
