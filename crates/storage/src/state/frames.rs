//! Reads a snapshot (base) file on demand, one *frame* (a compressed block of rows) at a time.
//!
//! A base is immutable. Every read verifies its frame's checksum. The whole file is also verified
//! when it is opened, or [soon after](super::base_index).

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;

use super::base::BaseInfo;
use super::directory::{Directory, Slot};
use super::error::{RowsError, StateError};
use super::files::remove_best_effort;
use super::frame::{Frame, FrameSummaryBuilder};
use super::row_file::{Reader, check_frame, read_frame, rows_in_frame};
use super::sorted::Span;
use super::waits::read_disk;
use crate::disk::{Disk, DiskFile};

/// The number of frames that [`Frames::keep_payload`] keeps, and the size limit of each.
const KEPT_PAYLOADS_MAX: usize = 64;
const KEPT_PAYLOAD_BYTES_MAX: usize = 64 << 10;

/// Provides access to the frames of one base file. It has no frames if no base file exists yet.
#[derive(Default)]
pub(super) struct Frames {
    file: Option<(Arc<dyn DiskFile>, BaseInfo)>,
    frames: Directory<Frame>,
    /// The uncompressed size of all frames.
    raw_bytes: usize,
    /// The frame at which background verification continues. It is either the first frame that has
    /// not been verified since startup, or a frame whose read has failed. `None` if nothing is left
    /// to verify.
    verification_cursor: Mutex<Option<Slot>>,
    /// The file that lists this base's frames, so that startup need not read all of them.
    index_file: OnceLock<(Arc<dyn Disk>, PathBuf)>,
    /// Set once corruption is suspected. The base must not have an index file from then on.
    is_index_invalidated: AtomicBool,
    /// The latest frames that were read but not added to the table, the newest first.
    kept_payloads: Mutex<VecDeque<(Slot, Bytes)>>,
}

/// Returns the wrapping sum of the digests of all rows in `frames`.
pub(super) fn digest(frames: &Directory<Frame>) -> u128 {
    frames.parts().fold(0, |sum, frame| sum.wrapping_add(frame.summary.digest))
}

impl Frames {
    /// Wraps a base file whose frames are already known.
    pub(super) fn new(file: Arc<dyn DiskFile>, info: BaseInfo, frames: Directory<Frame>) -> Self {
        let raw_bytes = frames.parts().map(|frame| frame.summary.location.uncompressed_len).sum();
        Self { file: Some((file, info)), frames, raw_bytes, ..Self::default() }
    }

    /// Wraps an open base file. Fails if the digests in `frames` don't add up to the digest in the
    /// file's header.
    pub(super) fn from_reader(
        reader: &Reader,
        frames: Directory<Frame>,
    ) -> Result<Self, StateError> {
        reader.file_header().marker.check(digest(&frames))?;
        Ok(Self::new(Arc::clone(reader.file()), BaseInfo::from_reader(reader), frames))
    }

    /// Reads a whole base file, and passes each row's key and digest to `visitor`. Fails if the
    /// file is corrupt, or if the sum of the digests differs from the sum in the file's marker.
    pub(super) fn read(
        mut reader: Reader,
        mut visitor: impl FnMut(&[u8], u128),
    ) -> Result<Self, StateError> {
        let mut frames = Directory::default();
        let mut summary_builder = FrameSummaryBuilder::default();

        // Each iteration reads one frame.
        loop {
            let payload = reader.visit_rows(|_, key, value| {
                let row_digest = summary_builder.add(key, value.unwrap_or(&[]));
                visitor(key, row_digest);
            })?;
            if payload.is_none() {
                break;
            }
            if let Some((first_key, summary)) = summary_builder.finish(reader.location()) {
                frames.insert(first_key, Frame::new(summary));
            }
        }

        Self::from_reader(&reader, frames)
    }

