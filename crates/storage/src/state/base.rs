//! Base files: the whole state at one index, compressed and checksummed, in order of key.
//!
//! Reads use the base file for rows that no newer layer has. Followers receive it, and backups are
//! made from it. A new base is built from the last one and the changes since; unchanged frames are
//! copied as they are. The digests of all rows must match the sum that the state machine counted.

use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use jeton_core::tables::digest::row_digest;

use super::directory::Directory;
use super::error::StateError;
use super::files::{base_path, remove_later};
use super::frame::{Frame, FrameRows};
use super::frames::{self, Frames};
use super::marker::Marker;
use super::memory::Memory;
use super::packed::Row;
use super::row_file::{BASE_FRAME_BYTES, Head, Kind, Reader, Writer};
use super::sorted::Sorted;
use crate::disk::{Disk, DiskFile, tmp_path};

/// A base file on this node's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseInfo {
    /// The marker of the state in the file.
    pub marker: Marker,
    /// Path of the file. A newer base replaces it, but readers that have opened it can continue.
    pub path: PathBuf,
    /// Length of the file.
    pub bytes: u64,
}

impl BaseInfo {
    pub(super) fn of(base: &Reader) -> Self {
        let (marker, path) = (base.head().marker.clone(), base.path().to_owned());
        Self { marker, path, bytes: base.file_bytes() }
    }
}

/// Reads the rows of a base file in order of key.
pub struct BaseReader {
    reader: Reader,
}

impl BaseReader {
    /// Opens a base file and checks its head. The rest is checked while it is read.
    ///
    /// # Errors
    /// [`StateError`] if it can't be read, or is damaged.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Self, StateError> {
        Ok(Self { reader: Reader::open(disk, path, Kind::Base)? })
    }

    /// The marker of the state in the file.
    #[must_use]
    pub fn marker(&self) -> &Marker {
        &self.reader.head().marker
    }

    /// Returns the next rows; `None` after the last, and only if the whole file was intact.
    ///
    /// # Errors
    /// [`StateError`] if it can't be read, or is damaged.
    pub fn next_rows(&mut self) -> Result<Option<Vec<(Bytes, Bytes)>>, StateError> {
        self.reader.next_page()
    }

    /// Reads a whole base file and compares its rows' digest with the marker's. Returns the number
    /// of rows.
    ///
    /// # Errors
    /// [`StateError`] if it can't be read, or is damaged.
    pub fn verify(disk: &dyn Disk, path: &Path) -> Result<u64, StateError> {
        let mut reader = Self::open(disk, path)?;
        let (mut rows, mut sum) = (0, 0_u128);
        while let Some(page) = reader.next_rows()? {
            for (key, value) in &page {
                sum = sum.wrapping_add(row_digest(key, value));
                rows += 1;
            }
        }
        reader.marker().check(sum)?;
        Ok(rows)
    }
}

/// Reads the description of a base from its head.
pub(super) fn info(disk: &dyn Disk, path: &Path) -> Result<BaseInfo, StateError> {
    Ok(BaseInfo::of(&Reader::open(disk, path, Kind::Base)?))
}

/// Writes the base at `marker`, from an older base and the changes since. Calls `go_on` for each
/// frame, and returns `None` if it returned false.
pub(super) fn write(
    disk: &dyn Disk,
    dir: &Path,
    marker: &Marker,
    older: &Frames,
    changes: &Sorted,
    memory: &Arc<Memory>,
    go_on: &dyn Fn() -> Result<bool, StateError>,
) -> Result<Option<Frames>, StateError> {
    let path = base_path(dir, marker.index);
    let mut making = BaseBuilder::new(disk, &path, marker)?;
    match making.write(older, changes, go_on) {
        Ok(true) => {}
        Ok(false) => return making.writer.abandon().map(|()| None),
        Err(error) => {
            remove_later(disk, &tmp_path(&path));
            return Err(error);
        }
    }
    let (file, info, frames) = making.finish(&path, marker)?;
    Ok(Some(Frames::of(file, info, frames, memory)))
}

/// Writes the base at `marker` from pages of rows, with newer changes above them. An empty page is
/// the last one.
pub(super) fn write_pages(
    disk: &dyn Disk,
    dir: &Path,
    marker: &Marker,
    next_page: &mut dyn FnMut() -> Result<Vec<(Bytes, Bytes)>, StateError>,
    changes: &Sorted,
) -> Result<(), StateError> {
    let path = base_path(dir, marker.index);
    let mut making = BaseBuilder::new(disk, &path, marker)?;
    let mut news = changes.from(b"").peekable();
    loop {
        let page = next_page()?;
        let last = page.last().map(|(key, _)| key.clone());
        let olds = page.iter().map(|(key, value)| Row::new(key, Some(value)));
        let inside = |new: &Row<'_>| last.as_ref().is_none_or(|last| new.cmp_key(last).is_le());
        making.merge(olds, &mut news, &inside)?;
        if last.is_none() {
            break;
        }
    }
    making.close()?;
    making.finish(&path, marker).map(drop)
}

