//! Salvages a state directory that can't be opened. A starting node reads the metadata that is
//! still intact, and then replaces the files with another node's snapshot (base) file.
//!
//! The rename of that file is the commit point. Nothing is removed before the rename is durable,
//! and from then on opening uses the new base, because no base is newer.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::StateError;
use super::files::{self, StateFiles, base_path};
use super::marker::StateMarker;
use super::row_file::publish;
use super::{base, redo};
use crate::disk::Disk;

/// The directory of a state that is not open, because its files are damaged or missing.
pub struct LostState {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    files: StateFiles,
}

impl LostState {
    /// Lists the files that are left in `dir`.
    ///
    /// # Errors
    /// If the directory can't be listed.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, StateError> {
        let files = files::list_state_files(disk.as_ref(), dir)?;
        Ok(Self { disk, dir: dir.to_owned(), files })
    }

    /// Returns the log index of the newest base file, whether or not the file can be read.
    #[must_use]
    pub fn base_index(&self) -> Option<u64> {
        self.files.base_indexes.last().copied()
    }

    /// Returns the log index of the newest base or redo file, whether or not it can be read.
    #[must_use]
    pub fn last_index(&self) -> Option<u64> {
        self.base_index().max(self.files.redo_indexes.last().copied())
    }

    /// Returns the log index and digest from the newest file whose header is intact.
    #[must_use]
    pub fn last_readable_marker(&self) -> Option<StateMarker> {
        let disk = self.disk.as_ref();
        let mut markers = Vec::new();
        for &index in &self.files.base_indexes {
            if let Ok(info) = base::read_info(disk, &base_path(&self.dir, index)) {
                markers.push(info.marker);
            }
        }
        for &index in &self.files.redo_indexes {
            if let Ok(header) = redo::read_head(disk, &self.dir, index) {
                markers.push(header.marker);
            }
        }
        markers.into_iter().max_by_key(|marker| marker.index)
    }

    /// Makes `file` the newest base, durably, and removes the files that it supersedes. The caller
    /// must have fsynced and verified the file, which must be in the state's directory.
    ///
    /// # Errors
    /// [`StateError::NotNewer`] if the file is older than [`Self::base_index`], and I/O errors.
    pub fn replace_by(&self, file: &Path) -> Result<(), StateError> {
        let disk = self.disk.as_ref();
        let index = base::read_info(disk, file)?.marker.index;
        if let Some(current) = self.base_index()
            && index < current
        {
            return Err(StateError::NotNewer { base: index, current });
        }

        publish(disk, file, &base_path(&self.dir, index))?;
        for path in self.files.superseded_by(&self.dir, index) {
            files::remove_best_effort(disk, &path);
        }
        Ok(())
    }
}
