//! Consistent reads of the state.

use bytes::Bytes;
use jeton_core::tables::{ReadTables, TablesError};
use parking_lot::RwLockReadGuard;

use super::error::RowsError;
use super::layers::Layers;
use super::marker::Marker;
use super::rows::ReadMode;
use super::touched::{TouchedKeys, WriteFilter};

/// The state after the last complete entry. It holds a shared lock, which blocks the apply thread.
/// So read a page of at most about 64 rows, then drop the view. Never create a second view on the
/// same thread at the same time: a writer waiting between the two would deadlock both.
pub struct View<'s> {
    pub(super) layers: RwLockReadGuard<'s, Layers>,
}

impl View<'_> {
    /// Marker of the state; `None` before the first entry.
    #[must_use]
    pub fn marker(&self) -> Option<&Marker> {
        self.layers.marker()
    }

    /// About how many entries the expiry index has gained since the state was opened or replaced.
    #[must_use]
    pub fn expiry_growth(&self) -> i64 {
        self.layers.expiry_growth()
    }

    /// Returns the keys written between the previous call and this view. Supports only one reader,
    /// which must always pass the same filter.
    #[must_use]
    pub fn touched(&self, filter: WriteFilter) -> TouchedKeys {
        self.layers.touched().lock().take(filter)
    }
}

impl ReadTables for View<'_> {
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
