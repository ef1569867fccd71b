//! A checkpoint writes the overlay, an in-memory buffer of recent writes, to an incremental (redo)
//! file. The redo files of many checkpoints are merged into a snapshot (base) file. The parent
//! module lists what a crash leaves at each step.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::base::{self, BaseInfo};
use super::error::StateError;
use super::frames::Frames;
use super::layers::FrozenOverlay;
use super::marker::StateMarker;
use super::packed::WriteNumber;
use super::redo::RedoFiles;
use super::row_file::disk_error;
use super::{State, files, next_base_bytes, redo};
use crate::disk;

/// A callback that blocks until the log is durable up to the given index.
pub type WaitForLog<'l> = &'l dyn Fn(u64) -> Result<(), Box<dyn Error + Send + Sync>>;

/// The value of [`State::base_due_percent`] at which a new base file is overdue. Building an
/// overdue base file is neither delayed nor throttled.
pub const OVERDUE_PERCENT: usize = 140;
/// A new base file frees the memory of tombstones, and of changed rows that are rarely read. It is
/// due when that memory reaches the current base file's uncompressed size divided by this number,
/// or [`COLD_BYTES_MIN`] if that is more.
const COLD_BYTES_DIVISOR: usize = 6;
const COLD_BYTES_MIN: usize = 48 << 20;
/// The lower and upper bound for the total size of redo files at which a new base file is due.
/// Within these bounds, the threshold is the current base file's uncompressed size. The upper bound
/// keeps startup fast.
const REDO_BYTES_MIN: usize = 256 << 20;
const REDO_BYTES_MAX: usize = 768 << 20;
/// For a very large state, the redo size threshold rises above [`REDO_BYTES_MAX`], to the base
/// file's uncompressed size divided by this number. With a fixed threshold, write amplification
/// would grow with the size of the state.
const REDO_BYTES_DIVISOR: usize = 8;
/// The memory that is budgeted for each redo file, because building a base file keeps one frame of
/// every redo file in memory. The state's memory limit divided by this size is the number of redo
/// files at which a new base file is due, with a minimum of [`REDO_FILES_MIN`].
const MEMORY_PER_REDO_FILE: usize = 1 << 20;
const REDO_FILES_MIN: usize = 32;

/// The state that the files on disk hold after a checkpoint.
pub(super) struct CheckpointPosition {
    /// The state's log index and digest.
    pub(super) marker: StateMarker,
    /// The sequence number of the last row write that the checkpoint includes.
    last_write: WriteNumber,
}

impl State {
    /// Stores the writes since the last checkpoint in a redo file, and frees their overlay. Returns
    /// the log index and digest of the state on disk, or `None` if no entry was ever applied.
    ///
    /// `wait_for_log` must block until the log is durable up to the given index, because the state
    /// on disk must never be ahead of the log. Readers and the writer continue during the
    /// checkpoint.
    ///
    /// # Errors
    /// If the disk is full ([`StateError::is_disk_full`]), nothing is lost and the caller may try
    /// again. Any other error stops the store.
    pub fn checkpoint(
        &self,
        wait_for_log: WaitForLog<'_>,
    ) -> Result<Option<StateMarker>, StateError> {
        let mut durable_marker = self.inner.durable_marker.lock();
        self.inner.backpressure_gate.check()?;

        let Some(mut frozen) = self.freeze(durable_marker.as_ref()) else {
            // Nothing needs to be written. Clear the disk-full flag in case an earlier checkpoint
            // set it: a snapshot from another node may have made that checkpoint unnecessary.
            self.inner.backpressure_gate.set_disk_full(false);
            return Ok(durable_marker.clone());
        };

        let previous_index = durable_marker.as_ref().map(|marker| marker.index);
        let write_result = self.write_redo(previous_index, &frozen, wait_for_log);
        let is_disk_full = write_result.as_ref().is_err_and(|error| error.is_disk_full());
        // Log changes of the disk-full state only at debug level. A higher layer alerts the
        // operator if the disk stays full.
        if self.inner.backpressure_gate.set_disk_full(is_disk_full) {
            tracing::debug!(full = is_disk_full, "the disk-full status of checkpoints has changed");
        }
        let bytes = write_result.map_err(|error| self.stop_on_error(error))?;

        // The redo file is durable: advance the checkpoint, and free the overlay.
        self.checkpoint_sled(&frozen);
        *durable_marker = Some(frozen.marker.clone());
        self.inner.checkpointed_index.store(frozen.marker.index, Ordering::Release);
        self.inner.redo_bytes.fetch_add(bytes, Ordering::AcqRel);
        self.inner.layers.write().release_frozen(&mut frozen);
        self.update_accounting();
        Ok(durable_marker.clone())
    }