/// A finished base: its file, its description and its frames.
type FinishedBase = (Arc<dyn DiskFile>, BaseInfo, Directory<Frame>);

struct BaseBuilder<'d> {
    writer: Writer<'d>,
    frames: Directory<Frame>,
    open: FrameRows,
    /// The open frame contains recently read rows.
    wanted: bool,
    /// The key of the current row.
    key: Vec<u8>,
}

impl<'d> BaseBuilder<'d> {
    fn new(disk: &'d dyn Disk, path: &Path, marker: &Marker) -> Result<Self, StateError> {
        let head = Head { marker: marker.clone(), previous: None };
        let writer = Writer::create(disk, path, Kind::Base, &head)?;
        let (frames, key) = (Directory::default(), Vec::new());
        Ok(Self { writer, frames, open: FrameRows::default(), wanted: false, key })
    }

    /// Finishes the file, if the digest of its rows is correct.
    fn finish(self, path: &Path, marker: &Marker) -> Result<FinishedBase, StateError> {
        if let Err(error) = marker.check(frames::digest(&self.frames)) {
            self.writer.abandon()?;
            return Err(error);
        }
        let file = Arc::clone(self.writer.file());
        let bytes = self.writer.finish()?;
        let info = BaseInfo { marker: marker.clone(), path: path.to_owned(), bytes };
        Ok((file, info, self.frames))
    }

    /// Writes all rows. Returns false if `go_on` stopped it.
    fn write(
        &mut self,
        older: &Frames,
        changes: &Sorted,
        go_on: &dyn Fn() -> Result<bool, StateError>,
    ) -> Result<bool, StateError> {
        let mut news = changes.from(b"").peekable();
        let frames = older.frames();
        for at in frames.from(b"") {
            if !go_on()? {
                return Ok(false);
            }
            let (frame, end) = (&frames[at], frames.end(at));
            let wanted = frame.used.load(Ordering::Relaxed) && frame.cached.read().is_some();
            let inside = |row: &Row<'_>| row.is_before(end);
            let changed = news.peek().is_some_and(inside);
            if !changed && self.open.is_empty() && frame.summary.is_well_sized() {
                let mut summary = frame.summary.clone();
                summary.place.at = self.writer.push_frame(&older.stored(frame)?, summary.rows)?;
                self.frames.insert(frames.edge(at).into(), Frame::new(summary, wanted));
                continue;
            }
            let rows = older.peek(frame)?;
            // The new frame also contains the rest of the previous one, so it is wanted if either
            // was.
            self.wanted = wanted || self.wanted && !self.open.is_empty();
            self.merge(rows.rows_from(0), &mut news, &inside)?;
            // Close the frame here, so that the following frames can be copied as they are.
            if self.writer.open_bytes() >= BASE_FRAME_BYTES / 2 {
                self.close()?;
            }
        }
        for (nth, new) in news.enumerate() {
            if nth % 1_024 == 0 && !go_on()? {
                return Ok(false);
            }
            self.push(&new)?;
        }
        self.close()?;
        Ok(true)
    }

    /// Writes older rows, merged with the newer ones that are `inside` the frame.
    fn merge<'r, 'n>(
        &mut self,
        olds: impl Iterator<Item = Row<'r>>,
        news: &mut Peekable<impl Iterator<Item = Row<'n>>>,
        inside: &dyn Fn(&Row<'_>) -> bool,
    ) -> Result<(), StateError> {
        let (mut olds, mut key) = (olds.peekable(), Vec::new());
        while let Some(new) = news.next_if(|new| inside(new)) {
            let key = new.key_in(&mut key);
            while let Some(old) = olds.next_if(|old| old.cmp_key(key).is_lt()) {
                self.push(&old)?;
            }
            olds.next_if(|old| old.cmp_key(key).is_eq());
            self.push(&new)?;
        }
        olds.try_for_each(|old| self.push(&old))
    }

    fn push(&mut self, row: &Row<'_>) -> Result<(), StateError> {
        let Some(value) = row.value else { return Ok(()) };
        self.open.add(row.key_in(&mut self.key), value);
        self.writer.add(row);
        if self.writer.open_bytes() >= BASE_FRAME_BYTES { self.close() } else { Ok(()) }
    }

    fn close(&mut self) -> Result<(), StateError> {
        let closed = self.writer.close_frame()?;
        if let Some((edge, summary)) = closed.and_then(|place| self.open.finish(place)) {
            self.frames.insert(edge, Frame::new(summary, self.wanted));
        }
        Ok(())
    }
}
