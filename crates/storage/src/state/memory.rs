//! Tracks the memory that the state uses, and its limit.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Cached frames may always use one part in 16 of the memory; otherwise each read would go to disk.
const FRAMES_LEAST: usize = 16;

/// Only cached frames can be dropped when memory exceeds the limit. Everything else has priority.
#[derive(Debug, Default)]
pub(super) struct Memory {
    bytes_max: usize,
    frames: AtomicUsize,
    /// The changes since the base, and those together with the overlays and the pinned rows.
    changes: AtomicUsize,
    rest: AtomicUsize,
}

impl Memory {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Updates the memory used by everything but frames.
    pub(super) fn set_rest(&self, changes: usize, others: usize) {
        self.changes.store(changes, Ordering::Relaxed);
        self.rest.store(changes + others, Ordering::Relaxed);
    }

    pub(super) fn changes(&self) -> usize {
        self.changes.load(Ordering::Relaxed)
    }

    pub(super) fn take(&self, bytes: usize) {
        self.frames.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn give_back(&self, bytes: usize) {
        self.frames.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Whether this many more bytes of frames may be cached.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        let left = self.bytes_max.saturating_sub(self.rest.load(Ordering::Relaxed));
        self.frames.load(Ordering::Relaxed) + bytes <= left.max(self.bytes_max / FRAMES_LEAST)
    }
}
