//! The replicated state: rows in memory over files. Checkpoints make recent changes durable; base
//! files contain all rows.
//!
//! ```text
//!                  in memory                          on disk
//!   Changes ──┬──► overlay ───────── checkpoint ────► redo files
//!             │                                           │ build_base
//!             ▼                                           ▼
//!   View ◄── table ◄──────── frames, on demand ────── base file ──► followers, backups
//! ```
//!
//! The files contain the state at some index *i*: a base, and the redo files that continue it.
//! Everything after *i* is only in the Raft log, which is replayed at start. So writes never wait
//! for these files, and losing all of them costs a replay, not data. This module must never know
//! what a row means.
//!
//! # What a crash leaves, step by step
//!
//! Checkpoint of the overlay frozen at *i*, over files that lead to *m* < *i*:
//!
//! | after the step | a crash leaves | opening then |
//! |---|---|---|
//! | freeze; wait for the log | files up to *m* | uses them |
//! | write `redo-i.tmp`, sync | an unfinished file | removes it; the state is at *m* |
//! | rename to `redo-i`, sync the directory | files up to *i* | uses them |
//!
//! The checkpoint waits for the log, so that the state on disk is never ahead of it. A redo file
//! names the index that it continues from, and is used only there.
//!
//! Base at *i*, built from the previous one and the redo files up to *i*, while checkpoints run:
//!
//! | after the step | a crash leaves | opening then |
//! |---|---|---|
//! | write `base-i.tmp`, compare the digest, sync | an unfinished file | removes it |
//! | rename to `base-i`, sync the directory | one more base | uses the newest |
//! | remove what is older than the base before it | some of it | the next base removes it |
//!
//! So a node can usually recover its state from two sources: the newest base, and a *fallback* of
//! the previous base (initially empty) with all later redo files. If one is corrupt, the other is
//! used. If the disk is too full for the next base, the fallback is deleted.
//!
//! Install of a received base at *j*, over a state at *m* < *j*:
//!
//! | after the step | a crash leaves | opening then |
//! |---|---|---|
//! | read it to its end, compare the digest | the received file | the state is at *m* |
//! | rename it to `base-j`, sync | **a base ahead of all redo files** | the state is at *j* |
//! | remove what is older | some of it | uses the base |
//!
//! Then this base is the only copy on the node, so it builds another one soon.
//!
//! If any files use outdated encryption, the next base replaces all of them, even if no row has
//! changed. It replaces the previous base atomically, and is then also the only copy.

mod backpressure;
mod backup;
mod base;
mod base_index;
mod changes;
mod checkpoint;
mod checkpointer;
mod directory;
mod error;
mod files;
mod filter;
mod frame;
mod frames;
mod gaps;
mod import;
mod install;
mod layers;
mod marker;
mod overlay;
mod packed;
mod recovery;
mod redo;
mod row_file;
mod rows;
mod sled_engine;
mod sled_rows;
mod sorted;
mod tally;
mod touched;
mod view;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

pub use backup::{BackupReader, RowFilter, convert_backup_to_base, publish_backup, write_backup};
pub use base::{BaseInfo, BaseReader};
pub use changes::Changes;
pub use checkpoint::OVERDUE_PERCENT;
pub use checkpointer::{Checkpointer, SyncLog};
pub use error::{RowsError, StateError};
pub use install::ReceivedBase;
pub use marker::{Marker, MarkerError};
pub use recovery::{Finding, OpenReport};
pub use touched::{TouchedKeys, WriteFilter};
pub use view::View;

use crate::disk::Disk;
use backpressure::Gate;
use layers::{Layers, Writes};
use sled_engine::SledEngine;
use sled_rows::SledRows;

/// Lower bound for the overlay limit when memory is scarce, so that a few large entries still fit.
const OVERLAY_BYTES_MIN: usize = 16 << 20;

/// A checkpoint is due after this many writes, however little memory they take. A start replays all
/// writes since the last checkpoint; this many take about a second.
pub const CHECKPOINT_WRITES: usize = 150_000;

