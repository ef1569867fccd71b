//! The metadata that results from applying a log's records. File offsets are in the index instead.
//!
//! There are three instances: the log as callers see it, the log as the flusher has written it
//! (copied into each new segment), and the log as recovery reads it. All three follow the same
//! rules.

use bytes::Bytes;

use super::error::LogError;

/// The log's index range `first..next`, and its latest purge, vote, committed log id and owner.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogMetadata {
    /// Index of the first entry, if there are any.
    pub first: u64,
    /// Index of the next entry.
    pub next: u64,
    /// Last index purged, and its log id.
    pub purged: Option<(u64, Bytes)>,
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
    /// The owner of the log.
    pub owner: Option<Bytes>,
}

impl LogMetadata {
    pub fn is_empty(&self) -> bool {
        self.first == self.next
    }

    /// Adds `count` entries from `index` on. They must follow the last one. Only a log that never
    /// had an entry may start at any index.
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

    /// Drops the entries up to `index`. The log continues after `index` even if it never contained
    /// that entry.
    pub fn purge(&mut self, index: u64, log_id: Bytes) {
        if self.purged.as_ref().is_some_and(|(purged, _)| *purged > index) {
            return;
        }
        self.purged = Some((index, log_id));
        self.first = self.first.max(index + 1);
        self.next = self.next.max(index + 1);
    }
}
