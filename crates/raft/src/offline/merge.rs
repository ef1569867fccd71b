//! Merges a backup with the change files that follow it into a newer backup.
//!
//! Each [`FAN_IN`] change files are combined into one, and so are each [`FAN_IN`] of the results.
//! Memory and open files therefore grow only with the logarithm of the number of files. Combined
//! files have no name, and a key that exists only in memory. A crash leaves at most an empty file
//! in the scratch directory, and `FILE.partial`.

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jeton_core::backup::BackupHeader;
use jeton_core::ids::UnixMs;
use jeton_core::text::error_chain;
use jeton_storage::disk::{Disk as _, RealDisk};
use jeton_storage::encrypted_backup::{ChangeKey, DecryptingReader, ScryptCost};
use jeton_storage::state::{MergeInput, MergedRows, StateError, StateMarker};

use super::file::BackupInput;
use super::{
    BackupDownload, BackupWriter, ChangeSpan, OfflineError, OperatorKeys, Passphrase,
    VerifiedBackup, io_error, random, read_and_verify,
};

/// The number of files that are combined at once.
const FAN_IN: usize = if cfg!(test) { 3 } else { 32 };
/// A random key needs no protection against guessing.
const RANDOM_KEY_COST: ScryptCost = ScryptCost(1);

/// A backup, and the changes that were added to it so far.
pub struct BackupMerge {
    backup: VerifiedBackup,
    keys: Vec<Passphrase>,
    /// The key that has opened the backup, and encrypts the result.
    backup_key: Option<Passphrase>,
    /// The backup, followed by the changes in their order.
    inputs: Vec<MergeInput>,
    change_file_count: usize,
    /// The log index after all changes.
    index: u64,
    /// The header of the last change file.
    last_header: Option<BackupHeader>,
}

impl BackupMerge {
    /// Opens and verifies a backup. If there are `keys`, one of them must have encrypted the backup
    /// and each change file, because any writer of the storage can forge a plain file.
    ///
    /// # Errors
    /// Fails if the backup can't be read or decrypted, or is damaged.
    pub fn open(path: &Path, keys: Vec<Passphrase>) -> Result<Self, OfflineError> {
        let (source, key) = open_with_any_key(path, &keys)?;
        let backup_key = key.cloned();
        let backup = read_and_verify(&source)?;
        Ok(Self {
            index: backup.index,
            backup,
            keys,
            backup_key,
            inputs: vec![MergeInput::from_backup(source.file, path)],
            change_file_count: 0,
            last_header: None,
        })
    }

    /// Returns the backup with which the merge has begun.
    #[must_use]
    pub fn backup(&self) -> &VerifiedBackup {
        &self.backup
    }

    /// Returns the log index after all changes.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the time of the last change file, if any was added.
    #[must_use]
    pub fn complete_until(&self) -> Option<UnixMs> {
        self.last_header.as_ref().map(|header| header.made_at)
    }

    /// Adds change files, which must be sorted. Calls `on_file` for each of them.
    ///
    /// # Errors
    /// [`OfflineError::Gap`] unless the intact files lead to the end of the last file, or the
    /// error of a file that needs a newer release.
    pub fn add_changes(
        &mut self,
        files: &[(ChangeSpan, PathBuf)],
        scratch_dir: &Path,
        on_file: &dyn Fn(),
    ) -> Result<(), OfflineError> {
        // An unusable file is no error yet, because another leader's file may overlap it.
        let mut unusable_files = Vec::new();
        for (span, path) in files {
            if span.continues(self.index) {
                match self.open_changes(*span, path) {
                    Ok((input, header)) => {
                        self.index = span.to;
                        self.last_header = Some(header);
                        self.push(input, scratch_dir)?;
                    }
                    Err(error) => unusable_files.push((*span, error)),
                }
            }
            on_file();
        }

        let index = self.index;
        let Some((next, path)) = files.iter().find(|(span, _)| span.to > index) else {
            return Ok(());
        };
        let cause = match unusable_files.into_iter().find(|(span, _)| span.to > index) {
            Some((_, error)) => Some(error),
            // A leader leaves a gap when its key changes.
            None => self.open_changes(*next, path).err().filter(OfflineError::is_wrong_passphrase),
        };
        let reason = match cause {
            Some(error) if error.needs_newer_release() => return Err(error),
            Some(error) => error_chain(&error),
            None => format!(
                "the changes before {next} are missing: a file is lost, or the cluster stopped \
                 before it had stored the full backup with them"
            ),
        };
        Err(OfflineError::Gap { reason, before: index + 1 })
    }

