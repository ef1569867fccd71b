//! Base files: snapshots of the whole state at one index, sorted by key, compressed and
//! checksummed.
//!
//! Reads use the base file for rows that are not in memory. Followers receive it as a snapshot, and
//! backups are made from it.
//!
//! A new base is built from the previous base and the later redo files, so the build needs no lock
//! and no copy of the rows in memory. Unchanged frames (compressed blocks of rows) are copied
//! verbatim. The sum of all row digests must equal the sum that the state machine has maintained.
//!
//! In this file, a *change* is the latest write or removal of one key in the redo files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::tables::digest::row_digest;

use super::directory::Directory;
use super::error::StateError;
use super::files::{base_path, remove_best_effort};
use super::frame::{Frame, FrameSummaryBuilder};
use super::frames::{self, Frames};
use super::marker::StateMarker;
use super::redo::RedoFiles;
use super::row_file::{
    BASE_FRAME_BYTES, BaseRow, FileHeader, Reader, RowFileKind, Writer, base_rows,
};
use crate::disk::{Disk, tmp_path};

/// A base file on this node's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseInfo {
    /// The log index and digest of the state in the file.
    pub marker: StateMarker,
    /// Path of the file. A newer base replaces it, but readers that have opened it can continue.
    pub path: PathBuf,
    /// Length of the file.
    pub bytes: u64,
}

impl BaseInfo {
    pub(super) fn from_reader(base: &Reader) -> Self {
        let marker = base.file_header().marker.clone();
        let path = base.path().to_owned();
        Self { marker, path, bytes: base.file_bytes() }
    }
}

/// Reads the rows of a base file in order of key.
pub struct BaseReader {
    reader: Reader,
}

impl BaseReader {
    /// Opens a base file and verifies its header. The rows are verified as they are read.
    ///
    /// # Errors
    /// [`StateError`] if it can't be read, or is damaged.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Self, StateError> {
        Ok(Self { reader: Reader::open(disk, path, RowFileKind::Base)? })
    }

    /// Returns the log index and digest of the state in the file.
    #[must_use]
    pub fn marker(&self) -> &StateMarker {
        &self.reader.file_header().marker
    }

    /// Returns the next page of rows. Returns `None` at the end, once the whole file is verified.
    ///
    /// # Errors
    /// [`StateError`] if it can't be read, or is damaged.
    pub fn next_rows(&mut self) -> Result<Option<Vec<(Bytes, Bytes)>>, StateError> {
        self.reader.next_page()
    }

    /// Reads a whole base file, and checks the digest of its rows against the one in its header.
    /// Returns the number of rows.
    ///
    /// # Errors
    /// [`StateError`] if it can't be read, or is damaged.
    pub fn verify(disk: &dyn Disk, path: &Path) -> Result<u64, StateError> {
        let mut reader = Self::open(disk, path)?;
        let mut rows = 0;
        let mut digest_sum = 0_u128;
        while let Some(page) = reader.next_rows()? {
            for (key, value) in &page {
                digest_sum = digest_sum.wrapping_add(row_digest(key, value));
                rows += 1;
            }
        }

        reader.marker().check(digest_sum)?;
        Ok(rows)
    }
}

/// Reads a base file's metadata from its header.
pub(super) fn read_info(disk: &dyn Disk, path: &Path) -> Result<BaseInfo, StateError> {
    Ok(BaseInfo::from_reader(&Reader::open(disk, path, RowFileKind::Base)?))
}

/// Writes a new base file for the state at `marker`, by merging the base `previous_base` with
/// `changes`. Calls `should_continue` before each frame, and returns `None` if that aborts the
/// build.
pub(super) fn write(
    disk: &dyn Disk,
    dir: &Path,
    marker: &StateMarker,
    previous_base: &Frames,
    mut changes: RedoFiles<'_>,
    should_continue: &dyn Fn() -> Result<bool, StateError>,
) -> Result<Option<Frames>, StateError> {
    let path = base_path(dir, marker.index);
    let mut builder = BaseBuilder::new(disk, &path, marker)?;
    match builder.write(previous_base, &mut changes, should_continue) {
        Ok(true) => builder.finish(&path, marker).map(Some),
        Ok(false) => builder.writer.abandon().map(|()| None),
        Err(error) => {
            remove_best_effort(disk, &tmp_path(&path));
            Err(error)
        }
    }
}

/// Writes a new base file for the state at `marker`, by merging the sorted rows from `next_page`
/// with `changes`. An empty page marks the end of the rows.
pub(super) fn write_pages(
    disk: &dyn Disk,
    dir: &Path,
    marker: &StateMarker,
    next_page: &mut dyn FnMut() -> Result<Vec<(Bytes, Bytes)>, StateError>,
    mut changes: RedoFiles<'_>,
) -> Result<(), StateError> {
    let path = base_path(dir, marker.index);
    let mut builder = BaseBuilder::new(disk, &path, marker)?;
    loop {
        let page = next_page()?;
        if page.is_empty() {
            break;
        }
        builder.merge(page.iter().map(|(key, value)| (&key[..], &value[..])), &mut changes)?;
    }

    // Write the remaining changes, whose keys sort after the last row. Merging them with an empty
    // base file does that.
    builder.write(&Frames::default(), &mut changes, &|| Ok(true))?;
    builder.finish(&path, marker).map(drop)
}

