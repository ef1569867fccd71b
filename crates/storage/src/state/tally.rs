//! Counts the bytes of the changes: the rows and removals that the base file doesn't have yet.

use std::collections::VecDeque;

use super::frame::is_cold;
use super::packed::{Replaced, WriteNumber};

/// Memory overhead of a row, in addition to its key and value.
const ROW_BYTES: usize = 16;

/// The size of a set of changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Amount {
    pub(super) bytes: usize,
    /// The part of `bytes` in cold rows and removals, which the next base evicts from memory.
    pub(super) cold_bytes: usize,
}

impl Amount {
    fn of(key: &[u8], value_bytes: Option<usize>) -> Self {
        let bytes = ROW_BYTES + key.len() + value_bytes.unwrap_or(0);
        Self { bytes, cold_bytes: if value_bytes.is_none() || is_cold(key) { bytes } else { 0 } }
    }

    fn combine(self, other: Self, with: fn(usize, usize) -> usize) -> Self {
        let cold_bytes = with(self.cold_bytes, other.cold_bytes);
        Self { bytes: with(self.bytes, other.bytes), cold_bytes }
    }
}

/// Tracks the size of the changes per checkpoint, because a base absorbs whole checkpoints.
#[derive(Default)]
pub(super) struct Tally {
    /// The number of the last write that the base contains.
    based: WriteNumber,
    closed: VecDeque<Checkpoint>,
    open: Amount,
}

/// The size of a checkpoint's rows that have not been overwritten: as of now, as of the last
/// freeze, and as of the last written checkpoint.
struct Checkpoint {
    last: WriteNumber,
    now: Amount,
    frozen: Amount,
    written: Amount,
}

impl Tally {
    pub(super) fn add(&mut self, key: &[u8], value: Option<&[u8]>, replaced: Option<Replaced>) {
        self.open = self.open.combine(Amount::of(key, value.map(<[u8]>::len)), |a, b| a + b);
        if let Some(old) = replaced.filter(|old| old.number > self.based) {
            let nth = self.closed.partition_point(|it| it.last < old.number);
            let amount = self.closed.get_mut(nth).map_or(&mut self.open, |it| &mut it.now);
            *amount = amount.combine(Amount::of(key, old.value_bytes), |a, b| a - b);
        }
    }

    /// Records that the next checkpoint ends with write `last`.
    pub(super) fn note_freeze(&mut self, last: WriteNumber) {
        self.closed.iter_mut().for_each(|it| it.frozen = it.now);
        let now = std::mem::take(&mut self.open);
        self.closed.push_back(Checkpoint { last, now, frozen: now, written: Amount::default() });
    }

    pub(super) fn note_checkpoint(&mut self) {
        self.closed.iter_mut().for_each(|it| it.written = it.frozen);
    }

    /// Records that a base contains all writes up to `last_base_write`.
    pub(super) fn note_base(&mut self, based: WriteNumber) {
        self.based = based;
        self.closed.retain(|it| it.last > based);
    }

    /// Returns the size of the changes from the base to the last checkpoint.
    pub(super) fn checkpointed(&self) -> Amount {
        self.closed.iter().fold(Amount::default(), |sum, it| sum.combine(it.written, |a, b| a + b))
    }

    /// Returns the number of checkpoints since the base. All checkpoints from before startup count
    /// as one.
    pub(super) fn checkpoints(&self) -> usize {
        self.closed.len()
    }
}