    /// Returns whether a new base file should be built. That is the case if:
    ///
    /// - so much has changed that a new base would save memory and startup time;
    /// - the node has no older files to fall back on if the current base is corrupt; or
    /// - some files use outdated encryption.
    #[must_use]
    pub fn wants_base(&self) -> bool {
        if self.inner.has_outdated_encryption.load(Ordering::Acquire) {
            return true;
        }

        let layers = self.layers();
        let Some(applied) = layers.marker() else { return false };
        let base_is_current =
            layers.base().info().is_some_and(|info| info.marker.index >= applied.index);
        if base_is_current {
            return false;
        }
        drop(layers);
        self.base_due_percent() >= 100 || self.inner.base_is_only_copy.load(Ordering::Acquire)
    }

    /// Returns how close the next base file is to being due, as a percentage. At 100, it is due.
    #[must_use]
    pub fn base_due_percent(&self) -> usize {
        let layers = self.layers();
        let base_raw_bytes = layers.base().raw_bytes();
        let changed_rows = layers.checkpointed_change_size();
        let redo_bytes = self.inner.redo_bytes.load(Ordering::Acquire) as usize;
        let memory_bytes = self.inner.options.memory_bytes;

        let cold_bytes_limit = (base_raw_bytes / COLD_BYTES_DIVISOR).max(COLD_BYTES_MIN);
        let changed_bytes_limit = memory_bytes / 4;
        let redo_files_limit = (memory_bytes / MEMORY_PER_REDO_FILE).max(REDO_FILES_MIN);
        let redo_bytes_limit = base_raw_bytes
            .clamp(REDO_BYTES_MIN, REDO_BYTES_MAX)
            .max(base_raw_bytes / REDO_BYTES_DIVISOR);

        // A base file is due as soon as any of the four limits is reached.
        let percent = |amount: usize, limit: usize| amount * 100 / limit.max(1);
        percent(changed_rows.cold_bytes, cold_bytes_limit)
            .max(percent(changed_rows.bytes, changed_bytes_limit))
            .max(percent(layers.checkpoint_count(), redo_files_limit))
            .max(percent(redo_bytes, redo_bytes_limit))
    }

    /// Returns whether writes accumulate faster than checkpoints and base builds flush them. Large
    /// writes should then wait, or else all writes will stall or the changed rows will exceed the
    /// memory limit.
    #[must_use]
    pub fn is_backlogged(&self) -> bool {
        let options = &self.inner.options;
        self.overlay_bytes() > options.overlay_bytes_max / 4 * 3
            || self.inner.changes_bytes.load(Ordering::Relaxed) > options.memory_bytes / 2
    }

    /// Returns whether the last checkpoint found the disk full. The checkpointer retries
    /// automatically.
    #[must_use]
    pub fn disk_full(&self) -> bool {
        self.inner.backpressure_gate.disk_full()
    }

    /// Writes the state of the last checkpoint to a base file. Returns `None` if there was no
    /// checkpoint yet, or if another node's base is installed meanwhile. Writers and checkpoints
    /// continue.
    ///
    /// # Errors
    /// [`StateError::Digest`] if the rows don't match their digest. The node must then be
    /// restarted, which rebuilds the rows from files. Every error stops the store, except a full
    /// disk ([`StateError::is_disk_full`]), which is detected before anything is written, and a
    /// damaged file ([`State::needs_repair`]).
    pub fn build_base(&self) -> Result<Option<BaseInfo>, StateError> {
        let _building = self.inner.base_build_lock.lock();
        self.inner.backpressure_gate.check()?;
        let Some(target_marker) = self.inner.durable_marker.lock().clone() else { return Ok(None) };
        let is_current = self.base().is_some_and(|base| base.marker.index >= target_marker.index)
            && !self.inner.has_outdated_encryption.load(Ordering::Acquire);
        if is_current {
            return Ok(self.base());
        }

        let result = self.build_base_from_redo_files().or_else(|error| {
            self.repair_base_after(error)?;
            self.build_base_from_redo_files()
        });
        let is_built = result.map_err(|error| self.request_repair_or_stop(error))?;
        if is_built { Ok(self.base()) } else { Ok(None) }
    }

