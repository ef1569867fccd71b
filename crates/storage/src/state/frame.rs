//! One frame of a base file: what is known about it without reading it, and its cached rows.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use jeton_core::tables::digest::row_digest;
use parking_lot::RwLock;

use super::filter::{Filter, hash};
use super::memory::Memory;
use super::packed::{Packed, Row};
use super::row_file::{BASE_FRAME_BYTES, FramePlace};
use super::sorted::Sorted;

/// A frame with no more rows is not split, however large they are.
const FEW_ROWS: u64 = 64;
/// Cached rows are thinned out when one in this many may have been replaced.
const REPLACED_SHARE: usize = 3;
/// Fewer cached rows are not worth that.
const THINNED_ROWS_MIN: usize = 4;

/// What is known about a frame without reading it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FrameSummary {
    pub(super) place: FramePlace,
    pub(super) rows: u64,
    /// Wrapping sum of its rows' digests.
    pub(super) digest: u128,
    /// Filter for the keys that the frame may contain.
    pub(super) keys: Filter,
}

impl FrameSummary {
    /// Whether the frame has a normal size, so that it can be copied unchanged. Frames of other
    /// releases may have another size, and so may frames that lost many rows. A frame that is large
    /// because one of its few rows is would only get the same size again.
    pub(super) fn is_well_sized(&self) -> bool {
        let is_small_enough = self.place.raw <= BASE_FRAME_BYTES * 4 || self.rows <= FEW_ROWS;
        self.place.raw >= BASE_FRAME_BYTES / 4 && is_small_enough
    }
}

/// Collects the summary of a frame while its rows are written or read.
#[derive(Default)]
pub(super) struct FrameRows {
    first_key: Option<Box<[u8]>>,
    hashes: Vec<u64>,
    digest: u128,
}

impl FrameRows {
    pub(super) fn is_empty(&self) -> bool {
        self.first_key.is_none()
    }

    /// Adds one row, and returns its digest.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) -> u128 {
        self.first_key.get_or_insert_with(|| key.into());
        self.hashes.push(hash(key));
        let digest = row_digest(key, value);
        self.digest = self.digest.wrapping_add(digest);
        digest
    }

    /// Returns the first key and the summary, if there were rows, and begins the next frame.
    pub(super) fn finish(&mut self, place: FramePlace) -> Option<(Box<[u8]>, FrameSummary)> {
        let (rows, keys) = (self.hashes.len() as u64, Filter::of(&self.hashes));
        self.hashes.clear();
        let digest = std::mem::take(&mut self.digest);
        Some((self.first_key.take()?, FrameSummary { place, rows, digest, keys }))
    }
}

/// Rows of a frame that count as used memory. Those that the changes replace may be missing.
pub(super) struct CachedRows {
    pub(super) rows: Packed,
    memory: Arc<Memory>,
}

impl CachedRows {
    pub(super) fn new(rows: Packed, memory: &Arc<Memory>) -> Self {
        memory.take(rows.bytes());
        Self { rows, memory: Arc::clone(memory) }
    }
}

impl Drop for CachedRows {
    fn drop(&mut self) {
        self.memory.give_back(self.rows.bytes());
    }
}

/// A frame of the base that is in use.
pub(super) struct Frame {
    pub(super) summary: FrameSummary,
    pub(super) cached: RwLock<Option<CachedRows>>,
    /// Whether its rows were read lately.
    pub(super) used: AtomicBool,
    /// Writes in its range of keys since it was last thinned out.
    writes: AtomicUsize,
}

impl Frame {
    pub(super) fn new(summary: FrameSummary, used: bool) -> Self {
        Self { summary, cached: RwLock::new(None), used: used.into(), writes: 0.into() }
    }

    /// Notes writes in its range of keys. After enough of them, drops the cached rows that
    /// `changes` replace. Returns the bytes that this has freed.
    pub(super) fn thin_out(&self, writes: usize, changes: &Sorted) -> usize {
        let writes = self.writes.fetch_add(writes, Ordering::Relaxed) + writes;
        let thinned = match &*self.cached.read() {
            Some(CachedRows { rows, memory })
                if (THINNED_ROWS_MIN..=writes * REPLACED_SHARE).contains(&rows.len()) =>
            {
                let mut key = Vec::new();
                let is_current = |row: &Row<'_>| changes.get(row.key_in(&mut key)).is_none();
                // The first row stays, so that no scan has to pass any number of empty frames.
                let left = rows.rows_from(0).take(1).chain(rows.rows_from(1).filter(is_current));
                CachedRows::new(Packed::of(&left.collect::<Vec<_>>(), 0), memory)
            }
            _ => return 0,
        };
        self.writes.store(0, Ordering::Relaxed);
        let bytes = thinned.rows.bytes();
        // The frame may have been dropped meanwhile. Then it stays dropped.
        let old = self.cached.write().as_mut().map(|old| std::mem::replace(old, thinned));
        old.map_or(0, |old| old.rows.bytes().saturating_sub(bytes))
    }
}