    /// Updates the file handle and path after the base file was renamed.
    pub(super) fn with_file(mut self, file: Arc<dyn DiskFile>, path: PathBuf) -> Self {
        if let Some((handle, info)) = &mut self.file {
            *handle = file;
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
    pub(super) fn into_unverified(self) -> Self {
        Self { verification_cursor: Mutex::new(self.frames.find(b"")), ..self }
    }

    /// Returns whether [`Frames::check_next`] has frames left to verify.
    pub(super) fn is_unchecked(&self) -> bool {
        self.verification_cursor.lock().is_some()
    }

    /// Verifies the checksums of the next unverified frames, about `bytes` in total.
    pub(super) fn check_next(&self, mut bytes: usize) -> Result<(), RowsError> {
        let Some(first) = *self.verification_cursor.lock() else { return Ok(()) };
        let mut remaining_frames = self.frames.iter_from(self.frames.lower_bound(first));

        while bytes > 0
            && let Some(slot) = remaining_frames.next()
        {
            bytes = bytes.saturating_sub(self.read_stored_bytes(&self.frames[slot])?.len());
        }

        *self.verification_cursor.lock() = remaining_frames.next();
        Ok(())
    }

    /// Returns whether all frames can be read through the open file, and match their checksums.
    pub(super) fn is_readable(&self) -> bool {
        self.frames.parts().all(|frame| self.read_stored_bytes(frame).is_ok())
    }

    /// Returns whether an index file may be written: there is none yet, and the index has not been
    /// invalidated.
    pub(super) fn can_write_index(&self) -> bool {
        self.index_file.get().is_none() && !self.is_index_invalidated.load(Ordering::SeqCst)
    }

    pub(super) fn set_index_file(&self, disk: Arc<dyn Disk>, path: PathBuf) {
        self.index_file.get_or_init(|| (disk, path));

        // Another thread may have detected corruption while the index file was being written. In
        // that case, remove the new index file again.
        if self.is_index_invalidated.load(Ordering::SeqCst) {
            self.invalidate_index();
        }
    }

    /// Removes the index file, so that the next start reads and verifies all rows.
    pub(super) fn invalidate_index(&self) {
        self.is_index_invalidated.store(true, Ordering::SeqCst);
        if let Some((disk, path)) = self.index_file.get() {
            remove_best_effort(disk.as_ref(), path);
        }
    }

    /// Reads a frame from the file and passes it to `decode`, which must verify its checksum.
    fn read_and_decode<T>(
        &self,
        frame: &Frame,
        decode: impl FnOnce(Bytes) -> Result<T, RowsError>,
    ) -> Result<T, RowsError> {
        let Some((file, _)) = &self.file else { return Err(RowsError::Damaged("no base")) };
        let stored_frame = read_disk(|| read_frame(file.as_ref(), frame.summary.location));
        stored_frame.and_then(decode).inspect_err(|_| self.invalidate_index())
    }

    /// Reads and verifies a frame's bytes as they are stored in the file.
    pub(super) fn read_stored_bytes(&self, frame: &Frame) -> Result<Bytes, RowsError> {
        self.read_and_decode(frame, |stored| check_frame(&stored).map(|()| stored))
    }

    /// Reads and decompresses a frame's rows. If the read fails, schedules the frame for
    /// verification by [`Frames::check_next`], unless another verification is already pending.
    pub(super) fn payload(&self, slot: Slot) -> Result<Bytes, RowsError> {
        let result = self.read_and_decode(&self.frames[slot], |stored| rows_in_frame(&stored));
        if result.is_err() {
            self.verification_cursor.lock().get_or_insert(slot);
        }
        result
    }

    /// Keeps a decompressed frame for a while, so that reads in key order decompress it only once.
    pub(super) fn keep_payload(&self, slot: Slot, payload: &Bytes) {
        let mut kept_payloads = self.kept_payloads.lock();
        if payload.len() <= KEPT_PAYLOAD_BYTES_MAX
            && kept_payloads.iter().all(|(kept_slot, _)| *kept_slot != slot)
        {
            kept_payloads.truncate(KEPT_PAYLOADS_MAX - 1);
            kept_payloads.push_front((slot, payload.clone()));
        }
    }

    pub(super) fn kept_or_read_payload(&self, slot: Slot) -> Result<Bytes, RowsError> {
        let kept =
            self.kept_payloads.lock().iter().find(|(kept_slot, _)| *kept_slot == slot).cloned();
        kept.map_or_else(|| self.payload(slot), |(_, payload)| Ok(payload))
    }

    /// Returns the key range of a frame. The frames' ranges cover the whole key space.
    pub(super) fn span(&self, slot: Slot) -> Span<'_> {
        // The default slot is the first frame. Its range starts at the empty key, so that it also
        // covers the keys before its first row.
        let start: &[u8] =
            if slot == Slot::default() { &[] } else { self.frames.lower_bound(slot) };
        (start, self.frames.end(slot))
    }

    /// Returns whether all frames that overlap the key range `from..end` are loaded.
    pub(super) fn is_loaded(&self, (from, end): Span<'_>) -> bool {
        for slot in self.frames.iter_from(from) {
            let (frame_start, _) = self.span(slot);
            if end.is_some_and(|end| frame_start >= end) {
                break;
            }
            if !self.frames[slot].is_loaded() {
                return false;
            }
        }
        true
    }
}
