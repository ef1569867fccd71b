//! Counts the bytes of the changes: the rows and removals that the base file doesn't have yet.

use std::collections::VecDeque;

use super::frame::is_cold;
use super::packed::{Replaced, WriteNumber};

/// Memory of a row beside its key and its value.
const ROW_BYTES: usize = 16;

/// Bytes of some changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Amount {
    pub(super) bytes: usize,
    /// Of these, cold rows and removals. The next base takes them out of memory.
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

/// The changes, counted apart for each checkpoint, since a base takes whole checkpoints.
#[derive(Default)]
pub(super) struct Tally {
    /// The base has all writes up to this one.
    based: WriteNumber,
    closed: VecDeque<Checkpoint>,
    open: Amount,
}

/// The rows of one checkpoint that were not replaced: until now, until the overlay was last frozen,
/// and until the last checkpoint.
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

    /// Notes that the next checkpoint ends with this write.
    pub(super) fn note_freeze(&mut self, last: WriteNumber) {
        self.closed.iter_mut().for_each(|it| it.frozen = it.now);
        let now = std::mem::take(&mut self.open);
        self.closed.push_back(Checkpoint { last, now, frozen: now, written: Amount::default() });
    }

    pub(super) fn note_checkpoint(&mut self) {
        self.closed.iter_mut().for_each(|it| it.written = it.frozen);
    }

    /// Notes that a base has all writes up to this one.
    pub(super) fn note_base(&mut self, based: WriteNumber) {
        self.based = based;
        self.closed.retain(|it| it.last > based);
    }

    /// The changes from the base to the last checkpoint.
    pub(super) fn checkpointed(&self) -> Amount {
        self.closed.iter().fold(Amount::default(), |sum, it| sum.combine(it.written, |a, b| a + b))
    }

    /// Checkpoints since the base. Those before the start count as one.
    pub(super) fn checkpoints(&self) -> usize {
        self.closed.len()
    }
}
