//! All rows of the state: an in-memory table that caches the base file and holds newer writes.
//!
//! Writes go straight into the table, and a read that needs a frame of the base adds that frame's
//! rows to it. So a row is in memory once, and one search finds it. Two rules keep reads valid:
//!
//! 1. The table has every row and removal that was written after the base.
//! 2. It has all rows in the span of a frame that is marked as loaded.
//!
//! Anything else may be evicted at any time. Frames are marked only under the table's lock, which
//! is never held during disk I/O.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::directory::Place;
use super::error::RowsError;
use super::filter::hash;
use super::frame::{Presence, is_cold};
use super::frames::Frames;
use super::packed::{Row, WriteNumber};
use super::row_file::{BaseRow, base_rows};
use super::sorted::{Dropped, Sorted};

/// Eviction skips at most this many recently used frames, and then evicts the next frame anyway.
const SPARED_FRAMES_MAX: usize = 64;
/// Loaded frames may always use the memory limit divided by this number. Otherwise every read would
/// go to disk.
const FRAMES_LEAST: usize = 16;
/// For a base up to this size, even the cold rows stay in memory.
const SMALL_BASE_BYTES: usize = if cfg!(test) { 32 << 10 } else { 32 << 20 };
/// Cache limit for cold frames. Above it, reading a cold row no longer loads its frame. A sweep
/// reads cold rows in random order, and would otherwise load all of them.
const COLD_BYTES_MAX: usize = 4 * SMALL_BASE_BYTES;

/// Whether a read may wait for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    Disk,
    /// [`RowsError::Waits`] if the rows are not in memory.
    Memory,
}

/// The rows of the state. Callers must block writes while they read.
pub(super) struct Rows(RwLock<Inner>);

#[derive(Default)]
struct Inner {
    table: Sorted,
    base: Arc<Frames>,
    /// The number of the last write that the base contains.
    based: WriteNumber,
    /// The loaded frames, in eviction order. A recently used frame gets a second chance.
    loaded: VecDeque<Place>,
    loaded_bytes: usize,
    /// The part of `loaded_bytes` that belongs to frames of cold rows.
    cold_bytes: usize,
    memory_bytes: usize,
    /// The part of `memory_bytes` that the table may not use.
    reserved_bytes: usize,
}

impl Inner {
    /// Returns the frame that covers `key`, if that frame is not loaded.
    fn missing_frame(&self, key: &[u8]) -> Option<Place> {
        self.base.frames().find(key).filter(|at| !self.base.frames()[*at].is_loaded())
    }

    fn mark_loaded(&mut self, at: Place) {
        let frame = &self.base.frames()[at];
        frame.set_presence(Presence::Loaded);
        self.loaded_bytes += frame.summary.place.raw;
        self.cold_bytes += cold_bytes(&self.base, at);
        self.loaded.push_back(at);
    }

    fn has_room(&self) -> bool {
        self.table.bytes() + self.reserved_bytes <= self.memory_bytes
            || self.loaded_bytes <= self.memory_bytes / FRAMES_LEAST
    }

    /// Marks a frame as unloaded, preferring frames that were not used recently. The caller must
    /// still trim its rows from the table.
    fn unload_next(&mut self) -> Option<Place> {
        let is_used = |at: &&Place| self.table.take_use(self.base.span(**at));
        let spared = self.loaded.iter().take(SPARED_FRAMES_MAX).take_while(is_used).count();
        self.loaded.rotate_left(spared);
        let at = self.loaded.pop_front()?;
        let frame = &self.base.frames()[at];
        frame.set_presence(Presence::Unloaded);
        self.loaded_bytes -= frame.summary.place.raw;
        self.cold_bytes -= cold_bytes(&self.base, at);
        Some(at)
    }
}

/// Returns whether a frame should be cached even before its rows are read.
fn is_worth_memory(base: &Frames, at: Place) -> bool {
    let (from, end) = base.span(at);
    let has_several_kinds = end.is_none_or(|end| end.first() != from.first());
    base.raw_bytes() <= SMALL_BASE_BYTES || has_several_kinds || !is_cold(from)
}

