//! Why the files of a directory can't be decrypted or encrypted.

use std::io;
use std::path::{Path, PathBuf};

use crate::data_dir::DataDirError;
use crate::encrypted_backup::SealedError;

/// Why the files of a directory can't be decrypted or encrypted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EncryptionError {
    /// The directory is encrypted, and there is no key.
    #[error(
        "{} is encrypted, and no key was given: name its key in encryption_keys, for example \
         \"file:/etc/jeton/disk.key\"",
        dir.display()
    )]
    NoKey {
        /// The data directory.
        dir: PathBuf,
    },
    /// No given key is the right one.
    #[error(
        "no key in encryption_keys opens {}: it was written with another one. Add that one at the \
         end of the list; if it is lost, replace this node by a new one with an empty directory",
        file.display()
    )]
    WrongKey {
        /// The file with the data keys.
        file: PathBuf,
    },
    /// The data keys are gone.
    #[error(
        "{} is missing, without which nothing in this directory can be decrypted: put it back, or \
         replace this node by a new one with an empty directory",
        file.display()
    )]
    Lost {
        /// The file with the data keys.
        file: PathBuf,
    },
    /// The data keys can't be read.
    #[error(
        "{} can't be read, and nothing in this directory without it: put back a copy of this very \
         file, or replace this node by a new one with an empty directory",
        file.display()
    )]
    Damaged {
        /// The file with the data keys.
        file: PathBuf,
        /// What is wrong with it.
        source: SealedError,
    },
    /// A file is in clear, although the directory's keys prove that all were encrypted.
    #[error(
        "{} is not encrypted, although all files of its directory were: it was put there without \
         the key, and may be forged. Replace this node by a new one with an empty directory",
        file.display()
    )]
    Clear {
        /// One of the files.
        file: PathBuf,
    },
    /// A file is in clear, and the operator has forbidden that.
    #[error(
        "{} is not encrypted, but encryption_required is set. If it was never encrypted, omit \
         that setting. Otherwise it was put there without the key, and may be forged: don't use it",
        file.display()
    )]
    Required {
        /// One of the files.
        file: PathBuf,
    },
    /// The stamp can't be written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// An operation on the disk failed.
    #[error("can't {what} {}", path.display())]
    Io {
        /// The operation.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl EncryptionError {
    /// Whether another key, or one at all, would help.
    #[must_use]
    pub fn is_about_the_key(&self) -> bool {
        matches!(self, Self::NoKey { .. } | Self::WrongKey { .. })
    }

    /// Whether a file was refused because it is in clear.
    #[must_use]
    pub fn is_clear_file(&self) -> bool {
        matches!(self, Self::Clear { .. } | Self::Required { .. })
    }
}

pub(super) fn io_error(
    what: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> EncryptionError {
    let path = path.to_owned();
    move |source| EncryptionError::Io { what, path, source }
}