/// The store from which a node reads its rows. Both engines write the same redo and base files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StateEngine {
    /// A table in memory over the base file.
    #[default]
    Native,
    /// A sled database. It needs a real disk without encryption, and a call of
    /// [`State::maintain_base`] every second.
    Sled,
}

impl std::fmt::Display for StateEngine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Native => "native",
            Self::Sled => "sled",
        })
    }
}

impl std::str::FromStr for StateEngine {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        [Self::Native, Self::Sled].into_iter().find(|engine| engine.to_string() == text).ok_or(())
    }
}

/// The engine and the limits of the state. Sizes are in bytes.
#[derive(Clone, Debug)]
pub struct StateOptions {
    /// Opening converts a directory that the other engine has used. Default: the native engine.
    pub engine: StateEngine,
    /// Approximate memory of the state. Rows that don't fit are read from the base file on demand.
    /// Default 1 GiB.
    pub memory_bytes: usize,
    /// Limit for all overlays together. Writers wait for a checkpoint when it is reached. Default
    /// 256 MiB; less if there is little memory.
    pub overlay_bytes_max: usize,
    /// A checkpoint is due when the overlays reach this size. Default 16 MiB, less if there is
    /// little memory. More than half of `overlay_bytes_max` makes no sense.
    pub checkpoint_bytes: usize,
    /// Lowers the checkpoint thresholds by this percentage. Different values keep the nodes of a
    /// cluster from checkpointing at the same time. Default 0.
    pub checkpoint_stagger_percent: usize,
    /// Base files of at least this size get an index file, so that startup need not read them.
    /// Default `None`: opening reads and checks all rows.
    pub indexed_bytes_min: Option<u64>,
}

impl Default for StateOptions {
    fn default() -> Self {
        Self {
            engine: StateEngine::Native,
            memory_bytes: 1 << 30,
            overlay_bytes_max: 256 << 20,
            checkpoint_bytes: 16 << 20,
            checkpoint_stagger_percent: 0,
            indexed_bytes_min: None,
        }
    }
}

impl StateOptions {
    /// Reduces the overlays' limits, so that most of the memory is left for reads.
    fn fit_to_memory(self) -> Self {
        let limit = (self.memory_bytes / 4).max(OVERLAY_BYTES_MIN);
        let overlay_bytes_max = self.overlay_bytes_max.min(limit);
        let checkpoint_bytes = self.checkpoint_bytes.min(overlay_bytes_max * 2 / 5);
        Self { checkpoint_bytes, overlay_bytes_max, ..self }
    }
}

