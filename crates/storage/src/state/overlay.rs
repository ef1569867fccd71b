//! The writes since the last checkpoint, as the next redo file needs them. No reader looks here.
//!
//! Writes are appended in the file's format, and sorted only by the checkpoint. A write takes the
//! place of an earlier one with its key, so a busy row fills neither the memory nor the file.

use super::directory::key_start;
use super::packed::WriteNumber;
use super::row_file::{StoredRow, put_row, row_bytes, take_row};

const CHUNK_BYTES: usize = 64 << 10;
/// Chunks that are kept for the next overlay. New memory would cost a page fault for every few
/// writes.
const SPARE_CHUNKS_MAX: usize = 256;

/// Writes with consecutive numbers.
#[derive(Default)]
pub(super) struct Overlay {
    /// The number of the last write before this overlay.
    before: WriteNumber,
    /// For each write; empty if a later one has replaced it.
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

    /// Repeated writes of one key all count.
    pub(super) fn writes(&self) -> usize {
        self.rooms.len()
    }

    /// Bytes of memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + size_of_val(&self.rooms[..])
    }

    /// The size of its rows in a file, at most.
    pub(super) fn row_bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the next write. `replaced` is the last one with that key.
    pub(super) fn push(&mut self, row: StoredRow<'_>, replaced: Option<WriteNumber>) {
        let earlier = replaced.and_then(|number| number.checked_sub(self.before + 1));
        let bytes = row_bytes(row);
        let room = match earlier.map(|nth| std::mem::take(&mut self.rooms[nth as usize])) {
            Some(room) if bytes <= room.bytes as usize => room,
            // It will probably grow again.
            Some(_) => self.new_room(bytes + bytes / 4),
            None => self.new_room(bytes),
        };
        put_row(&mut self.chunks[room.chunk as usize][room.at as usize..], row);
        self.rooms.push(room);
    }

    fn new_room(&mut self, bytes: usize) -> Room {
        // A large row gets a chunk of its own. Small ones go on in the chunk before that.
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

    /// Takes all writes so far.
    pub(super) fn freeze(&mut self) -> Self {
        let next = Self { spare: std::mem::take(&mut self.spare), ..Self::after(self.last()) };
        std::mem::replace(self, next)
    }

    /// Takes memory of an overlay that is no longer needed.
    pub(super) fn reuse(&mut self, written: &mut Self) {
        let chunks = written.chunks.extract_if(.., |chunk| chunk.capacity() == CHUNK_BYTES);
        self.spare.extend(chunks.take(SPARE_CHUNKS_MAX - self.spare.len()));
        self.spare.iter_mut().for_each(Vec::clear);
    }

    /// The last write of each key, in order of key.
    pub(super) fn sorted(&self) -> impl Iterator<Item = StoredRow<'_>> {
        let row = |room: &Room| {
            let mut stored = &self.chunks[room.chunk as usize][room.at as usize..];
            take_row(&mut stored).expect("a room begins with a row")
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
