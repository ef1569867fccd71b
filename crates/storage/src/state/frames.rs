//! The rows of a base file, read frame by frame on demand and cached while there is memory.
//!
//! A base never changes. Every frame has a checksum, which is compared at each read. In addition,
//! the whole file is read at open, or [soon after](super::base_index). So damage is found then, or
//! by the first read that meets it.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;

use super::base::BaseInfo;
use super::directory::{Directory, Place};
use super::error::{RowsError, StateError};
use super::files::remove_later;
use super::filter::hash;
use super::frame::{CachedRows, Frame, FrameRows};
use super::memory::Memory;
use super::packed::{Packed, Row};
use super::page::Page;
use super::row_file::{Reader, check_frame, packed, read_frame, rows_in_frame};
use super::sorted::Sorted;
use crate::disk::{Disk, DiskFile};

/// Whether a read may wait for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    Disk,
    /// [`RowsError::Waits`] if the rows are not cached.
    Memory,
}

/// A read drops at most this many other frames, so that it never takes long.
const DROPPED_BY_READ_MAX: usize = 64;

/// The rows of one base file; empty before there is a base.
#[derive(Default)]
pub(super) struct Frames {
    file: Option<(Arc<dyn DiskFile>, BaseInfo)>,
    frames: Directory<Frame>,
    raw_bytes: usize,
    memory: Arc<Memory>,
    /// The cached frames. Eviction checks the first one next.
    held: Mutex<VecDeque<Place>>,
    /// Bytes of cached rows that were dropped because the changes replace them.
    replaced_bytes: AtomicUsize,
    /// The first frame that has not been read since the start.
    unchecked: Mutex<Option<Place>>,
    index_file: OnceLock<(Arc<dyn Disk>, PathBuf)>,
    is_distrusted: AtomicBool,
}

/// Wrapping sum of the digests of all rows in these frames.
pub(super) fn digest(frames: &Directory<Frame>) -> u128 {
    frames.parts().fold(0, |sum, frame| sum.wrapping_add(frame.summary.digest))
}

impl Frames {
    /// The frames of a base that was just written.
    pub(super) fn of(
        file: Arc<dyn DiskFile>,
        info: BaseInfo,
        frames: Directory<Frame>,
        memory: &Arc<Memory>,
    ) -> Self {
        let raw_bytes = frames.parts().map(|frame| frame.summary.place.raw).sum();
        let (file, memory) = (Some((file, info)), Arc::clone(memory));
        Self { file, frames, raw_bytes, memory, ..Self::default() }
    }

    /// The frames of an open base, if they have its digest.
    pub(super) fn of_file(
        reader: &Reader,
        frames: Directory<Frame>,
        memory: &Arc<Memory>,
    ) -> Result<Self, StateError> {
        reader.head().marker.check(digest(&frames))?;
        Ok(Self::of(Arc::clone(reader.file()), BaseInfo::of(reader), frames, memory))
    }

