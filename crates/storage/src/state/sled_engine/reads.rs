//! Reads of the sled engine. Writes after the last checkpoint come from the table, and all other
//! rows from sled. If sled fails, the native engine finishes the read.

use std::ops::ControlFlow;

use bytes::Bytes;
use sled::IVec;

use super::{Database, key_after};
use crate::state::error::RowsError;
use crate::state::packed::{Row, WriteNumber};
use crate::state::rows::{ReadMode, Rows};

/// Rows that a scan reads from sled before it locks the table: about one of sled's pages.
const SCAN_PAGE_ROWS: usize = 16;

impl Database {
    /// Returns the value of a key. The database must have all writes up to `checkpointed`.
    pub(in crate::state) fn get(
        &self,
        rows: &Rows,
        checkpointed: WriteNumber,
        key: &[u8],
        mode: ReadMode,
    ) -> Result<Option<Bytes>, RowsError> {
        if let Some(row) = rows.read_table().get(key).filter(|row| row.number > checkpointed) {
            return Ok(row.value.map(Bytes::copy_from_slice));
        }
        require_disk(mode)?;
        match self.read(|db| db.get(key)) {
            Some(value) => Ok(value.as_deref().map(Bytes::copy_from_slice)),
            None => rows.get(key, mode),
        }
    }

    /// Passes the rows with `from <= key < to` to `visitor`, in order. Removals may be included.
    pub(in crate::state) fn visit(
        &self,
        rows: &Rows,
        checkpointed: WriteNumber,
        (from, to): (&[u8], &[u8]),
        mode: ReadMode,
        mut visitor: impl FnMut(Row<'_>) -> ControlFlow<()>,
    ) -> Result<(), RowsError> {
        let mut from = from.to_vec();
        while *from < *to {
            require_disk(mode)?;
            let page: Option<Vec<_>> =
                self.read(|db| db.range(&from[..]..to).take(SCAN_PAGE_ROWS).collect());
            let Some(page) = page else { return rows.visit((&from, to), mode, visitor) };
            let last = page.get(SCAN_PAGE_ROWS - 1);
            let end = last.map_or_else(|| to.to_vec(), |(key, _)| key_after(key));
            let table = rows.read_table();
            // Older removals are included, so that the caller learns to skip long runs of them.
            let changes = table
                .range((&from, Some(&end)))
                .filter(|row| row.number > checkpointed || row.value.is_none());
            if merge(&page, changes, &mut visitor).is_break() {
                break;
            }
            from = end;
        }
        Ok(())
    }
}

/// Passes the rows of both sources to `visitor`, in order of key. A change replaces a stored row.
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

/// Refuses callers that must not wait: sled can't restrict a read to its cache.
fn require_disk(mode: ReadMode) -> Result<(), RowsError> {
    if mode == ReadMode::Disk { Ok(()) } else { Err(RowsError::WouldBlock) }
}
