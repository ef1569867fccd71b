//! The layers that a log entry updates atomically: the rows, the overlay for the next checkpoint,
//! and the pinned rows.
//!
//! The *active* overlay buffers new writes. A checkpoint *freezes* it: the overlay becomes
//! read-only until it is stored in a redo file, and an empty overlay becomes the active one.
//!
//! Pinned rows are the rows that always stay in memory, such as tenants. They are written to the
//! table and the overlay like all other rows, because checkpoints and base files need them. But
//! reads get them from a separate map, from which nothing is evicted.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::tables::{EXPIRY_KIND, PINNED_END};
use parking_lot::Mutex;

use super::change_size::{ChangeSize, ChangeSizeTracker};
use super::error::RowsError;
use super::frames::Frames;
use super::gaps::EmptyKeyRanges;
use super::marker::StateMarker;
use super::overlay::Overlay;
use super::packed::{Row, WriteNumber};
use super::recovery::LoadedBase;
use super::redo::{REPLAYED_WRITE, ReplayedChanges};
use super::rows::{ReadMode, Rows};
use super::sled_engine::Database;
use super::written_keys::TouchedKeyCollector;

/// The estimated memory that a pinned row takes in addition to its key and value.
const PINNED_ROW_OVERHEAD_BYTES: usize = 200;

/// The writes of one log entry, by key. A value of `None` removes the row.
pub(super) type WriteSet = BTreeMap<Vec<u8>, Option<Bytes>>;

/// An overlay that has become read-only, so that a checkpoint can write it to a redo file.
pub(super) struct FrozenOverlay {
    pub(super) overlay: Overlay,
    /// The state's log index and digest at the moment when the overlay was frozen.
    pub(super) marker: StateMarker,
}

/// The in-memory parts of the state. One lock protects all of them, so readers see each log entry
/// atomically.
pub(super) struct MemoryLayers {
    /// The in-memory table, which loads missing rows from the snapshot (base) file.
    rows: Arc<Rows>,
    /// The database of the sled engine, if it serves reads. It has all writes up to
    /// `last_checkpointed_write`.
    sled: Option<Arc<Database>>,
    /// Recent writes that are in the log, but not in any redo file yet.
    active_overlay: Overlay,
    frozen_overlay: Option<Arc<FrozenOverlay>>,
    /// The sequence number of the last write that is stored in a redo file.
    last_checkpointed_write: WriteNumber,
    size_tracker: ChangeSizeTracker,
    pinned_rows: BTreeMap<Bytes, Bytes>,
    pinned_bytes: usize,
    /// The approximate net number of rows added to the expiry index (writes minus removals), since
    /// the state was opened or replaced by a snapshot.
    expiry_growth: i64,
    /// The state's log index and digest after the last applied log entry, or `None` if no entry has
    /// been applied.
    marker: Option<StateMarker>,
    /// Key ranges that are known to contain no rows, so that scans can skip their tombstones.
    empty_ranges: Mutex<EmptyKeyRanges>,
    /// The keys of recent writes, for a reader that tracks changes incrementally.
    key_collector: Mutex<TouchedKeyCollector>,
}

/// Returns whether the row with this key is pinned, which means that it always stays in memory.
pub(super) fn is_pinned(key: &[u8]) -> bool {
    // A key's first byte is its row kind, and the pinned kinds have the lowest numbers.
    key.first().is_none_or(|kind| *kind < PINNED_END)
}

/// Estimates the memory usage of a pinned row.
fn pinned_bytes(key: &[u8], value: &[u8]) -> usize {
    key.len() + value.len() + PINNED_ROW_OVERHEAD_BYTES
}

impl MemoryLayers {
    pub(super) fn new(loaded: LoadedBase, replayed: ReplayedChanges, memory_bytes: usize) -> Self {
        let LoadedBase { base, pinned_rows, marker, .. } = loaded;
        let ReplayedChanges { table, mut size_tracker } = replayed;

        // The replayed changes come from redo files, so they count as already checkpointed.
        size_tracker.record_freeze(REPLAYED_WRITE);
        size_tracker.record_checkpoint();

        Self {
            rows: Arc::new(Rows::new(base, table, memory_bytes)),
            sled: None,
            active_overlay: Overlay::starting_after(REPLAYED_WRITE),
            frozen_overlay: None,
            last_checkpointed_write: REPLAYED_WRITE,
            size_tracker,
            pinned_bytes: pinned_rows.iter().map(|(key, value)| pinned_bytes(key, value)).sum(),
            pinned_rows,
            expiry_growth: 0,
            marker,
            empty_ranges: Mutex::default(),
            key_collector: Mutex::default(),
        }
    }

    pub(super) fn key_collector(&self) -> &Mutex<TouchedKeyCollector> {
        &self.key_collector
    }

    pub(super) fn marker(&self) -> Option<&StateMarker> {
        self.marker.as_ref()
    }

    pub(super) fn rows(&self) -> &Arc<Rows> {
        &self.rows
    }

    /// Returns the sled database if it serves reads and has not failed.
    pub(super) fn sled(&self) -> Option<&Database> {
        self.sled.as_deref().filter(|database| database.check().is_ok())
    }

    pub(super) fn set_sled(&mut self, database: Option<Arc<Database>>) {
        self.sled = database;
    }

    pub(super) fn base(&self) -> Arc<Frames> {
        self.rows.base()
    }

    pub(super) fn last_checkpointed_write(&self) -> WriteNumber {
        self.last_checkpointed_write
    }

