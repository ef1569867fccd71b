//! Consistent reads of the state.

use bytes::Bytes;
use jeton_core::tables::{ReadTables, TablesError};
use parking_lot::RwLockReadGuard;

use super::error::RowsError;
use super::layers::MemoryLayers;
use super::marker::StateMarker;
use super::rows::ReadMode;
use super::written_keys::{TouchedKeys, WriteFilter};

/// A consistent view of the state after the last fully applied log entry.
///
/// A view holds a read lock, which blocks the apply thread. So read at most about 64 rows, and then
/// drop the view. Never hold two views on one thread: if a writer starts waiting for the lock in
/// between, the second view and the writer deadlock.
pub struct StateView<'s> {
    pub(super) layers: RwLockReadGuard<'s, MemoryLayers>,
}

impl StateView<'_> {
    /// Returns the state's log index and digest, or `None` if no log entry has been applied yet.
    #[must_use]
    pub fn marker(&self) -> Option<&StateMarker> {
        self.layers.marker()
    }

    /// Returns the approximate net number of rows that were added to the expiry index since the
    /// state was opened or replaced by a snapshot.
    #[must_use]
    pub fn expiry_growth(&self) -> i64 {
        self.layers.expiry_growth()
    }

    /// Returns the keys written between the previous call and this view, and resets the collection.
    /// Supports only one reader, which must always pass the same filter. The first call only starts
    /// collecting, and returns an incomplete list.
    #[must_use]
    pub fn touched(&self, filter: WriteFilter) -> TouchedKeys {
        self.layers.key_collector().lock().take(filter)
    }
}

impl ReadTables for StateView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, TablesError> {
        self.layers.get(key, ReadMode::Disk).map_err(tables_error)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        rows_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, TablesError> {
        self.layers.scan(None, from, to, rows_max, ReadMode::Disk).map_err(tables_error)
    }
}

pub(super) fn tables_error(error: RowsError) -> TablesError {
    TablesError(Box::new(error))
}
