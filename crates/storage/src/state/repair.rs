//! Verifies the files of an open state, and repairs them while reads and writes continue.
//!
//! A *base* is a snapshot of all rows, and *redo files* hold later writes. The *fallback* is the
//! previous base with the redo files that lead from it to the newest base.
//!
//! | missing or damaged | repair |
//! |---|---|
//! | the newest base | It is written again, from the open file or from the fallback. |
//! | the fallback | The next base becomes due, which makes the newest base the fallback. |
//! | a later redo file, or both of the above | The caller uses [`State::rebuild_base`]. |
//!
//! A repaired base replaces the damaged one by a rename, after its digest was compared. A crash
//! leaves one of the two, and perhaps an unfinished file. A repair never removes the fallback.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use jeton_core::text::error_chain;

use super::error::StateError;
use super::files::{base_path, list_state_files, redo_path};
use super::frames::Frames;
use super::redo::{RedoFiles, find_chain};
use super::row_file::{Reader, RowFileKind, disk_error};
use super::{Location, State, base};
use crate::background;
use crate::disk::{Disk, check_free_space};

/// Damage that the state's other files can't repair. It needs [`State::rebuild_base`].
#[derive(Debug)]
pub enum UnrepairedDamage {
    /// The newest base is unusable, and could not be written again. Another node's is needed.
    Base(StateError),
    /// A redo file after the newest base is unusable. Memory and the log have its writes.
    Redo(StateError),
}

impl State {
    /// Returns whether the base and redo files are in place. Reads only the redo files' headers.
    /// Returns `true` while a base is being built, because files then come and go.
    #[must_use]
    pub fn has_all_files(&self) -> bool {
        let Some(_building) = self.inner.base_build_lock.try_lock() else { return true };
        let Location { disk, dir } = &self.inner.location;
        if self.redo_files_after_base().is_err() {
            return false;
        }

        let Some(base) = self.base() else { return true };
        let file_bytes = disk.open_to_read(&base.path).and_then(|file| file.len());
        if file_bytes.unwrap_or(0) < base.bytes {
            return false;
        }
        self.inner.base_is_only_copy.load(Ordering::Acquire)
            || Fallback::find(disk.as_ref(), dir, base.marker.index).is_ok()
    }

    /// Returns whether background work has failed because a file is damaged. It can continue once
    /// [`State::verify_and_repair`] succeeds.
    #[must_use]
    pub fn needs_repair(&self) -> bool {
        self.inner.needs_repair.load(Ordering::Acquire)
    }

