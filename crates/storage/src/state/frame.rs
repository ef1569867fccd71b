//! The in-memory metadata of one frame of a base file.
//!
//! A base file is a snapshot of all rows, divided into compressed blocks called *frames*. Reads use
//! this metadata to decide whether they must load a frame from disk.

use std::sync::atomic::{AtomicU8, Ordering};

use jeton_core::tables::digest::row_digest;
use jeton_core::tables::{COLD_KINDS, is_pinned};

use super::filter::{BloomFilter, hash};
use super::row_file::{BASE_FRAME_BYTES, FrameLocation};

/// A frame with at most this many rows is never split, however large the rows are.
const UNSPLIT_ROWS_MAX: u64 = 64;

/// Returns whether a row is *cold*: rarely read from the in-memory table, and so cached only while
/// in use. A key's first byte is its row kind. Pinned rows count as cold, too, because reads get
/// them from a separate map.
pub(super) fn is_cold(key: &[u8]) -> bool {
    is_pinned(key) || key.first().is_some_and(|kind| COLD_KINDS.contains(kind))
}

/// A frame's location, row count, digest and key filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FrameSummary {
    pub(super) location: FrameLocation,
    pub(super) rows: u64,
    /// The wrapping sum of the digests of the frame's rows.
    pub(super) digest: u128,
    /// A probabilistic filter of the frame's keys. It lets most reads of absent keys skip the disk.
    pub(super) key_filter: BloomFilter,
}

impl FrameSummary {
    /// Returns whether the frame is close enough to the target size to be copied unchanged into the
    /// next base file.
    ///
    /// A frame may be too large or too small if another release wrote it, or if many of its rows
    /// were removed. An oversized frame with only a few rows is accepted, because rewriting it
    /// would produce the same size.
    pub(super) fn is_well_sized(&self) -> bool {
        let is_small_enough =
            self.location.uncompressed_len <= BASE_FRAME_BYTES * 4 || self.rows <= UNSPLIT_ROWS_MAX;
        self.location.uncompressed_len >= BASE_FRAME_BYTES / 4 && is_small_enough
    }
}

/// Collects the summary of a frame while its rows are written or read.
#[derive(Default)]
pub(super) struct FrameSummaryBuilder {
    first_key: Option<Box<[u8]>>,
    hashes: Vec<u64>,
    digest: u128,
}

impl FrameSummaryBuilder {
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

    /// Returns the frame's first key and its summary, and resets the builder for the next frame.
    /// Returns `None` if no rows were added.
    pub(super) fn finish(&mut self, location: FrameLocation) -> Option<(Box<[u8]>, FrameSummary)> {
        let rows = self.hashes.len() as u64;
        let key_filter = BloomFilter::from_hashes(&self.hashes);
        self.hashes.clear();
        let digest = std::mem::take(&mut self.digest);
        Some((self.first_key.take()?, FrameSummary { location, rows, digest, key_filter }))
    }
}

/// Whether the in-memory table holds all rows in the key range of one frame (block of rows) of the
/// base file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FrameCacheState {
    /// The initial state: the frame has been neither loaded nor evicted. Rows in its key range that
    /// were loaded from the previous base file are still in memory.
    New,
    /// The in-memory table holds all of the frame's rows.
    Loaded,
    /// The frame was evicted from memory, so the in-memory table may lack some of the frame's rows.
    Unloaded,
}

/// A frame of the current base file, together with its cache status.
pub(super) struct Frame {
    pub(super) summary: FrameSummary,
    /// A [`FrameCacheState`], stored as a byte. Relaxed ordering suffices, because the table's lock
    /// orders all changes.
    cache_state: AtomicU8,
}

impl Frame {
    pub(super) fn new(summary: FrameSummary) -> Self {
        Self { summary, cache_state: AtomicU8::new(FrameCacheState::New as u8) }
    }

    pub(super) fn cache_state(&self) -> FrameCacheState {
        // The order must match the enum's discriminants.
        let variants = [FrameCacheState::New, FrameCacheState::Loaded, FrameCacheState::Unloaded];
        variants[usize::from(self.cache_state.load(Ordering::Relaxed))]
    }

    /// Sets the cache state. The caller must hold the table's write lock.
    pub(super) fn set_cache_state(&self, cache_state: FrameCacheState) {
        self.cache_state.store(cache_state as u8, Ordering::Relaxed);
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.cache_state() == FrameCacheState::Loaded
    }
}
