//! The rows of a base file, read frame by frame on demand and cached while there is memory.
//!
//! A base never changes. Every frame has a checksum, which is compared at each read. In addition,
//! the whole file is read at open. So damage is found then, or by the first read that meets it.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use jeton_core::tables::digest::row_digest;
use parking_lot::Mutex;

use super::base::BaseInfo;
use super::error::{RowsError, StateError};
use super::filter::{Filter, hash};
use super::first_keys::Edges;
use super::memory::Memory;
use super::packed::{Packed, Row};
use super::page::Page;
use super::row_file::{BASE_FRAME_BYTES, FramePlace, Reader, packed, read_frame, rows_in_frame};
use crate::disk::DiskFile;

/// Whether a read may wait for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    Disk,
    /// [`RowsError::Waits`] if the rows are not cached.
    Memory,
}

/// Memory of a cached frame in addition to its bytes.
const HELD_COST: usize = 64;

/// A frame with no more rows is not split, however large they are.
const FEW_ROWS: u64 = 64;

/// The rows of a cached frame.
struct CachedRows {
    rows: Arc<Packed>,
    memory: Arc<Memory>,
}

impl CachedRows {
    fn new(rows: Arc<Packed>, memory: &Arc<Memory>) -> Self {
        memory.take(rows.bytes() + HELD_COST);
        Self { rows, memory: Arc::clone(memory) }
    }
}

impl Drop for CachedRows {
    fn drop(&mut self) {
        self.memory.give_back(self.rows.bytes() + HELD_COST);
    }
}

/// Summary of a frame's rows, collected while they are written or read.
pub(super) struct FrameRows {
    edge: Box<[u8]>,
    hashes: Vec<u64>,
    digest: u128,
}

impl FrameRows {
    /// An empty summary; `first` is the key of the first row to come.
    pub(super) fn new(first: &[u8]) -> Self {
        Self { edge: first.into(), hashes: Vec::new(), digest: 0 }
    }

    /// Adds one row.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.hashes.push(hash(key));
        self.digest = self.digest.wrapping_add(row_digest(key, value));
    }
}

/// Information about a frame that is available without reading it.
pub(super) struct Frame {
    /// The first key.
    pub(super) edge: Box<[u8]>,
    pub(super) place: FramePlace,
    pub(super) rows: u64,
    /// Filter for the keys that the frame may contain.
    keys: Arc<Filter>,
    /// Wrapping sum of its rows' digests.
    pub(super) digest: u128,
    held: Mutex<Option<CachedRows>>,
    /// Whether its rows were read since the last check by eviction.
    used: AtomicBool,
}

impl Frame {
    /// A frame of rows that were just written or read.
    pub(super) fn new(rows: FrameRows, place: FramePlace) -> Self {
        let FrameRows { edge, hashes, digest } = rows;
        let (rows, keys) = (hashes.len() as u64, Arc::new(Filter::of(&hashes)));
        let (held, used) = (Mutex::new(None), AtomicBool::new(false));
        Self { edge, place, rows, keys, digest, held, used }
    }

    /// Caches its rows.
    pub(super) fn hold(&self, rows: Packed, memory: &Arc<Memory>) {
        *self.held.lock() = Some(CachedRows::new(Arc::new(rows), memory));
    }

    /// The same frame at another position, in another file.
    pub(super) fn moved(&self, at: u64) -> Self {
        let held = self.held.lock();
        let shared =
            held.as_ref().map(|held| CachedRows::new(Arc::clone(&held.rows), &held.memory));
        Self {
            edge: self.edge.clone(),
            place: FramePlace { at, ..self.place },
            rows: self.rows,
            keys: Arc::clone(&self.keys),
            digest: self.digest,
            held: Mutex::new(shared),
            used: AtomicBool::new(false),
        }
    }

    /// Whether the frame has a normal size, so that it can be copied unchanged. Frames of other
    /// releases may have another size, and so may frames that lost many rows. A frame that is large
    /// because one of its few rows is would only get the same size again.
    pub(super) fn is_well_sized(&self) -> bool {
        let is_small_enough = self.place.raw <= BASE_FRAME_BYTES * 4 || self.rows <= FEW_ROWS;
        self.place.raw >= BASE_FRAME_BYTES / 4 && is_small_enough
    }
}