/// The state's directory, and its disk.
struct Location {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

struct Inner {
    location: Location,
    options: StateOptions,
    /// Memory of the changes at the last checkpoint. Readable while `layers` is locked.
    changes_bytes: AtomicUsize,
    layers: RwLock<Layers>,
    gate: Gate,
    sled: Mutex<SledEngine>,
    /// Held while a base is built or installed. Locked before `durable`.
    building: Mutex<()>,
    /// Stops a running base build, because a received base replaces it.
    installing: AtomicBool,
    /// The next base is overdue, so a running build stops yielding the CPU.
    is_overdue: AtomicBool,
    /// The base is the only copy of the state on disk.
    base_is_only_copy: AtomicBool,
    /// Some files use outdated encryption.
    has_outdated_encryption: AtomicBool,
    /// Marker of the state on disk. A checkpoint or an install holds the lock from beginning to
    /// end.
    durable: Mutex<Option<Marker>>,
    /// Index of the durable marker. Readable while `durable` is locked.
    checkpointed: AtomicU64,
    /// Bytes that other writers must leave free on the disk for the next base.
    reserved_disk_bytes: Arc<AtomicU64>,
    /// Size of the fallback files, which are deleted if the next base needs their space.
    fallback_bytes: AtomicU64,
    /// Approximate bytes of the redo files that continue the base.
    redo_bytes: AtomicU64,
    /// An entry is being applied.
    writing: AtomicBool,
    /// Set if the writer's own thread makes the checkpoints, because there is no other thread.
    inline: Mutex<Option<SyncLog>>,
}

/// The replicated state of one node. Clones share it.
#[derive(Clone)]
pub struct State {
    inner: Arc<Inner>,
}

impl State {
    /// Opens the state in `dir`, and finishes or repairs what an earlier process left.
    ///
    /// The caller must compare [`OpenReport::applied`] with its log. It applies the entries after
    /// that index again. If the log does not reach back to it, this node's state is lost.
    ///
    /// # Errors
    /// [`StateError::Lost`] if no base can be used. Other errors come from the machine (no space,
    /// no permission); then nothing was discarded.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: StateOptions,
    ) -> Result<(Self, OpenReport), StateError> {
        if options.engine == StateEngine::Sled && disk.encryption().is_some() {
            return Err(StateError::SledWithEncryption);
        }
        let options = options.fit_to_memory();
        let location = Location { disk, dir: dir.to_owned() };
        let open_legacy_rows: import::OpenLegacyRows<'_> =
            &|dir| Ok(Box::new(SledRows::open(dir)?));
        let uses_index = options.indexed_bytes_min.is_some();
        let recovered = recovery::recover(&location, open_legacy_rows, uses_index)?;
        let recovery::RecoveredState { loaded, changes, base_is_only_copy, mut report } = recovered;
        let marker = loaded.marker.clone();
        let layers = Layers::new(loaded, changes, options.memory_bytes);
        let checkpointed = AtomicU64::new(marker.as_ref().map_or(0, |marker| marker.index));
        let has_outdated_encryption = files::has_outdated_encryption(location.disk.as_ref(), dir)?;
        let inner = Inner {
            location,
            options,
            changes_bytes: AtomicUsize::new(0),
            layers: RwLock::new(layers),
            gate: Gate::default(),
            sled: Mutex::default(),
            building: Mutex::new(()),
            installing: AtomicBool::new(false),
            is_overdue: AtomicBool::new(false),
            base_is_only_copy: AtomicBool::new(base_is_only_copy),
            has_outdated_encryption: AtomicBool::new(has_outdated_encryption),
            durable: Mutex::new(marker),
            checkpointed,
            reserved_disk_bytes: Arc::default(),
            fallback_bytes: AtomicU64::new(0),
            redo_bytes: AtomicU64::new(0),
            writing: AtomicBool::new(false),
            inline: Mutex::new(None),
        };
        let state = Self { inner: Arc::new(inner) };
        state.measure_files()?;
        state.update_accounting();
        state.open_sled(&mut report)?;
        Ok((state, report))
    }

    /// Begins an entry. Blocks while the overlays are at their limit, until a checkpoint frees
    /// memory. So another thread must make checkpoints (see [`Checkpointer`]).
    ///
    /// # Errors
    /// [`StateError::Stopped`] after an error that stopped the store. If checkpoints run inline,
    /// also the checkpoint's error.
    ///
    /// # Panics
    /// If another entry is being applied: only one writer is allowed.
    pub fn begin(&self) -> Result<Changes, StateError> {
        self.run_inline()?;
        self.inner.gate.wait_below(self.inner.options.overlay_bytes_max)?;
        Ok(self.write(true))
    }

    /// Begins an entry on a thread that must not block. Returns `None` if the writer would have to
    /// wait, or a checkpoint is due. The entry's reads fail if they would block or exceed a row
    /// budget ([`Changes::would_block`]).
    ///
    /// # Panics
    /// If another entry is being applied.
    #[must_use]
    pub fn try_begin(&self) -> Option<Changes> {
        self.inner.gate.is_open(self.inner.options.overlay_bytes_max).then(|| self.write(false))
    }

    fn write(&self, may_block: bool) -> Changes {
        let was_writing = self.inner.writing.swap(true, Ordering::AcqRel);
        assert!(!was_writing, "one writer at a time changes the state");
        Changes::new(self.clone(), may_block)
    }

