//! Installs a snapshot: a base received from another node replaces the local state.
//!
//! A node can't do anything else during an install. Therefore [`State::receive`] does all work that
//! grows with the size of the base file beforehand. The file was downloaded into the state's own
//! directory, so the install only renames it, and needs no extra disk space.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use super::error::StateError;
use super::files::{
    StateFiles, base_path, incoming_path, index_path, list_state_files, redo_path, remove,
};
use super::layers::MemoryLayers;
use super::marker::StateMarker;
use super::recovery::LoadedBase;
use super::redo::ReplayedChanges;
use super::row_file::{disk_error, publish};
use super::{State, base};

/// A base that was read completely and is ready to be installed.
pub struct ReceivedBase {
    file: PathBuf,
    loaded_base: LoadedBase,
}

impl ReceivedBase {
    /// Returns the log index and digest of the state in the received base file.
    #[must_use]
    pub fn marker(&self) -> &StateMarker {
        self.loaded_base.marker.as_ref().unwrap_or_else(|| unreachable!("a base has a marker"))
    }
}

impl State {
    /// Reads and verifies a base file that was received from another node. The state does not
    /// change, so reads and writes can continue meanwhile. The file must not change until it is
    /// installed.
    ///
    /// # Errors
    /// [`StateError::NotNewer`] if the file is not ahead of the current state;
    /// [`StateError::Damaged`] or [`StateError::Digest`] if the file is corrupt; and I/O errors.
    pub fn receive(&self, file: &Path) -> Result<ReceivedBase, StateError> {
        let disk = self.inner.location.disk.as_ref();
        self.check_is_newer(base::read_info(disk, file)?.marker.index)?;
        let loaded_base = LoadedBase::read(disk, Some(file), &ReplayedChanges::default())?;
        Ok(ReceivedBase { file: file.to_owned(), loaded_base })
    }

    /// Replaces the whole state by a received base, durably.
    ///
    /// # Errors
    /// [`StateError::NotNewer`] if the state has meanwhile reached the log index of the received
    /// base. Any other error stops the store.
    ///
    /// # Panics
    /// If an entry is being applied at the same time.
    pub fn install_received(&self, received: ReceivedBase) -> Result<StateMarker, StateError> {
        let ReceivedBase { file, loaded_base } = received;
        self.install_loaded(&file, || Ok(loaded_base))
    }

    /// Replaces the whole state by the base file at `file`, durably. The file must be in the
    /// state's own directory. It is renamed and becomes this node's own base, which needs no disk
    /// space.
    ///
    /// Before anything is replaced, the file is read completely and its digest compared. So an
    /// error about the file leaves the state unchanged.
    ///
    /// # Errors
    /// [`StateError::NotNewer`] if the file is not ahead of the current state;
    /// [`StateError::Damaged`] or [`StateError::Digest`] if the file is corrupt; and I/O errors.
    /// An error while switching to the verified file stops the store, unless it reports a full
    /// disk.
    ///
    /// # Panics
    /// If an entry is being applied at the same time.
    pub fn install(&self, file: &Path) -> Result<StateMarker, StateError> {
        self.install_loaded(file, || Ok(self.receive(file)?.loaded_base))
    }

    fn install_loaded(
        &self,
        file: &Path,
        load: impl FnOnce() -> Result<LoadedBase, StateError>,
    ) -> Result<StateMarker, StateError> {
        // The `is_installing_base` flag makes a running build of a base file stop and release its
        // lock.
        self.inner.is_installing_base.store(true, Ordering::Release);
        let _building = self.inner.base_build_lock.lock();
        self.inner.is_installing_base.store(false, Ordering::Release);

        let mut durable_marker = self.inner.durable_marker.lock();
        self.inner.backpressure_gate.check()?;
        let loaded_base = load()?;
        self.check_is_newer(loaded_base.marker.as_ref().map_or(0, |marker| marker.index))?;

        let marker =
            self.switch_to_base(file, loaded_base).map_err(|error| self.stop_on_error(error))?;
        *durable_marker = Some(marker.clone());
        self.inner.checkpointed_index.store(marker.index, Ordering::Release);

        if let Err(error) = self.remove_replaced_files(marker.index) {
            tracing::warn!(%error, "replaced files could not be removed yet");
        }
        Ok(marker)
    }

    /// Fails with [`StateError::NotNewer`] unless the log index `base` is ahead of the state.
    fn check_is_newer(&self, base: u64) -> Result<(), StateError> {
        match self.marker() {
            Some(marker) if base <= marker.index => {
                Err(StateError::NotNewer { base, current: marker.index })
            }
            _ => Ok(()),
        }
    }

    /// Replaces the state with the received base file. The rename is the commit point: after it, a
    /// restart uses the received file.
    fn switch_to_base(
        &self,
        file: &Path,
        mut loaded: LoadedBase,
    ) -> Result<StateMarker, StateError> {
        let location = &self.inner.location;
        let disk = location.disk.as_ref();
        let marker = loaded.marker.clone().unwrap_or_else(|| unreachable!("a base has a marker"));
        let path = base_path(&location.dir, marker.index);

        // The code that downloaded the file may not have fsynced it.
        let received_file = disk.open(file).map_err(disk_error("open", file))?;
        received_file.sync().map_err(disk_error("sync", file))?;
        publish(disk, file, &path)?;
        let base_file = disk.open(&path).map_err(disk_error("open", &path))?;
        loaded.base = loaded.base.with_file(base_file, path);

        assert!(
            !self.inner.is_applying_entry.load(Ordering::Acquire),
            "a write ran during the install"
        );
        self.discard_sled()?;
        let layers =
            MemoryLayers::new(loaded, ReplayedChanges::default(), self.inner.options.memory_bytes);
        let old_layers = std::mem::replace(&mut *self.inner.layers.write(), layers);

        self.inner.base_is_only_copy.store(true, Ordering::Release);
        self.inner.has_outdated_encryption.store(false, Ordering::Release);
        self.inner.fallback_bytes.store(0, Ordering::Release);
        self.inner.redo_bytes.store(0, Ordering::Release);

        drop(old_layers);
        self.update_accounting();
        Ok(marker)
    }

    /// Removes the files that are obsolete now that a base file at the log index `index` is
    /// installed. Each file is deleted at once instead of being shrunk gradually, because Raft is
    /// waiting for the installation to finish.
    fn remove_replaced_files(&self, index: u64) -> Result<(), StateError> {
        let disk = self.inner.location.disk.as_ref();
        let dir = &self.inner.location.dir;
        let StateFiles {
            redo_indexes,
            base_indexes,
            indexes: indexed_bases,
            incoming_base_indexes,
            ..
        } = list_state_files(disk, dir)?;

        for base in indexed_bases {
            remove(disk, &index_path(dir, base))?;
        }
        for redo in redo_indexes {
            remove(disk, &redo_path(dir, redo))?;
        }
        for incoming in incoming_base_indexes {
            if incoming <= index {
                remove(disk, &incoming_path(dir, incoming))?;
            }
        }
        for base in base_indexes {
            if base < index {
                remove(disk, &base_path(dir, base))?;
            }
        }
        Ok(())
    }
}
