//! The metadata that results from applying a log's records. File offsets are in the index instead.
//!
//! The log has three instances of this metadata. One includes queued writes, and is what callers
//! see. One reflects what the flusher has written, and is copied into each new segment. Recovery
//! builds the third from the files. Sharing one type makes all three apply records in the same way.

use bytes::Bytes;

use super::error::LogError;

/// The log's index range `first..next`, and its latest purge, vote, committed log id and owner.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogMetadata {
    /// The index of the log's first entry. Only meaningful if the log has entries.
    pub first: u64,
    /// Index of the next entry.
    pub next: u64,
    /// Last index purged, and its log id.
    pub purged: Option<(u64, Bytes)>,
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    /// The bytes that identify the node that owns the log.
    pub owner: Option<Bytes>,
}

impl LogMetadata {
    pub fn is_empty(&self) -> bool {
        self.first == self.next
    }

    /// Adds `count` entries that start at `index`. Fails unless they directly follow the last
    /// entry. Only an empty log that was never purged may start at any index.
    pub fn append(&mut self, index: u64, count: usize) -> Result<(), LogError> {
        if index != self.next {
            if !self.is_empty() || self.purged.is_some() {
                return Err(LogError::Gap { expected: self.next, got: index });
            }
            self.first = index;
        }
        self.next = index + count as u64;
        Ok(())
    }

    /// Drops the entries from `index` on.
    pub fn truncate(&mut self, index: u64) {
        self.next = self.next.min(index.max(self.first));
    }

    /// Drops the entries up to and including `index`. If `index` is beyond the last entry, the next
    /// index becomes `index + 1`.
    pub fn purge(&mut self, index: u64, log_id: Bytes) {
        if self.purged.as_ref().is_some_and(|(purged, _)| *purged > index) {
            return;
        }
        self.purged = Some((index, log_id));
        self.first = self.first.max(index + 1);
        self.next = self.next.max(index + 1);
    }
}