    /// Checks that the next base file fits on the disk. If it doesn't fit, deletes the previous
    /// base file and its redo files, but only if that frees enough space. Those files are only kept
    /// in case of corruption. Without a new base file, the node could delete no other files, and
    /// the disk would stay full.
    fn ensure_free_space(&self) -> Result<(), StateError> {
        let disk = self.inner.location.disk.as_ref();
        let dir = self.inner.location.dir.as_path();
        let needed_bytes = next_base_bytes(&self.layers());

        let Err(disk_full_error) = disk::check_free_space(disk, dir, needed_bytes) else {
            return Ok(());
        };
        let bytes = self.inner.fallback_bytes.load(Ordering::Acquire);
        if bytes == 0
            || disk::check_free_space(disk, dir, needed_bytes.saturating_sub(bytes)).is_err()
        {
            return Err(disk_error("write the next base file in", dir)(disk_full_error));
        }

        tracing::debug!(bytes, "the disk is nearly full: the older base file is deleted");
        self.remove_fallback()?;
        self.measure_files()
    }

    /// Durably removes the files that hold rows from before the newest base. Until the next base is
    /// built, there is no fallback if the newest one is corrupt.
    ///
    /// # Errors
    /// Any I/O error. The store keeps running unless the newest base can't be read.
    pub fn remove_older_files(&self) -> Result<(), StateError> {
        let _building = self.inner.base_build_lock.lock();
        let disk = self.inner.location.disk.as_ref();
        let dir = self.inner.location.dir.as_path();
        self.check_rest_of_base().map_err(|error| self.stop_on_error(error))?;

        for (path, _) in self.fallback_files()? {
            self.inner.base_is_only_copy.store(true, Ordering::Release);
            files::remove(disk, &path)?;
        }
        self.discard_sled()?;
        disk.sync_dir(dir).map_err(disk_error("sync", dir))?;
        self.measure_files()
    }

    /// Removes all files that the newest base file supersedes. They were kept only in case that
    /// base file is corrupt.
    pub(super) fn remove_fallback(&self) -> Result<(), StateError> {
        self.check_rest_of_base()?;
        self.inner.base_is_only_copy.store(true, Ordering::Release);
        for (path, _) in self.fallback_files()? {
            files::remove_best_effort(self.inner.location.disk.as_ref(), &path);
        }
        Ok(())
    }

    /// Verifies the frames of the base that have not been checked since startup. This must succeed
    /// before the older files are removed, because they are needed to recover from a corrupt base.
    fn check_rest_of_base(&self) -> Result<(), StateError> {
        let base = self.layers().base();
        Ok(base.check_next(usize::MAX)?)
    }

    fn fallback_files(&self) -> Result<Vec<(PathBuf, u64)>, StateError> {
        let location = &self.inner.location;
        let Some(newest_base) = self.base() else { return Ok(Vec::new()) };
        files::fallback_files(location.disk.as_ref(), &location.dir, newest_base.marker.index)
    }

    /// Recomputes two totals: the size of the older files that are kept in case the base file is
    /// corrupt, and the size of the redo files that a restart would read.
    pub(super) fn measure_files(&self) -> Result<(), StateError> {
        let fallback_bytes = self.fallback_files()?.iter().map(|(_, bytes)| bytes).sum();
        self.inner.fallback_bytes.store(fallback_bytes, Ordering::Release);

        let location = &self.inner.location;
        let base = self.base().map(|base| base.marker.index);
        let redo_bytes = files::redo_bytes(location.disk.as_ref(), &location.dir, base)?;
        self.inner.redo_bytes.store(redo_bytes, Ordering::Release);
        Ok(())
    }

    /// Builds a new base from the current base and the redo files up to the last checkpoint.
    /// Returns `false` if there is no checkpoint, or if an install has aborted the build. The
    /// caller must hold `base_build_lock`.
    fn build_base_from_redo_files(&self) -> Result<bool, StateError> {
        self.ensure_free_space()?;
        let Some(target) = self.last_checkpoint() else { return Ok(false) };
        let disk = self.inner.location.disk.as_ref();
        let dir = self.inner.location.dir.as_path();

        let old_base = self.layers().base();
        let old_base_index = old_base.info().map(|info| info.marker.index);
        let redo_chain = redo::find_chain(disk, dir, old_base_index, target.marker.index)?;
        let redo_files = RedoFiles::open(disk, dir, &redo_chain)?;
        if !self.write_base_and_switch(&target, old_base, redo_files)? {
            return Ok(false);
        }

        // The state can now be rebuilt from the previous base file if the new one is corrupt. The
        // exception is a previous base file with outdated encryption, which gets removed.
        self.inner.base_is_only_copy.store(false, Ordering::Release);
        if self.inner.has_outdated_encryption.swap(false, Ordering::AcqRel) {
            self.remove_fallback()?;
        }
        self.remove_obsolete_files()?;
        Ok(true)
    }