    /// Returns the digest that a backup of the merged rows has.
    ///
    /// # Errors
    /// Fails if a file can't be read again.
    pub fn digest(&self) -> Result<u128, OfflineError> {
        let (_, digest) =
            MergedRows(&self.inputs).count_and_digest().map_err(OfflineError::File)?;
        Ok(digest)
    }

    /// Writes the merged backup with the time `made_at`, and verifies it.
    ///
    /// # Errors
    /// Fails if `path` exists, if a file operation fails, or if a row can't be read.
    pub fn finish(self, path: &Path, made_at: UnixMs) -> Result<VerifiedBackup, OfflineError> {
        let merged_rows = MergedRows(&self.inputs);
        let (rows, digest) = merged_rows.count_and_digest().map_err(OfflineError::File)?;
        let header =
            BackupHeader { rows, made_at, ..self.last_header.unwrap_or(self.backup.header) };
        let marker = StateMarker { index: self.index, rows: digest, opaque: header.encode() };

        let mut output = BackupDownload::create(path, self.backup_key)?;
        let mut sink = |bytes: &[u8]| output.write(bytes).map_err(io::Error::other);
        merged_rows.write_backup(marker, &mut sink).map_err(OfflineError::File)?;
        output.finish(&OperatorKeys::default())
    }

    /// Verifies a whole change file, and that its header agrees with its name.
    fn open_changes(
        &self,
        span: ChangeSpan,
        path: &Path,
    ) -> Result<(MergeInput, BackupHeader), OfflineError> {
        let (source, _) = open_with_any_key(path, &self.keys)?;
        let input = MergeInput::from_changes(source.file, path);
        let (from, marker) = input.verify().map_err(OfflineError::File)?;
        let header = BackupHeader::decode(&marker.opaque).map_err(OfflineError::Header)?;

        let matches_name = header.cluster == self.backup.header.cluster
            && from == Some(span.from)
            && marker.index == span.to
            && header.made_at == span.complete_until;
        if !matches_name {
            let reason = "it has the content of another file".to_owned();
            return Err(OfflineError::File(StateError::Damaged { path: path.to_owned(), reason }));
        }
        Ok((input, header))
    }

    /// Appends a change file. Like a counter with the base [`FAN_IN`], it carries each full group
    /// of inputs over into one.
    fn push(&mut self, input: MergeInput, scratch_dir: &Path) -> Result<(), OfflineError> {
        self.inputs.push(input);
        self.change_file_count += 1;

        let mut count = self.change_file_count;
        while count.is_multiple_of(FAN_IN) {
            let group = self.inputs.split_off(self.inputs.len() - FAN_IN);
            self.inputs.push(combine(&group, &scratch_dir.join("combined"))?);
            count /= FAN_IN;
        }
        Ok(())
    }
}

/// Opens a file with the first key that fits, or as plaintext if there are no keys.
fn open_with_any_key<'k>(
    path: &Path,
    keys: &'k [Passphrase],
) -> Result<(BackupInput, Option<&'k Passphrase>), OfflineError> {
    let mut remaining_keys = keys.iter().peekable();
    loop {
        let key = remaining_keys.next();
        match BackupInput::open(&RealDisk, path, key) {
            Err(error) if error.is_wrong_passphrase() && remaining_keys.peek().is_some() => {}
            result => return Ok((result?, key)),
        }
    }
}

/// Combines change files into one, which is unlinked from `path` before it is written.
fn combine(inputs: &[MergeInput], path: &Path) -> Result<MergeInput, OfflineError> {
    let file = RealDisk.create_new(path).map_err(io_error("create", path))?;
    RealDisk.remove(path).map_err(io_error("remove", path))?;

    let passphrase = Passphrase::new(random::<32>()?.to_vec()).expect("it has 32 bytes");
    let key = ChangeKey::derive(&passphrase, random()?, RANDOM_KEY_COST)
        .map_err(io_error("encrypt", path))?;
    let mut writer = BackupWriter::for_changes(path, Arc::clone(&file), Some(&key))?;
    let mut sink = |bytes: &[u8]| writer.write(bytes).map_err(io::Error::other);
    MergedRows(inputs).write_changes(&mut sink).map_err(OfflineError::File)?;
    writer.finish()?;

    let plaintext = DecryptingReader::open(file, &passphrase)
        .map_err(|source| OfflineError::Sealed { path: path.to_owned(), source })?;
    Ok(MergeInput::from_changes(Arc::new(plaintext), path))
}
