//! Caches the newest log entries in memory, up to a size limit. Entries that are not durable yet
//! are always kept, even beyond the limit.
//!
//! The cache holds every entry from `first_index` to the end of the log, so earlier entries are
//! synced and on disk. Each entry carries its write's sequence number (its *ticket*), which shows
//! whether the entry is synced.

use std::collections::VecDeque;

use bytes::Bytes;

/// Memory overhead of a cached entry.
const OVERHEAD_BYTES: usize = 64;

#[derive(Debug, Default)]
pub struct Cache {
    /// Log index of the first cached entry.
    first_index: u64,
    entries: VecDeque<CachedEntry>,
    /// The memory usage of `entries`.
    bytes: usize,
}

#[derive(Debug)]
struct CachedEntry {
    /// The sequence number of the write that appended the entry.
    ticket: u64,
    payload: Bytes,
}

impl Cache {
    /// Creates an empty cache for a log whose next index is `next`.
    pub fn new(next: u64) -> Self {
        Self { first_index: next, ..Self::default() }
    }

    /// Returns the index of the first cached entry, or the log's next index if the cache is empty.
    pub fn first(&self) -> u64 {
        self.first_index
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds entries that start at `index`. They must directly follow the cached entries, if any.
    pub fn append(&mut self, index: u64, entries: &[Bytes], ticket: u64) {
        if self.entries.is_empty() {
            self.first_index = index;
        }
        self.bytes += entries.iter().map(|entry| entry.len() + OVERHEAD_BYTES).sum::<usize>();
        self.entries
            .extend(entries.iter().map(|entry| CachedEntry { ticket, payload: entry.clone() }));
    }

    /// Drops the entries from `index` on.
    pub fn truncate(&mut self, index: u64) {
        while self.first_index + self.entries.len() as u64 > index
            && let Some(entry) = self.entries.pop_back()
        {
            self.bytes -= entry.payload.len() + OVERHEAD_BYTES;
        }
        self.first_index = self.first_index.min(index);
    }

    /// Drops the entries up to and including `index`.
    pub fn purge(&mut self, index: u64) {
        while self.first_index <= index && !self.entries.is_empty() {
            self.drop_oldest();
        }
        self.first_index = self.first_index.max(index + 1);
    }

    /// Evicts the oldest entries until the cache fits into `bytes_max`. `synced_ticket` is the
    /// sequence number of the last durable write; entries of later writes are never evicted.
    pub fn evict(&mut self, synced_ticket: u64, bytes_max: usize) {
        while self.bytes > bytes_max
            && self.entries.front().is_some_and(|entry| entry.ticket <= synced_ticket)
        {
            self.drop_oldest();
        }
    }

    /// Returns the sequence number of the write that appended entry `index`, or `None` if the entry
    /// is not cached.
    pub fn ticket(&self, index: u64) -> Option<u64> {
        let offset = usize::try_from(index.checked_sub(self.first_index)?).ok()?;
        self.entries.get(offset).map(|entry| entry.ticket)
    }

    /// Iterates over the entries starting at index `from`, which must not be below `first_index`.
    pub fn from(&self, from: u64) -> impl Iterator<Item = &Bytes> {
        let skip_count = (from - self.first_index) as usize;
        self.entries.range(skip_count.min(self.entries.len())..).map(|entry| &entry.payload)
    }

    fn drop_oldest(&mut self) {
        let Some(entry) = self.entries.pop_front() else { return };
        self.bytes -= entry.payload.len() + OVERHEAD_BYTES;
        self.first_index += 1;
    }
}