/// The rows of one base file; empty before there is a base.
pub(super) struct Frames {
    file: Option<(Arc<dyn DiskFile>, BaseInfo)>,
    frames: Vec<Frame>,
    edges: Edges,
    memory: Arc<Memory>,
    /// Indexes of the cached frames. Eviction checks the first one next.
    held: Mutex<VecDeque<usize>>,
}

impl Frames {
    /// Creates an instance without a base.
    pub(super) fn none(memory: Arc<Memory>) -> Self {
        let (frames, edges, held) = (Vec::new(), Edges::default(), Mutex::default());
        Self { file: None, frames, edges, memory, held }
    }

    /// The frames of a base that was just written or read.
    pub(super) fn of(
        file: Arc<dyn DiskFile>,
        info: BaseInfo,
        frames: Vec<Frame>,
        memory: Arc<Memory>,
    ) -> Self {
        let is_held = |at: &usize| frames[*at].held.lock().is_some();
        let held = Mutex::new((0..frames.len()).filter(is_held).collect());
        let edges = Edges::of(frames.iter().map(|frame| &*frame.edge));
        Self { file: Some((file, info)), frames, edges, memory, held }
    }

    /// Reads a whole base, passes each row to `each`, and checks the end of the file and the
    /// digest.
    pub(super) fn read(
        mut reader: Reader,
        memory: &Arc<Memory>,
        each: &mut dyn FnMut(&Bytes, &Bytes),
    ) -> Result<Self, StateError> {
        let (mut frames, mut sum) = (Vec::new(), 0_u128);
        while let Some(page) = reader.next_rows()? {
            let Some((first, _)) = page.first() else { continue };
            let mut rows = FrameRows::new(first);
            for (key, value) in &page {
                let Some(value) = value else { continue };
                rows.add(key, value);
                each(key, value);
            }
            sum = sum.wrapping_add(rows.digest);
            frames.push(Frame::new(rows, reader.place()));
        }
        let marker = reader.head().marker.clone();
        marker.check(sum)?;
        let (path, bytes) = (reader.path().to_owned(), reader.file_bytes());
        let info = BaseInfo { marker, path, bytes };
        Ok(Self::of(Arc::clone(reader.file()), info, frames, Arc::clone(memory)))
    }

    /// The same base after its file was renamed.
    pub(super) fn moved(mut self, file: Arc<dyn DiskFile>, path: PathBuf) -> Self {
        if let Some((old, info)) = &mut self.file {
            (*old, info.path) = (file, path);
        }
        self
    }

    pub(super) fn info(&self) -> Option<&BaseInfo> {
        self.file.as_ref().map(|(_, info)| info)
    }

    pub(super) fn frames(&self) -> &[Frame] {
        &self.frames
    }

    /// Uncompressed size of its rows, in bytes.
    pub(super) fn raw_bytes(&self) -> usize {
        self.frames.iter().map(|frame| frame.place.raw).sum()
    }

    /// The frame's bytes as stored in the file.
    pub(super) fn stored(&self, frame: &Frame) -> Result<Bytes, RowsError> {
        let Some((file, _)) = &self.file else { return Err(RowsError::Damaged("no base")) };
        read_frame(file.as_ref(), frame.place)
    }

    /// Returns the frame's rows, and whether to keep them in memory: true if they are cached and
    /// were read since this base was written. Rows read from the file here are not cached.
    pub(super) fn peek(&self, frame: &Frame) -> Result<(Arc<Packed>, bool), RowsError> {
        let held = frame.held.lock().as_ref().map(|held| Arc::clone(&held.rows));
        match held {
            Some(rows) => Ok((rows, frame.used.load(Ordering::Relaxed))),
            None => Ok((self.unpack(frame)?, false)),
        }
    }

    fn unpack(&self, frame: &Frame) -> Result<Arc<Packed>, RowsError> {
        Ok(Arc::new(packed(&rows_in_frame(&self.stored(frame)?)?)?))
    }

