//! Why the files of a directory can't be decrypted or encrypted.

use std::io;
use std::path::{Path, PathBuf};

use crate::data_dir::DataDirError;
use crate::encrypted_backup::EncryptedFileError;

/// Why the files of a directory can't be decrypted or encrypted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EncryptionError {
    /// The directory is encrypted, but the operator has configured no key.
    #[error(
        "{} is encrypted, and no key was given: name its key in encryption_keys, for example \
         \"file:/etc/jeton/disk.key\"",
        dir.display()
    )]
    NoKey {
        /// The data directory.
        dir: PathBuf,
    },
    /// None of the configured keys decrypts the data keys.
    #[error(
        "no key in encryption_keys opens {}: it was written with another one. Add that one at the \
         end of the list; if it is lost, replace this node, and keep its data until the cluster \
         has removed it (see docs/operate/members.md#replace-a-node)",
        file.display()
    )]
    WrongKey {
        /// The file with the data keys.
        file: PathBuf,
    },
    /// The file with the data keys is missing.
    #[error(
        "{} is missing, without which nothing in this directory can be decrypted: put it back, or \
         replace this node, and keep its data until the cluster has removed it (see \
         docs/operate/members.md#replace-a-node)",
        file.display()
    )]
    Lost {
        /// The file with the data keys.
        file: PathBuf,
    },
    /// The file with the data keys is corrupt, or was written by a newer release.
    #[error(
        "{} can't be read, so nothing in this directory can be decrypted: restore a copy of this \
         file alone, or replace this node, and keep its data until the cluster has removed it \
         (see docs/operate/members.md#replace-a-node)",
        file.display()
    )]
    Damaged {
        /// The file with the data keys.
        file: PathBuf,
        /// The decryption error.
        source: EncryptedFileError,
    },
    /// A file is in plaintext, although `KEYS` records that the directory was fully encrypted. The
    /// file may be forged.
    #[error(
        "{} is not encrypted, although all files of its directory were: it was put there without \
         the key, and may be forged. Replace this node, and keep its data until the cluster has \
         removed it (see docs/operate/members.md#replace-a-node)",
        file.display()
    )]
    Clear {
        /// The first plaintext file that was found.
        file: PathBuf,
    },
    /// A file is in plaintext, although `encryption_required` is set.
    #[error(
        "{} is not encrypted, but encryption_required is set. If it was never encrypted, omit \
         that setting. Otherwise it was put there without the key, and may be forged: don't use it",
        file.display()
    )]
    Required {
        /// The first plaintext file that was found.
        file: PathBuf,
    },
    /// The directory's `STAMP` file can't be updated with the new format.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// An operation on the disk failed.
    #[error("can't {operation} {}", path.display())]
    Io {
        /// The operation.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl EncryptionError {
    /// Returns whether the operator's key is missing or wrong.
    #[must_use]
    pub fn is_key_error(&self) -> bool {
        matches!(self, Self::NoKey { .. } | Self::WrongKey { .. })
    }

    /// Returns whether a file was refused because it is not encrypted.
    #[must_use]
    pub fn is_plaintext_file(&self) -> bool {
        matches!(self, Self::Clear { .. } | Self::Required { .. })
    }
}

pub(super) fn io_error(
    operation: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> EncryptionError {
    let path = path.to_owned();
    move |source| EncryptionError::Io { operation, path, source }
}
