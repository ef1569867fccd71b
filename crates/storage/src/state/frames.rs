//! The rows of a base file, read frame by frame on demand.
//!
//! A base is immutable. Every read verifies its frame's checksum. The whole file is also verified
//! when it is opened, or [soon after](super::base_index).

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;

use super::base::BaseInfo;
use super::directory::{Directory, Place};
use super::error::{RowsError, StateError};
use super::files::remove_later;
use super::frame::{Frame, FrameRows};
use super::row_file::{Reader, check_frame, read_frame, rows_in_frame};
use super::sorted::Span;
use crate::disk::{Disk, DiskFile};

/// The rows of one base file; empty before there is a base.
#[derive(Default)]
pub(super) struct Frames {
    file: Option<(Arc<dyn DiskFile>, BaseInfo)>,
    frames: Directory<Frame>,
    raw_bytes: usize,
    /// The verification cursor: the first frame not verified since startup, or a frame that a read
    /// found corrupt.
    unchecked: Mutex<Option<Place>>,
    index_file: OnceLock<(Arc<dyn Disk>, PathBuf)>,
    is_distrusted: AtomicBool,
}

/// Returns the wrapping sum of the digests of all rows in `frames`.
pub(super) fn digest(frames: &Directory<Frame>) -> u128 {
    frames.parts().fold(0, |sum, frame| sum.wrapping_add(frame.summary.digest))
}

impl Frames {
    /// Wraps a base file whose frames are already known.
    pub(super) fn of(file: Arc<dyn DiskFile>, info: BaseInfo, frames: Directory<Frame>) -> Self {
        let raw_bytes = frames.parts().map(|frame| frame.summary.place.raw).sum();
        Self { file: Some((file, info)), frames, raw_bytes, ..Self::default() }
    }

    /// Wraps an open base file. Fails if the digest of `frames` doesn't match the file's marker.
    pub(super) fn of_file(reader: &Reader, frames: Directory<Frame>) -> Result<Self, StateError> {
        reader.head().marker.check(digest(&frames))?;
        Ok(Self::of(Arc::clone(reader.file()), BaseInfo::of(reader), frames))
    }

    /// Reads a whole base, passes each row's key and digest to `each`, and checks the end of the
    /// file and the sum of the digests.
    pub(super) fn read(
        mut reader: Reader,
        mut each: impl FnMut(&[u8], u128),
    ) -> Result<Self, StateError> {
        let mut frames = Directory::default();
        let mut rows = FrameRows::default();
        while reader
            .visit_rows(|_, key, value| each(key, rows.add(key, value.unwrap_or(&[]))))?
            .is_some()
        {
            if let Some((edge, summary)) = rows.finish(reader.place()) {
                frames.insert(edge, Frame::new(summary));
            }
        }
        Self::of_file(&reader, frames)
    }

    /// Updates the file handle and path after the base file was renamed.
    pub(super) fn moved(mut self, file: Arc<dyn DiskFile>, path: PathBuf) -> Self {
        if let Some((old, info)) = &mut self.file {
            *old = file;
            info.path = path;
        }
        self
    }

    pub(super) fn info(&self) -> Option<&BaseInfo> {
        self.file.as_ref().map(|(_, info)| info)
    }

    pub(super) fn frames(&self) -> &Directory<Frame> {
        &self.frames
    }

    /// Returns the uncompressed size of all rows, in bytes.
    pub(super) fn raw_bytes(&self) -> usize {
        self.raw_bytes
    }

    /// Marks all frames as unverified, so that [`Frames::check_next`] reads them.
    pub(super) fn unchecked(self) -> Self {
        Self { unchecked: Mutex::new(self.frames.find(b"")), ..self }
    }

    pub(super) fn is_unchecked(&self) -> bool {
        self.unchecked.lock().is_some()
    }

    /// Verifies the checksums of the next unverified frames, about `bytes` in total.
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

    /// Removes the index file, so that the next start reads and verifies all rows.
    pub(super) fn distrust(&self) {
        self.is_distrusted.store(true, Ordering::SeqCst);
        if let Some((disk, path)) = self.index_file.get() {
            remove_later(disk.as_ref(), path);
        }
    }

    /// Reads a frame from the file and passes it to `decode`, which must verify its checksum.
    fn fetch<T>(
        &self,
        frame: &Frame,
        open: impl FnOnce(Bytes) -> Result<T, RowsError>,
    ) -> Result<T, RowsError> {
        let Some((file, _)) = &self.file else { return Err(RowsError::Damaged("no base")) };
        let stored = read_frame(file.as_ref(), frame.summary.place);
        stored.and_then(open).inspect_err(|_| self.distrust())
    }

    /// Reads and verifies a frame's bytes as they are stored in the file.
    pub(super) fn stored(&self, frame: &Frame) -> Result<Bytes, RowsError> {
        self.fetch(frame, |stored| check_frame(&stored).map(|()| stored))
    }

    /// Reads and decompresses a frame's rows. After a failure, [`Frames::check_next`] rechecks the
    /// frame.
    pub(super) fn payload(&self, at: Place) -> Result<Bytes, RowsError> {
        self.fetch(&self.frames[at], |stored| rows_in_frame(&stored)).inspect_err(|_| {
            self.unchecked.lock().get_or_insert(at);
        })
    }

    /// Returns the key range of a frame. The frames' ranges cover the whole key space.
    pub(super) fn span(&self, at: Place) -> Span<'_> {
        (if at == Place::default() { &[] } else { self.frames.edge(at) }, self.frames.end(at))
    }

    /// Whether all frames with keys of this span are loaded.
    pub(super) fn is_loaded(&self, (from, end): Span<'_>) -> bool {
        let is_inside = |at: &Place| end.is_none_or(|end| self.span(*at).0 < end);
        self.frames.from(from).take_while(is_inside).all(|at| self.frames[at].is_loaded())
    }
}