    /// Returns a read view of the state after the last committed entry.
    #[must_use]
    pub fn view(&self) -> View<'_> {
        View { layers: self.layers() }
    }

    /// Returns the marker of the in-memory state, or `None` before the first entry.
    #[must_use]
    pub fn marker(&self) -> Option<Marker> {
        self.layers().marker().cloned()
    }

    /// Approximate memory of the overlays, in bytes.
    #[must_use]
    pub fn overlay_bytes(&self) -> usize {
        self.inner.gate.bytes()
    }

    /// Returns the log index of the last checkpoint, or 0 if there is none.
    #[must_use]
    pub fn checkpointed(&self) -> u64 {
        self.inner.checkpointed.load(Ordering::Acquire)
    }

    /// The newest base, if there is one.
    #[must_use]
    pub fn base(&self) -> Option<BaseInfo> {
        self.layers().base().info().cloned()
    }

    /// Returns a shared gauge of the disk space that the next base file needs. Other writers should
    /// leave that space free: without the next base, neither the log nor older files can be
    /// deleted.
    #[must_use]
    pub fn reserved_disk_bytes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.inner.reserved_disk_bytes)
    }

    /// Returns the path at which to receive a base at `index` for [`State::install`]. A partial
    /// transfer may be resumed after a restart.
    #[must_use]
    pub fn incoming_path(&self, index: u64) -> PathBuf {
        files::incoming_path(&self.inner.location.dir, index)
    }

    /// Checks that the store has not stopped.
    ///
    /// # Errors
    /// [`StateError::Stopped`] with the error that stopped it.
    pub fn check(&self) -> Result<(), StateError> {
        self.inner.gate.check()
    }

    fn layers(&self) -> RwLockReadGuard<'_, Layers> {
        self.inner.layers.read()
    }

    fn end_writing(&self) {
        self.inner.writing.store(false, Ordering::Release);
    }

    fn merge(&self, mut layers: RwLockWriteGuard<'_, Layers>, writes: Writes, marker: Marker) {
        let before = layers.marker().map(|marker| marker.index);
        assert!(before < Some(marker.index), "entry {} is applied twice", marker.index);
        layers.merge(writes, marker);
        // Keep the lock. Otherwise a checkpoint could finish in between, its new size would be
        // overwritten by the old one, and the next entry would wait forever.
        self.update_backpressure(&layers);
    }

    /// Reports the overlays' size, and whether a checkpoint is due, to the backpressure gate.
    fn update_backpressure(&self, layers: &Layers) {
        let bytes = layers.bytes();
        let options = &self.inner.options;
        let stagger = |limit: usize| limit - limit / 100 * options.checkpoint_stagger_percent;
        let due = bytes >= stagger(options.checkpoint_bytes)
            || layers.writes_since_freeze() >= stagger(CHECKPOINT_WRITES);
        self.inner.gate.set(bytes, due);
    }

    /// Updates the memory and disk accounting for overlays and changes, and evicts frames that no
    /// longer fit.
    fn update_accounting(&self) {
        let layers = self.layers();
        // Under the lock, as in `merge`.
        self.update_backpressure(&layers);
        self.inner.changes_bytes.store(layers.changes().bytes, Ordering::Relaxed);
        let fallback_bytes = self.inner.fallback_bytes.load(Ordering::Acquire);
        let needed = next_base_bytes(&layers).saturating_sub(fallback_bytes);
        self.inner.reserved_disk_bytes.store(needed, Ordering::Release);
        // Count the next overlay too: it grows while this one is written.
        let reserved_memory =
            layers.bytes().max(self.inner.options.checkpoint_bytes) + layers.pinned_bytes();
        let rows = Arc::clone(layers.rows());
        if self.uses_sled() {
            // Frames of the base are needed only while the database is being rebuilt.
            let half = self.inner.options.memory_bytes / 2;
            rows.set_memory(if layers.sled().is_some() { 0 } else { half });
        }
        drop(layers);
        self.inner.is_overdue.store(self.base_due_percent() >= OVERDUE_PERCENT, Ordering::Relaxed);
        rows.reserve(reserved_memory);
    }
}

/// Approximate size of the next base, in bytes.
fn next_base_bytes(layers: &Layers) -> u64 {
    layers.base().info().map_or(0, |info| info.bytes) + layers.changes().bytes as u64
}