    pub(super) fn last_checkpoint(&self) -> Option<CheckpointPosition> {
        // Hold `durable_marker`, so that no checkpoint completes while both values are read.
        let durable_marker = self.inner.durable_marker.lock();
        let marker = durable_marker.clone()?;
        Some(CheckpointPosition { marker, last_write: self.layers().last_checkpointed_write() })
    }

    /// Merges `source` and `changes` into the base for `target`, and switches reads over to it.
    /// Returns `false` if an install has aborted the build. The caller must hold `base_build_lock`.
    pub(super) fn write_base_and_switch(
        &self,
        target: &CheckpointPosition,
        source: Arc<Frames>,
        changes: RedoFiles<'_>,
    ) -> Result<bool, StateError> {
        let disk = self.inner.location.disk.as_ref();
        let dir = self.inner.location.dir.as_path();
        let should_continue = || self.check().map(|()| self.may_continue());
        let new_base = base::write(disk, dir, &target.marker, &source, changes, &should_continue)?;
        let Some(new_base) = new_base else { return Ok(false) };
        drop(source);

        self.inner.layers.write().record_base(target.last_write);
        let rows = Arc::clone(self.layers().rows());
        rows.switch_to_base(new_base, target.last_write, || matches!(should_continue(), Ok(true)))?;
        self.update_accounting();
        Ok(true)
    }

    /// Removes the files that a newly built base makes obsolete. Keeps the previous base and its
    /// redo files, in case the new one turns out to be corrupt.
    pub(super) fn remove_obsolete_files(&self) -> Result<(), StateError> {
        files::remove_obsolete(self.inner.location.disk.as_ref(), &self.inner.location.dir)?;
        self.measure_files()?;
        self.update_accounting();
        Ok(())
    }

    /// Makes the overlay read-only, and returns it for a checkpoint. If a failed checkpoint has
    /// left a frozen overlay behind, returns that overlay instead. Returns `None` if nothing has
    /// changed.
    fn freeze(&self, durable: Option<&StateMarker>) -> Option<Arc<FrozenOverlay>> {
        let mut layers = self.inner.layers.write();
        if let Some(frozen) = layers.frozen_overlay() {
            return Some(Arc::clone(frozen));
        }
        if layers.marker() == durable {
            return None;
        }
        layers.freeze()
    }

    /// Waits for the log, and writes `frozen` to a redo file that continues from the log index
    /// `previous`. Returns the file's size in bytes.
    fn write_redo(
        &self,
        previous: Option<u64>,
        frozen: &FrozenOverlay,
        wait_for_log: WaitForLog<'_>,
    ) -> Result<u64, StateError> {
        let index = frozen.marker.index;
        wait_for_log(index).map_err(|source| StateError::Log { index, source })?;

        let disk = self.inner.location.disk.as_ref();
        let dir = self.inner.location.dir.as_path();
        // Require twice the size of the frozen overlay as additional free space: once for the redo
        // file, and once because its rows enlarge the next base file, which must still fit on the
        // disk.
        let next_base_size = self.inner.reserved_disk_bytes.load(Ordering::Acquire);
        let bytes = redo::estimate_bytes(frozen);
        disk::check_free_space(disk, dir, next_base_size + 2 * bytes)
            .map_err(disk_error("write a checkpoint in", dir))?;
        redo::write(disk, dir, previous, frozen)
    }

    /// Stops the store unless `error` only reports a full disk, and returns `error`.
    pub(super) fn stop_on_error(&self, error: StateError) -> StateError {
        if !error.is_disk_full() {
            self.inner.backpressure_gate.stop(&error);
        }

        // If the error reports corruption, remove the base file's index file. The next start must
        // then read the whole base file, and so detects any corruption in it.
        if error.is_corruption() {
            let base = self.layers().base();
            base.invalidate_index();
        }
        error
    }
}
