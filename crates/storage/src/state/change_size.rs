//! Counts the bytes of the *changed rows*: the writes and removals that the base file doesn't have
//! yet.
//!
//! The base file is the state's latest full snapshot, and a checkpoint stores only the writes since
//! the previous checkpoint. The state uses these sizes to decide when a new base file is due.

use std::collections::VecDeque;

use super::frame::is_cold;
use super::packed::{ReplacedRow, WriteNumber};

/// Memory overhead of a row, in addition to its key and value.
const ROW_OVERHEAD_BYTES: usize = 16;

/// The memory size of a set of written and removed rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ChangeSize {
    pub(super) bytes: usize,
    /// The part of `bytes` that tombstones and rarely read rows take. Building the next base file
    /// frees this memory.
    pub(super) cold_bytes: usize,
}

impl ChangeSize {
    fn from_row(key: &[u8], value_bytes: Option<usize>) -> Self {
        let bytes = ROW_OVERHEAD_BYTES + key.len() + value_bytes.unwrap_or(0);
        Self { bytes, cold_bytes: if value_bytes.is_none() || is_cold(key) { bytes } else { 0 } }
    }

    fn increase(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.cold_bytes += other.cold_bytes;
    }

    fn decrease(&mut self, other: Self) {
        self.bytes -= other.bytes;
        self.cold_bytes -= other.cold_bytes;
    }
}

/// Tracks the size of the rows that have changed since the base file. It counts each checkpoint
/// separately, so that it can drop the checkpoints that a new base file includes.
///
/// For example, checkpoint 1 stores a 100-byte row, which is then overwritten by a 120-byte row.
/// That checkpoint's `current_size` drops to 0 at once, but [`Self::checkpointed_size`] stays 100
/// until checkpoint 2 is durable, and then becomes 120.
#[derive(Default)]
pub(super) struct ChangeSizeTracker {
    /// The sequence number of the last write that the base file contains.
    last_base_write: WriteNumber,
    /// The checkpoints since the base file, oldest first, including one that is being written.
    checkpoint_sizes: VecDeque<CheckpointSize>,
    /// The size of the writes that belong to no checkpoint yet.
    size_since_checkpoint: ChangeSize,
}

/// Tracks how much memory the rows that one checkpoint wrote still take. A row stops counting when
/// a later write replaces it.
struct CheckpointSize {
    /// The sequence number of the last write that this checkpoint contains.
    last_write: WriteNumber,
    /// The size of this checkpoint's rows that have not been overwritten since.
    current_size: ChangeSize,
    /// The value of `current_size` at the moment when the latest checkpoint began.
    size_at_checkpoint_start: ChangeSize,
    /// The value of `current_size` at the beginning of the latest checkpoint that has been
    /// completely written to disk.
    size_at_durable_checkpoint: ChangeSize,
}

impl ChangeSizeTracker {
    /// Adds the size of a write to the total. If the write replaces a row that is newer than the
    /// base file, subtracts the old row's size from the total of the checkpoint that wrote it.
    pub(super) fn add(&mut self, key: &[u8], value: Option<&[u8]>, replaced: Option<ReplacedRow>) {
        self.size_since_checkpoint.increase(ChangeSize::from_row(key, value.map(<[u8]>::len)));

        if let Some(old) = replaced
            && old.write_number > self.last_base_write
        {
            let index = self
                .checkpoint_sizes
                .partition_point(|checkpoint| checkpoint.last_write < old.write_number);
            let old_size = ChangeSize::from_row(key, old.value_bytes);
            match self.checkpoint_sizes.get_mut(index) {
                Some(checkpoint) => checkpoint.current_size.decrease(old_size),
                None => self.size_since_checkpoint.decrease(old_size),
            }
        }
    }

    /// Records that a checkpoint has begun, which contains the writes up to the sequence number
    /// `last_write`.
    pub(super) fn record_freeze(&mut self, last_write: WriteNumber) {
        for checkpoint in &mut self.checkpoint_sizes {
            checkpoint.size_at_checkpoint_start = checkpoint.current_size;
        }
        let current_size = std::mem::take(&mut self.size_since_checkpoint);
        self.checkpoint_sizes.push_back(CheckpointSize {
            last_write,
            current_size,
            size_at_checkpoint_start: current_size,
            size_at_durable_checkpoint: ChangeSize::default(),
        });
    }

    /// Records that the checkpoint that began at the last [`Self::record_freeze`] is durable.
    pub(super) fn record_checkpoint(&mut self) {
        for checkpoint in &mut self.checkpoint_sizes {
            checkpoint.size_at_durable_checkpoint = checkpoint.size_at_checkpoint_start;
        }
    }

    /// Records that a base contains all writes up to `last_base_write`.
    pub(super) fn record_base(&mut self, last_base_write: WriteNumber) {
        self.last_base_write = last_base_write;
        self.checkpoint_sizes.retain(|checkpoint| checkpoint.last_write > last_base_write);
    }

    /// Returns the size of the rows that were written or removed between the base file and the last
    /// checkpoint.
    pub(super) fn checkpointed_size(&self) -> ChangeSize {
        let mut total = ChangeSize::default();
        for checkpoint in &self.checkpoint_sizes {
            total.increase(checkpoint.size_at_durable_checkpoint);
        }
        total
    }

    /// Returns the number of checkpoints since the base. All checkpoints from before startup count
    /// as one.
    pub(super) fn checkpoint_count(&self) -> usize {
        self.checkpoint_sizes.len()
    }
}
