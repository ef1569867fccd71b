//! Buffers the writes since the last checkpoint for the next redo file. Reads don't use this
//! buffer.
//!
//! Writes are appended in the row format of redo files, and are not sorted until the checkpoint. A
//! write replaces any earlier write of the same key, so a frequently updated row takes little space
//! in memory and in the file.

use super::directory::key_start;
use super::packed::WriteNumber;
use super::row_file::{StoredRow, put_row, row_bytes, take_row};

const CHUNK_BYTES: usize = 64 << 10;
/// The maximum number of memory chunks that are kept after a checkpoint, for buffering later
/// writes. Newly allocated memory would cause a page fault every few writes.
const SPARE_CHUNKS_MAX: usize = 256;
/// How many of the newest chunks a write searches for free space.
const SEARCHED_CHUNKS_MAX: usize = 16;

/// A buffer of the writes between two checkpoints. The writes are numbered consecutively.
#[derive(Default)]
pub(super) struct Overlay {
    /// The sequence number of the last write that happened before this buffer was started.
    previous_write: WriteNumber,
    /// The location of each write's encoded row, in the order of the writes. An entry is empty if a
    /// later write has replaced the row.
    slots: Vec<RowLocation>,
    chunks: Vec<Vec<u8>>,
    spare_chunks: Vec<Vec<u8>>,
    /// The bytes allocated to rows in `chunks`, including the space of replaced rows.
    bytes: usize,
}

/// The location of an encoded row in the overlay's chunks.
#[derive(Clone, Copy, Default)]
struct RowLocation {
    chunk: u32,
    offset: u32,
    /// The space allocated to the row, which may exceed its length. 0 if the row was replaced.
    bytes: u32,
}

impl Overlay {
    /// Creates an empty overlay whose first write will follow `previous_write`.
    pub(super) fn starting_after(previous_write: WriteNumber) -> Self {
        Self { previous_write, ..Self::default() }
    }

    /// Returns the sequence number of the most recent write.
    pub(super) fn last_write(&self) -> WriteNumber {
        self.previous_write + self.write_count() as u64
    }

    /// Returns the number of writes, including repeated writes of a key.
    pub(super) fn write_count(&self) -> usize {
        self.slots.len()
    }

    /// Returns the memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + size_of_val(&self.slots[..])
    }

    /// Returns an upper bound on the size of the rows in a redo file.
    pub(super) fn row_bytes(&self) -> usize {
        self.bytes
    }

    /// Appends a write. `replaced` is the sequence number of the previous write of the same key, if
    /// any.
    pub(super) fn push(&mut self, row: StoredRow<'_>, replaced: Option<WriteNumber>) {
        // If the previous write of this key is in this buffer, discard that write. Reuse its space
        // if the new row fits there.
        let bytes = row_bytes(row);
        let slot = match replaced.and_then(|write| self.take_slot(write)) {
            Some(slot) if bytes <= slot.bytes as usize => slot,
            // The row has grown and will probably grow again, so allocate 25 % extra.
            Some(_) => self.allocate_slot(bytes + bytes / 4),
            None => self.allocate_slot(bytes),
        };

        put_row(&mut self.chunks[slot.chunk as usize][slot.offset as usize..], row);
        self.slots.push(slot);
    }

    /// Discards a write, and returns the space that its row occupied. Returns `None` for a write
    /// from before this buffer.
    fn take_slot(&mut self, write: WriteNumber) -> Option<RowLocation> {
        let first_write = self.previous_write + 1;
        let index = write.checked_sub(first_write)?;
        Some(std::mem::take(&mut self.slots[index as usize]))
    }

    /// Returns the index of a chunk with `bytes` of free capacity, and adds a chunk if necessary.
    fn find_or_add_chunk(&mut self, bytes: usize) -> usize {
        for (index, chunk) in self.chunks.iter().enumerate().rev().take(SEARCHED_CHUNKS_MAX) {
            if chunk.len() + bytes <= chunk.capacity() {
                return index;
            }
        }

        // A large row gets a dedicated chunk, and small rows share one.
        let chunk = if bytes > CHUNK_BYTES / 4 {
            Vec::with_capacity(bytes)
        } else {
            self.spare_chunks.pop().unwrap_or_else(|| Vec::with_capacity(CHUNK_BYTES))
        };
        self.chunks.push(chunk);
        self.chunks.len() - 1
    }

    fn allocate_slot(&mut self, bytes: usize) -> RowLocation {
        let chunk = self.find_or_add_chunk(bytes);
        let offset = self.chunks[chunk].len();
        self.chunks[chunk].resize(offset + bytes, 0);
        self.bytes += bytes;
        RowLocation { chunk: chunk as u32, offset: offset as u32, bytes: bytes as u32 }
    }

    /// Moves all buffered writes into a new buffer and returns it, so that a checkpoint can write
    /// them. `self` is empty afterwards.
    pub(super) fn freeze(&mut self) -> Self {
        let next = Self {
            spare_chunks: std::mem::take(&mut self.spare_chunks),
            ..Self::starting_after(self.last_write())
        };
        std::mem::replace(self, next)
    }

    /// Takes the memory chunks of `written`, a buffer that a checkpoint has stored on disk, and
    /// keeps them for later writes.
    pub(super) fn recycle_chunks(&mut self, written: &mut Self) {
        let chunks = written.chunks.extract_if(.., |chunk| chunk.capacity() == CHUNK_BYTES);
        self.spare_chunks.extend(chunks.take(SPARE_CHUNKS_MAX - self.spare_chunks.len()));
        self.spare_chunks.iter_mut().for_each(Vec::clear);
    }

    /// Returns the latest write of each key, in key order.
    pub(super) fn sorted_rows(&self) -> impl Iterator<Item = StoredRow<'_>> {
        // Skip replaced writes. Sort by the keys' leading bytes, and compare whole keys only on a
        // tie.
        let slots = self.slots.iter().filter(|slot| slot.bytes > 0);
        let mut slots: Vec<_> = slots.map(|slot| (key_start(self.key(slot)), slot)).collect();
        slots.sort_unstable_by(|(left_start, left), (right_start, right)| {
            left_start.cmp(right_start).then_with(|| self.key(left).cmp(self.key(right)))
        });
        slots.into_iter().map(move |(_, slot)| self.row(slot))
    }

    fn row(&self, slot: &RowLocation) -> StoredRow<'_> {
        let mut encoded_row = &self.chunks[slot.chunk as usize][slot.offset as usize..];
        take_row(&mut encoded_row).expect("every non-empty slot holds an encoded row")
    }

    fn key(&self, slot: &RowLocation) -> &[u8] {
        let (key, _) = self.row(slot);
        key
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_memory_stays_bounded_when_a_row_keeps_growing() {
        let mut overlay = Overlay::starting_after(7);
        let value = vec![1; 100_000];
        overlay.push((b"b", None), Some(7));
        for len in (0..=value.len()).step_by(100) {
            overlay.push((b"a", Some(&value[..len])), (len > 0).then(|| overlay.last_write()));
        }

        assert!(overlay.sorted_rows().eq([(&b"a"[..], Some(&value[..])), (b"b", None)]));
        assert!(overlay.bytes() < 7 * value.len(), "{}", overlay.bytes());
    }
}