    /// Returns the frame's rows and caches them while there is memory.
    fn load(&self, at: usize, reach: Reach) -> Result<Arc<Packed>, RowsError> {
        let frame = &self.frames[at];
        frame.used.store(true, Ordering::Relaxed);
        let rows = {
            // Locked while another thread reads the frame from the disk.
            let mut held = match reach {
                Reach::Disk => frame.held.lock(),
                Reach::Memory => frame.held.try_lock().ok_or(RowsError::Waits)?,
            };
            if let Some(held) = held.as_ref() {
                return Ok(Arc::clone(&held.rows));
            }
            if reach == Reach::Memory {
                return Err(RowsError::Waits);
            }
            let rows = self.unpack(frame)?;
            *held = Some(CachedRows::new(Arc::clone(&rows), &self.memory));
            rows
        };
        self.held.lock().push_back(at);
        self.make_room();
        Ok(rows)
    }

    /// Drops cached frames that were not read lately, if memory is short.
    pub(super) fn make_room(&self) {
        // At most two rounds: the first one may only reset the `used` flags.
        let rounds = 2 * self.held.lock().len();
        for _ in 0..rounds {
            if !self.memory.is_short() {
                return;
            }
            let Some(at) = self.held.lock().pop_front() else { return };
            let frame = &self.frames[at];
            if frame.used.swap(false, Ordering::Relaxed) {
                self.held.lock().push_back(at);
            } else {
                *frame.held.lock() = None;
            }
        }
    }

    fn frame_of(&self, key: &[u8]) -> usize {
        self.edges.part_of(key, |at| &self.frames[at].edge)
    }

    pub(super) fn get(&self, key: &[u8], reach: Reach) -> Result<Option<Bytes>, RowsError> {
        let at = self.frame_of(key);
        if !self.frames.get(at).is_some_and(|frame| frame.keys.may_have(hash(key))) {
            return Ok(None);
        }
        let rows = self.load(at, reach)?;
        Ok(rows.get(key).flatten().map(Bytes::copy_from_slice))
    }

    /// Returns a page of up to `rows_max` rows with `from <= key < to`, ascending.
    pub(super) fn page(
        &self,
        from: &[u8],
        to: &[u8],
        rows_max: usize,
        reach: Reach,
    ) -> Result<Page, RowsError> {
        let mut page = Page::of(rows_max, []);
        for (at, frame) in self.frames.iter().enumerate().skip(self.frame_of(from)) {
            if page.is_full() || *frame.edge >= *to {
                break;
            }
            let rows = self.load(at, reach)?;
            let found = rows.rows_from(rows.find(from).unwrap_or_else(|at| at));
            page.fill(found.take_while(|row| row.cmp_key(to).is_lt()).map(Row::to_write));
        }
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use jeton_core::tables::{ReadTables as _, Tables as _};

    use super::*;
    use crate::disk::MemDisk;
    use crate::state::{Marker, State, StateOptions};

    #[test]
    fn rows_that_memory_does_not_hold_are_read_and_memory_keeps_its_bound() {
        const ROWS: u64 = 8_000;
        let options = StateOptions { memory_bytes: 256 << 10, ..StateOptions::default() };
        let disk = Arc::new(MemDisk::new());
        let (state, _) = State::open(disk, Path::new("/state"), options).unwrap();
        let row = |number: u64| {
            let key = [[0x50].as_slice(), &number.to_be_bytes()].concat();
            (key, number.to_le_bytes().repeat(32))
        };
        let mut changes = state.begin().unwrap();
        let digests = (0..ROWS).map(|number| {
            let (key, value) = row(number);
            changes.put(key.clone(), value.clone());
            row_digest(&key, &value)
        });
        let rows = digests.fold(0, u128::wrapping_add);
        changes.commit(Marker { index: 1, rows, opaque: Bytes::new() });
        state.checkpoint(&|_| Ok(())).unwrap();
        assert!(state.wants_base(), "the changes take more than their part of the memory");
        state.build_base().unwrap();
        for round in 0..2 {
            for number in 0..ROWS {
                // Neighbours are far apart.
                let (key, value) = row(number * 4_999 % ROWS);
                assert_eq!(state.view().get(&key).unwrap().unwrap(), value, "round {round}");
            }
            assert!(!state.inner.memory.is_short());
            let held = state.layers().base().held.lock().len();
            assert!((1..40).contains(&held), "{held} frames of 16 KiB are in memory");
        }
    }
}