    /// Reads all base and redo files to their ends, and repairs what can be repaired.
    ///
    /// # Errors
    /// Returns the damage that remains. The store keeps running.
    pub fn verify_and_repair(&self) -> Result<(), UnrepairedDamage> {
        let _building = self.inner.base_build_lock.lock();
        let base = self.base();
        if let Some(base) = &base
            && let Err(error) = self.verify_file(&base.path, RowFileKind::Base)
        {
            self.repair_base(error).map_err(UnrepairedDamage::Base)?;
        }

        self.verify_recent_redo_files().map_err(UnrepairedDamage::Redo)?;
        self.inner.needs_repair.store(false, Ordering::Release);

        if let Some(base) = &base
            && !self.inner.base_is_only_copy.load(Ordering::Acquire)
            && let Err(error) = self.verify_fallback(base.marker.index)
        {
            let error = error_chain(&error);
            tracing::warn!(error, "an older file of the state is damaged: a new base replaces it");
            self.inner.base_is_only_copy.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Repairs the newest base if it is damaged, and so may have caused `error`. Otherwise, or if
    /// the repair fails, returns `error`. The caller must hold `base_build_lock`.
    pub(super) fn repair_base_after(&self, error: StateError) -> Result<(), StateError> {
        let base = self.layers().base();
        if error.is_disk_full() || self.check().is_err() || base.is_readable() {
            return Err(error);
        }
        self.repair_base(error)
    }

    /// Sets [`State::needs_repair`] if a damaged file explains `error`, and otherwise stops the
    /// store. Returns `error`. The caller must hold `base_build_lock`.
    pub(super) fn request_repair_or_stop(&self, error: StateError) -> StateError {
        if !error.is_damage() || self.are_current_files_intact() {
            return self.stop_on_error(error);
        }
        self.inner.needs_repair.store(true, Ordering::Release);
        error
    }

    fn are_current_files_intact(&self) -> bool {
        let is_base_intact =
            self.base().is_none_or(|base| self.verify_file(&base.path, RowFileKind::Base).is_ok());
        is_base_intact && self.verify_recent_redo_files().is_ok()
    }

    /// Rewrites the newest base. If that fails, returns `damage`, the error that prompted the
    /// repair.
    fn repair_base(&self, damage: StateError) -> Result<(), StateError> {
        if let Err(error) = self.rewrite_base() {
            tracing::debug!(error = error_chain(&error), "the base file can't be repaired");
            return Err(damage);
        }
        tracing::warn!(damage = error_chain(&damage), "the base file was repaired: check the disk");
        Ok(())
    }

    fn rewrite_base(&self) -> Result<(), StateError> {
        let disk = self.inner.location.disk.as_ref();
        let dir = self.inner.location.dir.as_path();
        let rows = Arc::clone(self.layers().rows());
        let damaged_base = rows.base();
        let Some(info) = damaged_base.info() else { return Ok(()) };
        damaged_base.invalidate_index();
        check_free_space(disk, dir, info.bytes).map_err(disk_error("repair", &info.path))?;

        let write = |source: &Frames, redo_indexes: &[u64]| {
            let changes = RedoFiles::open(disk, dir, redo_indexes)?;
            base::write(disk, dir, &info.marker, source, changes, &|| Ok(self.may_continue()))
        };
        // A deleted file can still be read through its open handle.
        let repaired_base = if damaged_base.is_readable() {
            write(&damaged_base, &[])?
        } else {
            let fallback = Fallback::find(disk, dir, info.marker.index)?;
            let older_base = match &fallback.base_path {
                Some(path) => {
                    Frames::read(Reader::open(disk, path, RowFileKind::Base)?, |_, _| ())?
                }
                None => Frames::default(),
            };
            write(&older_base, &fallback.redo_indexes)?
        };

        if let Some(repaired_base) = repaired_base {
            rows.switch_to_base(repaired_base, rows.last_base_write(), || self.may_continue())?;
            self.update_accounting();
        }
        Ok(())
    }

    /// Returns the indexes of the redo files between the newest base and the last checkpoint.
    fn redo_files_after_base(&self) -> Result<Vec<u64>, StateError> {
        let Location { disk, dir } = &self.inner.location;
        // 0 means that there is no checkpoint yet.
        match self.checkpointed() {
            0 => Ok(Vec::new()),
            last => find_chain(disk.as_ref(), dir, self.base().map(|base| base.marker.index), last),
        }
    }

    fn verify_recent_redo_files(&self) -> Result<(), StateError> {
        self.verify_redo_files(&self.redo_files_after_base()?)
    }

    fn verify_fallback(&self, newest_base: u64) -> Result<(), StateError> {
        let Location { disk, dir } = &self.inner.location;
        let fallback = Fallback::find(disk.as_ref(), dir, newest_base)?;
        if let Some(path) = &fallback.base_path {
            self.verify_file(path, RowFileKind::Base)?;
        }
        self.verify_redo_files(&fallback.redo_indexes)
    }

    fn verify_redo_files(&self, indexes: &[u64]) -> Result<(), StateError> {
        for &index in indexes {
            self.verify_file(&redo_path(&self.inner.location.dir, index), RowFileKind::Redo)?;
        }
        Ok(())
    }

    fn verify_file(&self, path: &Path, kind: RowFileKind) -> Result<(), StateError> {
        let mut reader = Reader::open(self.inner.location.disk.as_ref(), path, kind)?;
        while self.may_continue() && reader.visit_rows(|_, _, _| ())?.is_some() {}
        Ok(())
    }

    /// Yields the CPU, unless the next base is overdue. Returns `false` if the caller should abort,
    /// because a snapshot from another node is about to replace all files.
    pub(super) fn may_continue(&self) -> bool {
        if !self.inner.is_overdue.load(Ordering::Relaxed) {
            background::maybe_yield();
        }
        !self.inner.is_installing_base.load(Ordering::Acquire)
    }
}

/// The older files from which the newest base can be built again.
struct Fallback {
    /// The previous base, or `None` if the redo files begin at the empty state.
    base_path: Option<PathBuf>,
    redo_indexes: Vec<u64>,
}

impl Fallback {
    /// Fails if a file is missing.
    fn find(disk: &dyn Disk, dir: &Path, newest_base: u64) -> Result<Self, StateError> {
        let bases = list_state_files(disk, dir)?.base_indexes;
        let previous_base = bases.into_iter().rfind(|index| *index < newest_base);
        Ok(Self {
            base_path: previous_base.map(|index| base_path(dir, index)),
            redo_indexes: find_chain(disk, dir, previous_base, newest_base)?,
        })
    }
}