    /// Returns the size of the rows that changed between the base file and the last checkpoint.
    pub(super) fn checkpointed_change_size(&self) -> ChangeSize {
        self.size_tracker.checkpointed_size()
    }

    pub(super) fn checkpoint_count(&self) -> usize {
        self.size_tracker.checkpoint_count()
    }

    /// Records that a base contains all writes up to `last_write`.
    pub(super) fn record_base(&mut self, last_write: WriteNumber) {
        self.size_tracker.record_base(last_write);
    }

    /// Returns the memory usage of the rows that always stay in memory (pinned rows), in bytes.
    pub(super) fn pinned_bytes(&self) -> usize {
        self.pinned_bytes
    }

    pub(super) fn expiry_growth(&self) -> i64 {
        self.expiry_growth
    }

    /// Returns the memory taken by the buffered writes, including those that a checkpoint is
    /// currently writing.
    pub(super) fn bytes(&self) -> usize {
        self.active_overlay.bytes()
            + self.frozen_overlay.as_ref().map_or(0, |frozen| frozen.overlay.bytes())
    }

    /// Returns the number of writes in the active overlay.
    pub(super) fn writes_since_freeze(&self) -> usize {
        self.active_overlay.write_count()
    }

    /// Applies the writes of a log entry to all layers, which makes them visible to readers.
    pub(super) fn merge(&mut self, writes: WriteSet, marker: StateMarker) {
        let mut table = self.rows.table();
        for (key, value) in &writes {
            let key = &key[..];
            let value = value.as_deref();
            let replaced_row = table.put(key, value, self.active_overlay.last_write() + 1);
            self.active_overlay.push((key, value), replaced_row.map(|old| old.write_number));
            self.size_tracker.add(key, value, replaced_row);
            self.key_collector.get_mut().add(key, value);

            if key.first() == Some(&EXPIRY_KIND) {
                self.expiry_growth += if value.is_some() { 1 } else { -1 };
            }
            if value.is_some() {
                self.empty_ranges.get_mut().record_write(key);
            }
        }

        // Pinned keys sort first, so stop at the first other key.
        for (key, value) in writes.into_iter().take_while(|(key, _)| is_pinned(key)) {
            if let Some(old) = self.pinned_rows.remove(&key[..]) {
                self.pinned_bytes -= pinned_bytes(&key, &old);
            }
            if let Some(value) = value {
                self.pinned_bytes += pinned_bytes(&key, &value);
                self.pinned_rows.insert(key.into(), value);
            }
        }

        self.marker = Some(marker);
    }

    /// Makes the active overlay read-only for a checkpoint, and starts a new one. The previous
    /// checkpoint must have called [`Self::release_frozen`]. Returns `None` if no log entry has
    /// been applied yet.
    pub(super) fn freeze(&mut self) -> Option<Arc<FrozenOverlay>> {
        assert!(self.frozen_overlay.is_none(), "one overlay is frozen at a time");
        let marker = self.marker.clone()?;

        let overlay = self.active_overlay.freeze();
        self.size_tracker.record_freeze(overlay.last_write());
        self.frozen_overlay = Some(Arc::new(FrozenOverlay { overlay, marker }));
        self.frozen_overlay.clone()
    }

    pub(super) fn frozen_overlay(&self) -> Option<&Arc<FrozenOverlay>> {
        self.frozen_overlay.as_ref()
    }

    /// Releases the frozen overlay that a checkpoint has stored in a redo file, and reuses its
    /// memory for new writes. The caller should drop `written` after unlocking the layers, because
    /// that frees the remaining memory.
    pub(super) fn release_frozen(&mut self, written: &mut Arc<FrozenOverlay>) {
        self.frozen_overlay = None;
        self.last_checkpointed_write = written.overlay.last_write();
        self.size_tracker.record_checkpoint();

        if let Some(written) = Arc::get_mut(written) {
            self.active_overlay.recycle_chunks(&mut written.overlay);
        }
    }

    pub(super) fn get(&self, key: &[u8], mode: ReadMode) -> Result<Option<Bytes>, RowsError> {
        if is_pinned(key) {
            return Ok(self.pinned_rows.get(key).cloned());
        }
        match self.sled() {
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
        // Pinned rows sort first, and come from their own map.
        for (key, value) in self.pinned_rows.range::<[u8], _>(key_range(from, to)) {
            if visitor(key.clone(), value.clone()).is_break() {
                return Ok(());
            }
        }

        // `[PINNED_END]` is the smallest key that is not pinned. The rest of the scan starts no
        // earlier than that key.
        let from = from.max(&[PINNED_END]);
        if from >= to {
            return Ok(());
        }

        // Skip a range that is known to be empty.
        let start = self.empty_ranges.lock().skip_empty_range(from, to);

        // Count the tombstones before the first row, so that later scans can skip them.
        let mut tombstone_count = 0;
        let mut first_key = None;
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
            visitor(key, Bytes::copy_from_slice(value))
        };

        match self.sled() {
            Some(sled) => {
                sled.visit(&self.rows, self.last_checkpointed_write, (&start, to), mode, each_row)
            }
            None => self.rows.visit((&start, to), mode, each_row),
        }?;

        self.empty_ranges.lock().record_gap(
            from,
            first_key.as_deref().unwrap_or(to),
            tombstone_count,
        );
        Ok(())
    }
}

fn key_range<'k>(from: &'k [u8], to: &'k [u8]) -> (Bound<&'k [u8]>, Bound<&'k [u8]>) {
    (Bound::Included(from), Bound::Excluded(to))
}
