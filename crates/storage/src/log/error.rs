//! Errors of the log. Their messages name the file, the offset and what to do.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk;

/// Why opening, writing or reading the log failed.
///
/// A write error is **sticky**: every later write fails with the same error.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// An operation on the disk failed.
    #[error("can't {operation} {}", file.display())]
    Io {
        /// The operation.
        operation: &'static str,
        /// The file.
        file: PathBuf,
        /// The operating system's error.
        source: Arc<io::Error>,
    },
    /// An fsync failed, so it is unknown whether the written bytes are on disk. It must not be
    /// retried: the kernel drops the pages that it failed to write, so a second fsync could succeed
    /// without writing them.
    #[error(
        "can't sync {}: the log accepts no more writes; check the disk, then start again",
        file.display()
    )]
    Sync {
        /// The segment.
        file: PathBuf,
        /// The operating system's error.
        source: Arc<io::Error>,
    },
    /// Data that was already synced is corrupt.
    #[error(
        "{} is damaged at offset {offset}: {reason}; nothing was changed: the disk may be \
         failing, so replace this node, and keep its data until the cluster has removed it (see \
         docs/operate/members.md#replace-a-node). Never start it on an older copy, which can undo \
         logouts",
        file.display()
    )]
    Damaged {
        /// The segment.
        file: PathBuf,
        /// Byte offset of the first corrupt record.
        offset: u64,
        /// A description of the corruption.
        reason: String,
    },
    /// A required segment is missing.
    #[error(
        "{} is missing: {reason}; move this node's data aside, and replace the node",
        file.display()
    )]
    Missing {
        /// The segment.
        file: PathBuf,
        /// The evidence that the segment should exist, such as the existence of newer segments.
        reason: &'static str,
    },
    /// A newer release wrote the segment.
    #[error(
        "{} has format {found}, but this release reads formats up to {known}: start the newer \
         release that wrote it",
        file.display()
    )]
    NewerFormat {
        /// The segment.
        file: PathBuf,
        /// The segment's format version.
        found: u32,
        /// The newest format version that this binary can read.
        known: u32,
    },
    /// The disk is too full for the next segment.
    #[error("no space for the next log segment in {}: free some disk space", dir.display())]
    Full {
        /// The log's directory.
        dir: PathBuf,
    },
    /// The entries are not contiguous with the end of the log. Nothing was written.
    #[error("entry {got} can't be written: the next one must be {expected}")]
    Gap {
        /// The index that must come next.
        expected: u64,
        /// The index that was passed.
        got: u64,
    },
    /// A record does not fit into a segment. Nothing was written.
    #[error("a record of {bytes} bytes: the limit is {bytes_max}")]
    TooLarge {
        /// The length of the record's payload.
        bytes: usize,
        /// The highest allowed length.
        bytes_max: usize,
    },
    /// There is no such entry: it was never appended, or it was truncated or purged.
    #[error("entry {index} is not in the log")]
    Absent {
        /// The requested index.
        index: u64,
    },
    /// `segment_bytes` is outside its limits.
    #[error("segment_bytes is {got}: give {min} to {max}")]
    SegmentBytes {
        /// The configured value.
        got: u64,
        /// The lowest allowed value.
        min: u64,
        /// The highest allowed value.
        max: u64,
    },
    /// The log was shut down.
    #[error("the log is closed")]
    Closed,
}

impl LogError {
    pub(super) fn io(operation: &'static str, file: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { operation, file: file.to_owned(), source: Arc::new(source) }
    }

    pub(super) fn sync(file: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Sync { file: file.to_owned(), source: Arc::new(source) }
    }

    pub(super) fn damaged(file: &Path, offset: usize, reason: impl Into<String>) -> Self {
        Self::Damaged { file: file.to_owned(), offset: offset as u64, reason: reason.into() }
    }

    /// Returns whether the error is a full disk, so that a retry may succeed.
    pub(super) fn is_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if disk::is_full(source))
    }
}
