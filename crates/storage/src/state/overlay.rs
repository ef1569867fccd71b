//! Buffers the writes since the last checkpoint for the next redo file. Reads don't use this
//! buffer.
//!
//! Writes are appended in the file's format, and sorted only by the checkpoint. A write replaces an
//! earlier write of the same key, so a hot row fills neither the memory nor the file.

use super::directory::key_start;
use super::packed::WriteNumber;
use super::row_file::{StoredRow, put_row, row_bytes, take_row};

const CHUNK_BYTES: usize = 64 << 10;
/// Maximum number of chunks recycled for the next overlay. Fresh memory would cost a page fault
/// every few writes.
const SPARE_CHUNKS_MAX: usize = 256;

/// Writes with consecutive numbers.
#[derive(Default)]
pub(super) struct Overlay {
    /// The number of the last write before this overlay.
    before: WriteNumber,
    /// The storage slot of each write. A slot is empty if a later write has replaced it.
    rooms: Vec<Room>,
    chunks: Vec<Vec<u8>>,
    spare: Vec<Vec<u8>>,
    bytes: usize,
}

#[derive(Clone, Copy, Default)]
struct Room {
    chunk: u32,
    at: u32,
    bytes: u32,
}

impl Overlay {
    pub(super) fn after(before: WriteNumber) -> Self {
        Self { before, ..Self::default() }
    }

    /// The number of the last write.
    pub(super) fn last(&self) -> WriteNumber {
        self.before + self.writes() as u64
    }

    /// Returns the number of writes, including repeated writes of a key.
    pub(super) fn writes(&self) -> usize {
        self.rooms.len()
    }

    /// Returns the memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + size_of_val(&self.rooms[..])
    }

    /// Returns an upper bound on the size of the rows in a redo file.
    pub(super) fn row_bytes(&self) -> usize {
        self.bytes
    }

    /// Appends a write. `replaced` is the number of the previous write of the same key.
    pub(super) fn push(&mut self, row: StoredRow<'_>, replaced: Option<WriteNumber>) {
        let earlier = replaced.and_then(|number| number.checked_sub(self.before + 1));
        let bytes = row_bytes(row);
        let room = match earlier.map(|nth| std::mem::take(&mut self.rooms[nth as usize])) {
            Some(room) if bytes <= room.bytes as usize => room,
            // The row has grown and will probably grow again.
            Some(_) => self.new_room(bytes + bytes / 4),
            None => self.new_room(bytes),
        };
        put_row(&mut self.chunks[room.chunk as usize][room.at as usize..], row);
        self.rooms.push(room);
    }

    fn new_room(&mut self, bytes: usize) -> Room {
        // A large row gets a dedicated chunk, while small rows keep filling earlier chunks.
        let has_room =
            |nth: &usize| self.chunks[*nth].len() + bytes <= self.chunks[*nth].capacity();
        let chunk = (0..self.chunks.len()).rev().take(16).find(has_room).unwrap_or_else(|| {
            self.chunks.push(if bytes > CHUNK_BYTES / 4 {
                Vec::with_capacity(bytes)
            } else {
                self.spare.pop().unwrap_or_else(|| Vec::with_capacity(CHUNK_BYTES))
            });
            self.chunks.len() - 1
        });
        let at = self.chunks[chunk].len();
        self.chunks[chunk].resize(at + bytes, 0);
        self.bytes += bytes;
        Room { chunk: chunk as u32, at: at as u32, bytes: bytes as u32 }
    }

    /// Moves all writes into the returned overlay, leaving `self` empty.
    pub(super) fn freeze(&mut self) -> Self {
        let next = Self { spare: std::mem::take(&mut self.spare), ..Self::after(self.last()) };
        std::mem::replace(self, next)
    }

    /// Recycles the chunks of an overlay that was written to disk.
    pub(super) fn reuse(&mut self, written: &mut Self) {
        let chunks = written.chunks.extract_if(.., |chunk| chunk.capacity() == CHUNK_BYTES);
        self.spare.extend(chunks.take(SPARE_CHUNKS_MAX - self.spare.len()));
        self.spare.iter_mut().for_each(Vec::clear);
    }

    /// Returns the latest write of each key, in key order.
    pub(super) fn sorted(&self) -> impl Iterator<Item = StoredRow<'_>> {
        let row = |room: &Room| {
            let mut stored = &self.chunks[room.chunk as usize][room.at as usize..];
            take_row(&mut stored).expect("a slot begins with a row")
        };
        let rooms = self.rooms.iter().filter(|room| room.bytes > 0);
        let mut rooms: Vec<_> = rooms.map(|room| (key_start(row(room).0), room)).collect();
        rooms.sort_unstable_by(|a, b| a.0.cmp(&b.0).then_with(|| row(a.1).0.cmp(row(b.1).0)));
        rooms.into_iter().map(move |(_, room)| row(room))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_that_keeps_growing_takes_a_few_times_its_size() {
        let mut overlay = Overlay::after(7);
        let value = vec![1; 100_000];
        overlay.push((b"b", None), Some(7));
        for len in (0..=value.len()).step_by(100) {
            overlay.push((b"a", Some(&value[..len])), (len > 0).then(|| overlay.last()));
        }
        assert!(overlay.sorted().eq([(&b"a"[..], Some(&value[..])), (b"b", None)]));
        assert!(overlay.bytes() < 7 * value.len(), "{}", overlay.bytes());
    }
}
