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
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::tables::{EXPIRY_KIND, is_pinned};
use parking_lot::{Mutex, RwLock};

use super::change_size::{ChangeSize, ChangeSizeTracker};
use super::committed_rows::CommittedRows;
use super::frames::Frames;
use super::marker::StateMarker;
use super::overlay::Overlay;
use super::packed::WriteNumber;
use super::recovery::LoadedBase;
use super::redo::{REPLAYED_WRITE, ReplayedChanges};
use super::rows::Rows;
use super::sled_engine::Database;
use super::undo_log::{RowsSnapshot, UndoLogs};
use super::waits::write_lock;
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
    committed: CommittedRows,
    /// Recent writes that are in the log, but not in any redo file yet.
    active_overlay: Overlay,
    frozen_overlay: Option<Arc<FrozenOverlay>>,
    size_tracker: ChangeSizeTracker,
    pinned_bytes: usize,
    /// The approximate net number of rows added to the expiry index (writes minus removals), since
    /// the state was opened or replaced by a snapshot.
    expiry_growth: i64,
    /// The state's log index and digest after the last applied log entry, or `None` if no entry has
    /// been applied.
    marker: Option<StateMarker>,
    undo_logs: UndoLogs,
    /// The keys of recent writes, for a reader that tracks changes incrementally.
    key_collector: Mutex<TouchedKeyCollector>,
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
            active_overlay: Overlay::starting_after(REPLAYED_WRITE),
            frozen_overlay: None,
            size_tracker,
            pinned_bytes: pinned_rows.iter().map(|(key, value)| pinned_bytes(key, value)).sum(),
            committed: CommittedRows {
                rows: Arc::new(Rows::new(base, table, memory_bytes)),
                pinned_rows: Arc::new(RwLock::new(pinned_rows)),
                empty_ranges: Arc::default(),
                sled: None,
                last_checkpointed_write: REPLAYED_WRITE,
            },
            expiry_growth: 0,
            marker,
            undo_logs: UndoLogs::default(),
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
        &self.committed.rows
    }

    pub(super) fn committed(&self) -> &CommittedRows {
        &self.committed
    }

    /// Returns the current rows, in a form that stays unchanged when the layers are unlocked.
    pub(super) fn snapshot(&self) -> RowsSnapshot {
        self.undo_logs.open_snapshot(self.committed.clone())
    }

    /// Returns the sled database if it serves reads and has not failed.
    pub(super) fn sled(&self) -> Option<&Database> {
        self.committed.sled()
    }

    pub(super) fn set_sled(&mut self, database: Option<Arc<Database>>) {
        self.committed.sled = database;
    }

    pub(super) fn base(&self) -> Arc<Frames> {
        self.rows().base()
    }

    pub(super) fn last_checkpointed_write(&self) -> WriteNumber {
        self.committed.last_checkpointed_write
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
        self.undo_logs.record(&self.committed, &writes);

        let mut empty_ranges = self.committed.empty_ranges.lock();
        empty_ranges.commit_count += 1;
        let mut table = self.committed.rows.table();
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
                empty_ranges.record_write(key);
            }
        }

        for (key, value) in writes.into_iter().filter(|(key, _)| is_pinned(key)) {
            let mut pinned_rows = write_lock(&self.committed.pinned_rows);
            if let Some(old) = pinned_rows.remove(&key[..]) {
                self.pinned_bytes -= pinned_bytes(&key, &old);
            }
            if let Some(value) = value {
                self.pinned_bytes += pinned_bytes(&key, &value);
                pinned_rows.insert(key.into(), value);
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
        self.committed.last_checkpointed_write = written.overlay.last_write();
        self.size_tracker.record_checkpoint();

        if let Some(written) = Arc::get_mut(written) {
            self.active_overlay.recycle_chunks(&mut written.overlay);
        }
    }
}
