//! Consistent reads of the state. A view must never make the writer wait for the disk.

use std::cell::RefCell;

use bytes::Bytes;
use jeton_core::tables::{ReadTables, TablesError};
use parking_lot::RwLockReadGuard;

use super::error::RowsError;
use super::layers::MemoryLayers;
use super::marker::StateMarker;
use super::rows::ReadMode;
use super::undo_log::RowsSnapshot;
use super::written_keys::{TouchedKeys, WriteFilter};

/// A consistent view of the state after the last fully applied log entry.
///
/// A view starts with a read lock, which blocks the apply thread. So read at most about 64 rows,
/// and then drop the view. Never hold two views on one thread: if a writer starts waiting for the
/// lock in between, the second view and the writer deadlock.
///
/// Before a view reads the disk, it [releases the lock](Self::unlock). In async code, such a read
/// blocks [only the calling task](crate::background::blocking).
pub struct StateView<'s> {
    marker: Option<StateMarker>,
    isolation: RefCell<Isolation<'s>>,
}

/// What hides later entries from a view.
enum Isolation<'s> {
    Lock(RwLockReadGuard<'s, MemoryLayers>),
    Snapshot(RowsSnapshot),
}

impl<'s> StateView<'s> {
    pub(super) fn new(layers: RwLockReadGuard<'s, MemoryLayers>) -> Self {
        Self { marker: layers.marker().cloned(), isolation: RefCell::new(Isolation::Lock(layers)) }
    }

    /// Returns the state's log index and digest, or `None` if no log entry has been applied yet.
    #[must_use]
    pub fn marker(&self) -> Option<&StateMarker> {
        self.marker.as_ref()
    }

    /// Lets the writer continue. The view keeps showing the same rows, because the writer saves a
    /// copy of each row that it changes until the view is dropped.
    pub fn unlock(&self) {
        let mut isolation = self.isolation.borrow_mut();
        if let Isolation::Lock(layers) = &*isolation {
            *isolation = Isolation::Snapshot(layers.snapshot());
        }
    }

    /// Runs `read` without waiting for the disk. Returns `None` if `read` needs a row that is not
    /// in memory, or if the view is already unlocked.
    ///
    /// # Errors
    /// Any other error of `read`.
    pub fn try_in_memory<T>(
        &self,
        read: impl FnOnce(&dyn ReadTables) -> Result<T, TablesError>,
    ) -> Result<Option<T>, TablesError> {
        let Isolation::Lock(layers) = &*self.isolation.borrow() else { return Ok(None) };
        match read(&RowsInMemory(layers)) {
            Err(error) if matches!(error.0.downcast_ref(), Some(RowsError::WouldBlock)) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns the keys written between the previous call and this view, and resets the collection.
    /// Supports only one reader, which must always pass the same filter. The list is incomplete on
    /// the first call, which starts collecting, and if the view is already unlocked.
    #[must_use]
    pub fn touched(&self, filter: WriteFilter) -> TouchedKeys {
        match &*self.isolation.borrow() {
            Isolation::Lock(layers) => layers.key_collector().lock().take(filter),
            Isolation::Snapshot(_) => TouchedKeys::default(),
        }
    }
}

impl ReadTables for StateView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, TablesError> {
        let in_memory = match &mut *self.isolation.borrow_mut() {
            Isolation::Lock(layers) => RowsInMemory(layers).get(key),
            Isolation::Snapshot(snapshot) => return snapshot.get(key).map_err(tables_error),
        };
        in_memory.or_else(|_would_block| {
            self.unlock();
            self.get(key)
        })
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        rows_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, TablesError> {
        let in_memory = match &mut *self.isolation.borrow_mut() {
            Isolation::Lock(layers) => RowsInMemory(layers).scan(from, to, rows_max),
            Isolation::Snapshot(snapshot) => {
                return snapshot.scan(from, to, rows_max).map_err(tables_error);
            }
        };
        in_memory.or_else(|_would_block| {
            self.unlock();
            self.scan(from, to, rows_max)
        })
    }
}

/// Reads the rows that are in memory, and fails with [`RowsError::WouldBlock`] for all others.
struct RowsInMemory<'l>(&'l MemoryLayers);

impl ReadTables for RowsInMemory<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, TablesError> {
        self.0.committed().get(key, ReadMode::Table).map_err(tables_error)
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        rows_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, TablesError> {
        self.0.committed().scan(None, from, to, rows_max, ReadMode::Table).map_err(tables_error)
    }
}

pub(super) fn tables_error(error: RowsError) -> TablesError {
    TablesError(Box::new(error))
}
