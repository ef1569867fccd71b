//! Errors of the state, with the details that an operator needs.

use std::path::PathBuf;

use super::marker::MarkerError;
use crate::disk;

/// Why rows can't be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RowsError {
    /// The file system returned an error.
    #[error("the operating system refused to read rows")]
    Disk(#[source] std::io::Error),
    /// A stored row is corrupt.
    #[error("a row is damaged: {0}")]
    Damaged(&'static str),
    /// A non-blocking read found the rows locked or not in memory.
    #[error("the rows can't be read without waiting")]
    WouldBlock,
    /// So many rows were overwritten while a view waited for the disk that their old values were
    /// not kept.
    #[error("the read has waited too long for the disk")]
    ViewTooOld,
    /// sled panicked while it read the database in which an earlier release stored its rows.
    #[error("the row engine of an earlier release failed: {0}")]
    Engine(String),
}

/// Why the replicated state can't be opened, read or written.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StateError {
    /// Rows could not be read.
    #[error("the state's rows could not be read")]
    Rows(#[from] RowsError),
    /// The file system returned an error.
    #[error("could not {operation} {}", path.display())]
    Disk {
        /// The operation.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The file system's error.
        source: std::io::Error,
    },
    /// A file is corrupt.
    #[error("{} is damaged: {reason}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// A newer release wrote the file.
    #[error("{} has format version {version}: a newer release wrote it", path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        version: u16,
    },
    /// The stored marker, which holds the state's log index and digest, can't be decoded.
    #[error("the state's marker can't be read")]
    Marker(#[from] MarkerError),
    /// The sum of the rows' digests differs from the sum that the state machine has maintained, so
    /// rows were altered or lost.
    #[error(
        "the checksum of the rows at index {index} is {found:032x} instead of {expected:032x}: \
         some rows were altered or lost"
    )]
    Digest {
        /// The log index of the state whose digest doesn't match.
        index: u64,
        /// The sum of row digests that the state machine recorded.
        expected: u128,
        /// The sum of the digests of the rows that were actually read.
        found: u128,
    },
    /// The node can't recover its state from any of its files, and needs another node's.
    #[error(
        "this node's state is lost: {rows}, and its base file can't be used. Start the node while \
         another member runs, so that it can fetch the state. Or remove it from the cluster, move \
         its data aside and add it again as a new node. If the other nodes have no majority, keep \
         all data directories for jeton recover"
    )]
    Lost {
        /// The reason why the rows are unusable.
        rows: String,
        /// The error from opening the newest base.
        #[source]
        base: Box<StateError>,
    },
    /// The log could not make an entry durable.
    #[error("the log could not be synced up to index {index}")]
    Log {
        /// The index of the entry.
        index: u64,
        /// The log's error.
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// A base file can't be installed, because the state has already reached its log index.
    #[error("the base file is at index {base}, but the state is already at {current}")]
    NotNewer {
        /// The base's index.
        base: u64,
        /// The state's index.
        current: u64,
    },
    /// The options select sled, but the disk is encrypted.
    #[error("the sled engine can't be used with encryption: sled stores the rows' keys in clear")]
    SledWithEncryption,
    /// An earlier error stopped the store, which accepts no more writes.
    #[error("the state's storage stopped after an error: {0}")]
    Stopped(String),
}

impl StateError {
    /// Whether the disk is full. Nothing was damaged, and a later attempt may succeed.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Disk { source, .. } if disk::is_full(source))
    }

    /// Whether a file is corrupt or unreadable, so that another copy of it may help.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Lost { .. }) || self.is_corruption() || self.is_device_error()
    }

    /// Whether a file could be read, but has the wrong content. This is narrower than
    /// [`Self::is_damage`], which also includes `EIO` and a lost state.
    pub(super) fn is_corruption(&self) -> bool {
        match self {
            Self::Rows(RowsError::Disk(_)) => false,
            Self::Rows(_) | Self::Damaged { .. } | Self::Digest { .. } | Self::Marker(_) => true,
            _ => false,
        }
    }

    /// Whether the disk has returned `EIO`.
    pub(super) fn is_device_error(&self) -> bool {
        match self {
            Self::Disk { source, .. } | Self::Rows(RowsError::Disk(source)) => {
                disk::is_device_error(source)
            }
            _ => false,
        }
    }
}
