//! Stores the leader's settings beside the backups, for `jeton init --restore`.
//!
//! New settings or a new passphrase get the next file `settings-<cluster>-<number>`. Older files
//! stay, because a bucket may forbid overwriting, and older backups need the older passphrase. A
//! file is encrypted like a backup, and its first line is its name, so no other can take its place.
//!
//! A crash leaves a whole file or none. The next attempt reuses a folder's temporary file.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use jeton_core::ids::ClusterId;
use jeton_storage::disk::{Disk as _, DiskFile, RealDisk};
use jeton_storage::encrypted_backup::{
    DecryptingReader, EncryptedFileError, EncryptingWriter, Passphrase, ScryptCost,
};

use super::{BackupStorage, StoredFile};
use crate::backups::name::BackupName;
use crate::backups::{BackupError, to_backup_error};

/// A passphrase from a recovery secret is random, so guessing it needs no slowing down.
const COST: ScryptCost = ScryptCost(4);

impl BackupStorage {
    /// Stores `text`, unless the cluster's newest file has it and opens with `passphrase`.
    pub(in crate::backups) async fn update_settings(
        &self,
        node_reserve_bytes: u64,
        cluster: ClusterId,
        text: &str,
        passphrase: &Passphrase,
    ) -> Result<(), BackupError> {
        let mut number = 1;
        if let Some((newest, name)) = self.list_settings(cluster).await?.pop_last() {
            let read = self.read_settings(node_reserve_bytes, &name, passphrase);
            if self.with_scratch(read).await.is_ok_and(|stored| stored.as_deref() == Some(text)) {
                return Ok(());
            }
            number = newest.saturating_add(1);
        }
        let name = format!("{}{number}", name_prefix(cluster));
        self.with_scratch(self.add_settings(&name, text, passphrase)).await
    }

    /// Returns the newest settings that the cluster of the backup `backup_name` has stored with
    /// `passphrase`. A damaged file is an error, because older settings may be wrong.
    pub(crate) async fn newest_settings(
        &self,
        backup_name: &str,
        passphrase: &Passphrase,
    ) -> Result<Option<String>, BackupError> {
        let Some(backup) = BackupName::parse(backup_name) else { return Ok(None) };
        let node_reserve_bytes = 0;
        for name in self.list_settings(backup.cluster).await?.into_values().rev() {
            let read = self.read_settings(node_reserve_bytes, &name, passphrase);
            let text = self.with_scratch(read).await.map_err(|error| {
                format!(
                    "{error}. If that file stays unreadable, move it out of the backups, and give \
                     the cluster's settings as flags"
                )
            })?;
            if text.is_some() {
                return Ok(text);
            }
        }
        Ok(None)
    }

    /// Returns the names of a cluster's files by their numbers.
    async fn list_settings(
        &self,
        cluster: ClusterId,
    ) -> Result<BTreeMap<u64, String>, BackupError> {
        let prefix = name_prefix(cluster);
        let files = self.list_files(&prefix).await?;
        let numbered = files.into_iter().filter_map(|StoredFile { name, .. }| {
            let number = name.strip_prefix(prefix.as_str())?.parse::<u64>().ok()?;
            Some((number, name))
        });
        Ok(numbered.collect())
    }

    /// Returns `None` if the file has another passphrase.
    async fn read_settings(
        &self,
        node_reserve_bytes: u64,
        name: &str,
        passphrase: &Passphrase,
    ) -> Result<Option<String>, BackupError> {
        let (file, _) = self.fetch(node_reserve_bytes, name.to_owned()).await?;
        let passphrase = passphrase.clone();
        let content = self.run_on_path(&file, move |file| decrypt(file, &passphrase)).await?;
        let Some(content) = content else { return Ok(None) };
        match content.split_once('\n') {
            Some((own_name, text)) if own_name == name => Ok(Some(text.to_owned())),
            _ => Err(format!("{name} has the content of another file")),
        }
    }

    async fn add_settings(
        &self,
        name: &str,
        text: &str,
        passphrase: &Passphrase,
    ) -> Result<(), BackupError> {
        let content = format!("{name}\n{text}");
        let passphrase = passphrase.clone();
        let salt = jeton_pki::random_secret().map_err(to_backup_error)?;
        let write = move |path: &Path| encrypt(path, &content, &passphrase, salt);
        let file = self.run_on_path(&self.scratch_dir.join(name), write).await?;
        Ok(self.place.put(&self.step_runner, name, file).await?)
    }
}

fn name_prefix(cluster: ClusterId) -> String {
    format!("settings-{cluster}-")
}

fn encrypt(
    path: &Path,
    content: &str,
    passphrase: &Passphrase,
    salt: [u8; 32],
) -> io::Result<Arc<dyn DiskFile>> {
    let file = RealDisk.create_new(path)?;
    let mut writer = EncryptingWriter::begin(Arc::clone(&file), passphrase, salt, COST)?;
    writer.write(content.as_bytes())?;
    writer.finish()?;
    Ok(file)
}

fn decrypt(path: &Path, passphrase: &Passphrase) -> io::Result<Option<String>> {
    match DecryptingReader::open(RealDisk.open_to_read(path)?, passphrase) {
        Ok(reader) => String::from_utf8(reader.read_all()?).map(Some).map_err(io::Error::other),
        Err(EncryptedFileError::Passphrase) => Ok(None),
        Err(error) => Err(io::Error::other(error)),
    }
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::UnixMs;
    use jeton_storage::disk;

    use super::*;
    use crate::backups::place::folder::Folder;
    use crate::backups::steps::StepRunner;

    #[tokio::test]
    async fn newest_settings_of_each_passphrase_return_and_a_bad_file_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let place = Arc::new(Folder(dir.path().to_owned()));
        let storage = BackupStorage::new(place, dir.path(), StepRunner::new(Arc::default()));
        let cluster = ClusterId([7; 16]);
        let backup = BackupName::new(cluster, UnixMs(0)).to_string();
        let old = Passphrase::new(b"old".to_vec()).unwrap();
        let new = Passphrase::new(b"new".to_vec()).unwrap();
        assert_eq!(storage.newest_settings(&backup, &old).await, Ok(None));

        for (text, key) in [("first", &old), ("edited", &old), ("edited", &old), ("edited", &new)] {
            storage.update_settings(0, cluster, text, key).await.unwrap();
        }
        assert_eq!(storage.list_settings(cluster).await.unwrap().len(), 3);
        for key in [&old, &new] {
            assert_eq!(storage.newest_settings(&backup, key).await.unwrap().unwrap(), "edited");
        }

        let path = |number: u64| dir.path().join(format!("{}{number}", name_prefix(cluster)));
        RealDisk.rename(&path(1), &path(4)).unwrap();
        assert!(storage.newest_settings(&backup, &old).await.unwrap_err().contains("another file"));
        disk::replace(&RealDisk, &path(4), b"plaintext").unwrap();
        assert!(storage.newest_settings(&backup, &new).await.is_err());
        storage.update_settings(0, cluster, "edited", &new).await.unwrap();
        assert_eq!(storage.newest_settings(&backup, &new).await.unwrap().unwrap(), "edited");
    }
}
