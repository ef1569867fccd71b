//! The in-memory metadata of one frame of a base file.

use std::sync::atomic::{AtomicU8, Ordering};

use jeton_core::tables::digest::row_digest;
use jeton_core::tables::{COLD_KINDS, PINNED_END};

use super::filter::{Filter, hash};
use super::row_file::{BASE_FRAME_BYTES, FrameLocation};

/// A frame with at most this many rows is never split, however large the rows are.
const UNSPLIT_ROWS_MAX: u64 = 64;

/// Returns whether a row should be cached in the table only while it is in use. This includes
/// pinned rows, which are served from elsewhere.
pub(super) fn is_cold(key: &[u8]) -> bool {
    key.first().is_none_or(|kind| *kind < PINNED_END || COLD_KINDS.contains(kind))
}

/// A frame's location, row count, digest and key filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FrameSummary {
    pub(super) location: FrameLocation,
    pub(super) rows: u64,
    /// Wrapping sum of its rows' digests.
    pub(super) digest: u128,
    /// Filter for the keys that the frame may contain.
    pub(super) keys: Filter,
}

impl FrameSummary {
    /// Returns whether the frame's size allows copying it unchanged into the next base. Frames
    /// written by other releases, or that lost many rows, may not qualify. A frame of a few large
    /// rows does, because rewriting it would yield the same size.
    pub(super) fn is_well_sized(&self) -> bool {
        let is_small_enough =
            self.location.raw <= BASE_FRAME_BYTES * 4 || self.rows <= UNSPLIT_ROWS_MAX;
        self.location.raw >= BASE_FRAME_BYTES / 4 && is_small_enough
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

    /// Returns the first key and the summary, if there were rows, and begins the next frame.
    pub(super) fn finish(&mut self, location: FrameLocation) -> Option<(Box<[u8]>, FrameSummary)> {
        let rows = self.hashes.len() as u64;
        let keys = Filter::from_hashes(&self.hashes);
        self.hashes.clear();
        let digest = std::mem::take(&mut self.digest);
        Some((self.first_key.take()?, FrameSummary { location, rows, digest, keys }))
    }
}

/// Whether the table in memory has all rows in the span of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    /// The table still holds whichever rows were loaded under the previous base.
    New,
    Loaded,
    Unloaded,
}

/// A frame of the base that is in use.
pub(super) struct Frame {
    pub(super) summary: FrameSummary,
    /// A [`Presence`]. Relaxed ordering suffices, because the table's lock orders all changes.
    presence: AtomicU8,
}

impl Frame {
    pub(super) fn new(summary: FrameSummary) -> Self {
        Self { summary, presence: AtomicU8::new(Presence::New as u8) }
    }

    pub(super) fn presence(&self) -> Presence {
        let all = [Presence::New, Presence::Loaded, Presence::Unloaded];
        all[usize::from(self.presence.load(Ordering::Relaxed))]
    }

    pub(super) fn set_presence(&self, presence: Presence) {
        self.presence.store(presence as u8, Ordering::Relaxed);
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.presence() == Presence::Loaded
    }
}