fn cold_bytes(base: &Frames, at: Place) -> usize {
    if is_worth_memory(base, at) { 0 } else { base.frames()[at].summary.place.raw }
}

impl Rows {
    pub(super) fn new(base: Frames, changes: Sorted, memory_bytes: usize) -> Self {
        let table = changes;
        let base = Arc::new(base);
        Self(RwLock::new(Inner { table, base, memory_bytes, ..Inner::default() }))
    }

    pub(super) fn base(&self) -> Arc<Frames> {
        Arc::clone(&self.0.read().base)
    }

    /// Locks the table for writing.
    pub(super) fn table(&self) -> impl std::ops::DerefMut<Target = Sorted> {
        RwLockWriteGuard::map(self.0.write(), |inner| &mut inner.table)
    }

    /// Locks the table for reading.
    pub(super) fn read_table(&self) -> impl std::ops::Deref<Target = Sorted> {
        RwLockReadGuard::map(self.0.read(), |inner| &inner.table)
    }

    /// Changes the memory limit. The next [`Rows::reserve`] unloads frames that no longer fit.
    pub(super) fn set_memory(&self, bytes: usize) {
        self.0.write().memory_bytes = bytes;
    }

    /// Takes the write lock. Returns `None` if `base` is no longer the current base.
    fn lock(&self, base: &Arc<Frames>) -> Option<RwLockWriteGuard<'_, Inner>> {
        Some(self.0.write()).filter(|inner| Arc::ptr_eq(&inner.base, base))
    }

    pub(super) fn get(&self, key: &[u8], reach: Reach) -> Result<Option<Bytes>, RowsError> {
        let inner = self.0.read();
        if let Some(row) = inner.table.get(key) {
            return Ok(row.value.map(Bytes::copy_from_slice));
        }
        let may_have = |at: &Place| inner.base.frames()[*at].summary.keys.may_have(hash(key));
        let Some(at) = inner.missing_frame(key).filter(may_have) else { return Ok(None) };
        let has_room_for_cold = inner.cold_bytes < COLD_BYTES_MAX;
        let (base, payload) = fetch(inner, at, reach)?;
        let rows = base_rows(&payload)?;
        let found = rows.binary_search_by_key(&key, |(key, _)| key).ok();
        if found.is_some() && has_room_for_cold || is_worth_memory(&base, at) {
            drop(self.load(&base, at, &rows));
        }
        Ok(found.map(|nth| Bytes::copy_from_slice(rows[nth].1)))
    }

    /// Passes the rows with `from <= key < to` to `visitor`, in order. Removals may be included.
    pub(super) fn visit(
        &self,
        (from, to): (&[u8], &[u8]),
        reach: Reach,
        mut each: impl FnMut(Row<'_>) -> ControlFlow<()>,
    ) -> Result<(), RowsError> {
        let mut from = from.to_vec();
        while *from < *to {
            let mut inner = self.0.read();
            if let Some(at) = inner.missing_frame(&from) {
                let (base, payload) = fetch(inner, at, reach)?;
                let Some(loaded) = self.load(&base, at, &base_rows(&payload)?) else { continue };
                inner = RwLockWriteGuard::downgrade(loaded);
            }
            let frames = inner.base.frames();
            let end = frames.find(&from).and_then(|at| frames.end(at)).map_or(to, |it| it.min(to));
            if inner.table.range((&from, Some(end))).try_for_each(&mut each).is_break() {
                break;
            }
            from = end.to_vec();
        }
        Ok(())
    }

    /// Adds the rows of a frame to the table. They stay there while the caller keeps the lock.
    fn load(
        &self,
        base: &Arc<Frames>,
        at: Place,
        rows: &[BaseRow<'_>],
    ) -> Option<RwLockWriteGuard<'_, Inner>> {
        // Evict enough to get back below the limit, but bound the work that one read does.
        self.make_room(2 * base.frames()[at].summary.place.raw);
        let rows: Vec<_> = rows.iter().map(|(key, value)| Row::new(key, Some(value), 0)).collect();
        let mut inner = self.lock(base)?;
        if !base.frames()[at].is_loaded() {
            inner.table.merge(&rows);
            inner.mark_loaded(at);
        }
        Some(inner)
    }

    /// Reserves `bytes` of memory for other uses, and evicts frames that no longer fit.
    pub(super) fn reserve(&self, bytes: usize) {
        self.0.write().reserved_bytes = bytes;
        self.make_room(usize::MAX);
    }

    /// Evicts frames until the table fits its memory limit, or about `bytes` have been evicted.
    fn make_room(&self, mut bytes: usize) {
        while bytes > 0 && !self.0.read().has_room() {
            let mut inner = self.0.write();
            let Some(at) = inner.unload_next() else { return };
            let base = Arc::clone(&inner.base);
            RwLockWriteGuard::unlock_fair(inner);
            self.trim(&base, at);
            bytes = bytes.saturating_sub(base.frames()[at].summary.place.raw);
        }
    }

    /// Drops the rows in a frame's span that the module's two rules don't require. Releases the
    /// lock between short steps.
    fn trim(&self, base: &Arc<Frames>, at: Place) {
        let (from, end) = base.span(at);
        let mut next = Some(from.to_vec());
        while let Some(from) = next
            && let Some(mut inner) = self.lock(base)
        {
            let dropped = Dropped { up_to: inner.based, rows: !base.frames()[at].is_loaded() };
            next = inner.table.trim((&from, end), dropped);
            RwLockWriteGuard::unlock_fair(inner);
        }
    }

    /// Switches to a base that contains all writes up to `last_base_write`. Rows that should be
    /// cached stay in memory, so reads don't slow down. Other rows are evicted while
    /// `should_continue` returns true.
    pub(super) fn rebase(
        &self,
        base: Frames,
        based: WriteNumber,
        go_on: impl Fn() -> bool,
    ) -> Result<(), RowsError> {
        let base = Arc::new(base);
        let mut inner = self.0.write();
        let older = std::mem::replace(&mut inner.base, Arc::clone(&base));
        inner.based = based;
        inner.loaded_bytes = 0;
        inner.cold_bytes = 0;
        inner.loaded.clear();
        drop(inner);
        for at in base.frames().from(b"").filter(|at| older.is_loaded(base.span(*at))) {
            let mut inner = self.0.write();
            // A frame that was loaded and unloaded meanwhile has lost its rows.
            if base.frames()[at].presence() == Presence::New
                && (is_worth_memory(&base, at) || inner.table.take_use(base.span(at)))
            {
                inner.mark_loaded(at);
            }
            RwLockWriteGuard::unlock_fair(inner);
        }
        drop(older);
        for at in base.frames().from(b"").take_while(|_| go_on()) {
            if !base.frames()[at].is_loaded() && is_worth_memory(&base, at) {
                self.complete(at)?;
            }
            self.trim(&base, at);
        }
        Ok(())
    }

    /// Loads a frame if memory allows and the table already has half of its rows.
    fn complete(&self, at: Place) -> Result<(), RowsError> {
        let inner = self.0.read();
        let half = inner.base.frames()[at].summary.rows as usize / 2;
        if inner.has_room() && inner.table.range(inner.base.span(at)).nth(half).is_some() {
            let (base, payload) = fetch(inner, at, Reach::Disk)?;
            drop(self.load(&base, at, &base_rows(&payload)?));
        }
        Ok(())
    }
}

/// Releases the lock, and reads the rows of a frame from the file.
fn fetch(
    inner: RwLockReadGuard<'_, Inner>,
    at: Place,
    reach: Reach,
) -> Result<(Arc<Frames>, Bytes), RowsError> {
    if reach == Reach::Memory {
        return Err(RowsError::Waits);
    }
    let base = Arc::clone(&inner.base);
    drop(inner);
    let payload = base.payload(at)?;
    Ok((base, payload))
}

#[cfg(test)]
mod tests;
