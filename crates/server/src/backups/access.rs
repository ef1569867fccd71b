//! Keeps the storage's credentials and the backups' keys current while the node runs.

use std::sync::Arc;

use jeton_raft::Node;
use jeton_server_base::files::text;

use super::archive::BackupStorage;
use super::keys::BackupKeys;
use super::passphrase::TypedPassphrase;
use super::{BackupError, BackupSettings, place, to_backup_error};
use crate::keys::KeyStore;

/// The storage and the keys for backups. Each task has its own copy, and reloads it by itself.
#[derive(Clone)]
pub(super) struct BackupAccess {
    pub(super) storage: BackupStorage,
    pub(super) keys: BackupKeys,
    pub(super) settings: BackupSettings,
    /// The source of the passphrase and the bucket's variables on a node with `keys_dir`.
    pub(super) key_store: Option<Arc<KeyStore>>,
}

impl BackupAccess {
    /// Takes the bucket's variables from the cluster's shared keys, if the node has any.
    pub(super) fn reload_credentials(&mut self) -> Result<(), BackupError> {
        let Some(store) = &self.key_store else { return Ok(()) };
        let stored_variables = store.shared().bucket_variables;
        if stored_variables == self.settings.stored_variables {
            return Ok(());
        }

        let settings = BackupSettings { stored_variables, ..self.settings.clone() };
        let place = place::open(&settings).map_err(|(key, problem)| format!("{key} {problem}"))?;
        if let Some(place) = place {
            self.storage.set_place(place);
        }
        self.settings = settings;
        Ok(())
    }

    /// Reads the passphrase again, and returns whether it has changed.
    pub(super) async fn reload_passphrase(&mut self) -> Result<bool, BackupError> {
        let passphrase = match &self.key_store {
            Some(store) => TypedPassphrase::parse(store.shared().backup_passphrase.as_bytes())?,
            None => self.read_passphrase_file().await?,
        };
        let has_changed = passphrase != self.keys.passphrase;
        self.keys.passphrase = passphrase;
        Ok(has_changed)
    }

    /// Keeps the stored settings current, in a cluster that `jeton init --restore` can restore.
    pub(super) async fn store_settings(&self, node: &Node) -> Result<(), BackupError> {
        let passphrase = self.keys.current_passphrase().filter(|_| self.key_store.is_some());
        let Some(passphrase) = passphrase else { return Ok(()) };
        let text = &self.settings.for_restore;
        self.storage.update_settings(node.needed_space(), node.cluster(), text, passphrase).await
    }

    async fn read_passphrase_file(&self) -> Result<TypedPassphrase, BackupError> {
        let path = &self.settings.passphrase_file;
        if path.as_os_str().is_empty() {
            return Ok(TypedPassphrase::default());
        }

        let with_path = |reason: BackupError| format!("{}: {reason}", path.display());
        let file = path.clone();
        let read = move || text::read_bytes(&file);
        let read_result = self.storage.step_runner.run_file_io(path, 0, read).await?;
        let bytes = read_result.map_err(to_backup_error).map_err(with_path)?;
        TypedPassphrase::parse(&bytes).map_err(with_path)
    }
}