    /// Reads a whole base, passes each row's key and digest to `each`, and checks the end of the
    /// file and the sum of the digests.
    pub(super) fn read(
        mut reader: Reader,
        memory: &Arc<Memory>,
        mut each: impl FnMut(&[u8], u128),
    ) -> Result<Self, StateError> {
        let (mut frames, mut rows) = (Directory::default(), FrameRows::default());
        while reader.visit_rows(|_, key, value| each(key, rows.add(key, value.unwrap_or(&[]))))? {
            if let Some((edge, summary)) = rows.finish(reader.place()) {
                frames.insert(edge, Frame::new(summary, false));
            }
        }
        Self::of_file(&reader, frames, memory)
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

    pub(super) fn frames(&self) -> &Directory<Frame> {
        &self.frames
    }

    /// Uncompressed size of its rows, in bytes.
    pub(super) fn raw_bytes(&self) -> usize {
        self.raw_bytes
    }

    /// The same base, whose frames [`Frames::check_next`] has yet to read.
    pub(super) fn unchecked(self) -> Self {
        Self { unchecked: Mutex::new(self.frames.find(b"")), ..self }
    }

    pub(super) fn is_unchecked(&self) -> bool {
        self.unchecked.lock().is_some()
    }

    /// Compares the checksums of about this many more bytes.
    pub(super) fn check_next(&self, mut bytes: usize) -> Result<(), RowsError> {
        let Some(first) = *self.unchecked.lock() else { return Ok(()) };
        let mut rest = self.frames.from(self.frames.edge(first));
        while bytes > 0
            && let Some(at) = rest.next()
        {
            bytes = bytes.saturating_sub(self.stored(&self.frames[at])?.len());
        }
        *self.unchecked.lock() = rest.next();
        Ok(())
    }

    pub(super) fn may_get_index(&self) -> bool {
        self.index_file.get().is_none() && !self.is_distrusted.load(Ordering::SeqCst)
    }

    pub(super) fn note_index(&self, disk: Arc<dyn Disk>, path: PathBuf) {
        self.index_file.get_or_init(|| (disk, path));
        if self.is_distrusted.load(Ordering::SeqCst) {
            self.distrust();
        }
    }

    /// Makes the next start read and check all rows.
    pub(super) fn distrust(&self) {
        self.is_distrusted.store(true, Ordering::SeqCst);
        if let Some((disk, path)) = self.index_file.get() {
            remove_later(disk.as_ref(), path);
        }
    }

    /// Reads a frame from the file. `open` must check it.
    fn fetch<T>(
        &self,
        frame: &Frame,
        open: impl FnOnce(Bytes) -> Result<T, RowsError>,
    ) -> Result<T, RowsError> {
        let Some((file, _)) = &self.file else { return Err(RowsError::Damaged("no base")) };
        let stored = read_frame(file.as_ref(), frame.summary.place);
        stored.and_then(open).inspect_err(|_| self.distrust())
    }

    /// The frame's bytes as stored in the file.
    pub(super) fn stored(&self, frame: &Frame) -> Result<Bytes, RowsError> {
        self.fetch(frame, |stored| check_frame(&stored).map(|()| stored))
    }

    /// A copy of the frame's rows, which is not cached. Replaced rows may be missing.
    pub(super) fn peek(&self, frame: &Frame) -> Result<Packed, RowsError> {
        let cached = frame.cached.read().as_ref().map(|cached| cached.rows.clone());
        cached.map_or_else(|| self.fetch(frame, |stored| packed(&rows_in_frame(&stored)?)), Ok)
    }

    /// Calls `read` with the frame's rows, and caches them while there is memory.
    fn with_rows<T>(
        &self,
        at: Place,
        reach: Reach,
        read: impl FnOnce(&Packed) -> T,
    ) -> Result<T, RowsError> {
        let frame = &self.frames[at];
        frame.used.store(true, Ordering::Relaxed);
        if let Some(cached) = &*frame.cached.read() {
            return Ok(read(&cached.rows));
        }
        if reach == Reach::Memory {
            return Err(RowsError::Waits);
        }
        // Without the lock, so that nobody waits for the disk on behalf of another thread.
        let cached = CachedRows::new(self.peek(frame)?, &self.memory);
        let found = read(&cached.rows);
        self.hold(at, cached);
        self.make_room(DROPPED_BY_READ_MAX);
        Ok(found)
    }

    fn hold(&self, at: Place, cached: CachedRows) {
        let earlier = self.frames[at].cached.write().replace(cached);
        if earlier.is_none() {
            self.held.lock().push_back(at);
        }
    }

    /// Takes over the cached frames of the base before, where they have the same rows.
    pub(super) fn take_cached_from(&self, older: &Self) {
        let held = std::mem::take(&mut *older.held.lock());
        for old in held {
            let Some(at) = self.frames.find(older.frames.edge(old)) else { return };
            let (old, new) = (&older.frames[old], &self.frames[at]);
            let is_same = |cached: &mut CachedRows| {
                (old.summary.digest, cached.rows.len() as u64)
                    == (new.summary.digest, new.summary.rows)
            };
            if let Some(cached) = old.cached.write().take_if(is_same) {
                new.used.store(false, Ordering::Relaxed);
                self.hold(at, cached);
            }
        }
    }

    /// Caches the frames of a new base whose rows were in use in the old one.
    pub(super) fn warm_up(&self, go_on: impl Fn() -> bool) -> Result<(), RowsError> {
        for at in self.frames.from(b"").take_while(|_| go_on()) {
            let frame = &self.frames[at];
            if frame.used.load(Ordering::Relaxed) && frame.cached.read().is_none() {
                if self.memory.has_room(frame.summary.place.raw) {
                    self.with_rows(at, Reach::Disk, |_| ())?;
                }
                frame.used.store(false, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Drops up to `most` cached frames that were not read lately, if memory is short.
    pub(super) fn make_room(&self, mut most: usize) {
        // At most two rounds: the first one may only reset the `used` flags.
        let rounds = 2 * self.held.lock().len();
        for _ in 0..rounds {
            if most == 0 || self.memory.has_room(0) {
                return;
            }
            let Some(at) = self.held.lock().pop_front() else { return };
            let frame = &self.frames[at];
            if frame.used.swap(false, Ordering::Relaxed) {
                self.held.lock().push_back(at);
            } else {
                *frame.cached.write() = None;
                most -= 1;
            }
        }
    }

    /// Drops cached rows that `changes` replace, so that a row in use is in memory only once.
    /// `written` is their newest part. The next base must contain all of these changes.
    pub(super) fn thin_out(&self, written: &Sorted, changes: &Sorted) {
        let (mut rows, mut key) = (written.from(b"").peekable(), Vec::new());
        while let Some(at) = rows.peek().and_then(|row| self.frames.find(row.key_in(&mut key))) {
            let end = self.frames.end(at);
            let writes = std::iter::from_fn(|| rows.next_if(|row| row.is_before(end))).count();
            let freed = self.frames[at].thin_out(writes, changes);
            self.replaced_bytes.fetch_add(freed, Ordering::Relaxed);
        }
    }

    /// The memory that [`Frames::thin_out`] has freed.
    pub(super) fn replaced_bytes(&self) -> usize {
        self.replaced_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn get(&self, key: &[u8], reach: Reach) -> Result<Option<Bytes>, RowsError> {
        let may_have = |at: &Place| self.frames[*at].summary.keys.may_have(hash(key));
        let Some(at) = self.frames.find(key).filter(may_have) else { return Ok(None) };
        self.with_rows(at, reach, |rows| rows.get(key).flatten().map(Bytes::copy_from_slice))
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
        for at in self.frames.from(from) {
            if page.is_full() || self.frames.edge(at) >= to {
                break;
            }
            self.with_rows(at, reach, |rows| {
                let found = rows.rows_from(rows.find(from).unwrap_or_else(|at| at));
                page.fill(found.take_while(|row| row.cmp_key(to).is_lt()).map(Row::to_write));
            })?;
        }
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use jeton_core::tables::digest::row_digest;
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
            assert!(state.inner.memory.has_room(0));
            let held = state.layers().base().held.lock().len();
            assert!((1..40).contains(&held), "{held} frames of 16 KiB are in memory");
        }
    }

    #[test]
    fn replaced_rows_leave_memory_unless_the_base_that_is_being_built_needs_them() {
        let disk = Arc::new(MemDisk::new());
        let (state, _) = State::open(disk, Path::new("/state"), StateOptions::default()).unwrap();
        let (mut model, mut index) = (BTreeMap::new(), 0);
        let mut write = |every: usize| {
            index += 1;
            let mut changes = state.begin().unwrap();
            for number in (0..=255).step_by(every) {
                let (key, value) = (vec![0x50, number], vec![index as u8; 300]);
                model.insert(Bytes::from(key.clone()), Bytes::from(value.clone()));
                changes.put(key, value);
            }
            let digests = model.iter().map(|(key, value)| row_digest(key, value));
            let rows = digests.fold(0, u128::wrapping_add);
            changes.commit(Marker { index, rows, opaque: Bytes::new() });
            state.checkpoint(&|_| Ok(())).unwrap();
            Vec::from_iter(model.clone())
        };
        let all = || state.view().scan(&[0x50], &[0x51], 999).unwrap();
        let rows = write(1);
        state.build_base().unwrap();
        assert_eq!(all(), rows);
        assert_eq!(write(2), all());
        let freed = state.layers().base().replaced_bytes();
        assert!(freed > 100 * 300, "{freed}");

        let marker = state.marker().unwrap();
        state.inner.layers.write().seal(&marker);
        let rows = write(1);
        state.build_base().unwrap();
        assert_eq!(all(), rows);
    }
}