struct BaseBuilder<'d> {
    writer: Writer<'d>,
    /// The frames written so far, indexed in memory by their first key.
    frames: Directory<Frame>,
    /// The summary of the frame that is still being filled.
    open_frame: FrameSummaryBuilder,
}

impl<'d> BaseBuilder<'d> {
    fn new(disk: &'d dyn Disk, path: &Path, marker: &StateMarker) -> Result<Self, StateError> {
        let file_header = FileHeader { marker: marker.clone(), previous_index: None };
        let writer = Writer::create(disk, path, RowFileKind::Base, &file_header)?;
        Ok(Self {
            writer,
            frames: Directory::default(),
            open_frame: FrameSummaryBuilder::default(),
        })
    }

    /// Completes the file if the digest of its rows matches `marker`. Otherwise removes it and
    /// fails.
    fn finish(self, path: &Path, marker: &StateMarker) -> Result<Frames, StateError> {
        if let Err(error) = marker.check(frames::digest(&self.frames)) {
            self.writer.abandon()?;
            return Err(error);
        }

        let file = Arc::clone(self.writer.file());
        let bytes = self.writer.finish()?;
        let info = BaseInfo { marker: marker.clone(), path: path.to_owned(), bytes };
        Ok(Frames::new(file, info, self.frames))
    }

    /// Writes all rows. Returns false if `should_continue` aborted the build.
    fn write(
        &mut self,
        old_base: &Frames,
        changes: &mut RedoFiles<'_>,
        should_continue: &dyn Fn() -> Result<bool, StateError>,
    ) -> Result<bool, StateError> {
        let frames = old_base.frames();
        for slot in frames.iter_from(b"") {
            if !should_continue()? {
                return Ok(false);
            }

            // Copy an unchanged frame without decoding it. That isn't possible if earlier rows
            // still wait in a partly filled frame, or if this frame is too large or too small.
            let frame = &frames[slot];
            let end = frames.end(slot);
            let has_changes =
                changes.peek().is_some_and(|(key, _)| end.is_none_or(|end| key < end));
            if !has_changes && self.open_frame.is_empty() && frame.summary.is_well_sized() {
                let mut summary = frame.summary.clone();
                summary.location.offset =
                    self.writer.push_frame(&old_base.read_stored_bytes(frame)?, summary.rows)?;
                self.frames.insert(frames.lower_bound(slot).into(), Frame::new(summary));
                continue;
            }

            // Otherwise decode the frame, and merge the changes in its key range.
            self.merge(base_rows(&old_base.payload(slot)?)?.into_iter(), changes)?;
            self.push_changes(changes, end)?;
            // End the new frame at the old frame's boundary if it is at least half full, so that
            // the following unchanged frames can be copied verbatim.
            if self.writer.open_frame_bytes() >= BASE_FRAME_BYTES / 2 {
                self.close_frame()?;
            }
        }

        self.push_changes(changes, None)?;
        self.close_frame()?;
        Ok(true)
    }

    /// Writes `old_rows` to the new base file, merged in key order with the pending `changes`.
    /// Changes at or after the key of the last old row remain pending.
    fn merge<'r>(
        &mut self,
        old_rows: impl Iterator<Item = BaseRow<'r>>,
        changes: &mut RedoFiles<'_>,
    ) -> Result<(), StateError> {
        for (key, value) in old_rows {
            // Skip an old row if a change has the same key. That change stays pending, and the next
            // call of `push_changes` handles it.
            let is_changed = self.push_changes(changes, Some(key))?;
            if !is_changed {
                self.push(key, value)?;
            }
        }
        Ok(())
    }

    /// Writes the changes that sort before `end`. Returns whether the next change's key is `end`.
    fn push_changes(
        &mut self,
        changes: &mut RedoFiles<'_>,
        end: Option<&[u8]>,
    ) -> Result<bool, StateError> {
        while let Some((key, value)) = changes.peek() {
            // Stop at the first change at or after `end`. Without an `end`, write all changes.
            if let Some(end) = end
                && key >= end
            {
                return Ok(key == end);
            }
            // A change without a value is a deletion, which writes nothing.
            if let Some(value) = value {
                self.push(key, value)?;
            }
            changes.advance()?;
        }
        Ok(false)
    }

    fn push(&mut self, key: &[u8], value: &[u8]) -> Result<(), StateError> {
        self.open_frame.add(key, value);
        self.writer.add((key, Some(value)));
        if self.writer.open_frame_bytes() >= BASE_FRAME_BYTES { self.close_frame() } else { Ok(()) }
    }

    fn close_frame(&mut self) -> Result<(), StateError> {
        let Some(location) = self.writer.close_frame()? else { return Ok(()) };
        if let Some((first_key, summary)) = self.open_frame.finish(location) {
            self.frames.insert(first_key, Frame::new(summary));
        }
        Ok(())
    }
}
