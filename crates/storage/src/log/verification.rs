//! Verifies the segment files of an open log. The log itself uses open handles and its cache, so it
//! would notice a deleted or damaged file only at the next start.
//!
//! A *segment* is one file of the log, and `sequence` is its number. The *blank* segment is the
//! preallocated next one, which has no records yet.
//!
//! A damaged blank segment is simply recreated. Damage to any other segment is only reported: the
//! caller removes that segment by purging its entries.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::record::{self, LogRecordKind};
use super::segment::{self, FIRST_RECORD_OFFSET};
use super::segment_reader::SegmentReader;
use super::{LogError, RaftLog};
use crate::disk::{Disk, DiskFile};

impl RaftLog {
    /// Checks that the segments in `dir` have consecutive numbers, as recovery requires. The log
    /// may be open.
    ///
    /// # Errors
    /// Names the segment before the first gap.
    pub fn check_segment_numbers(disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
        let find_gap = || {
            let names = disk.list(dir).ok()?;
            let sequences: Vec<u64> =
                names.iter().filter_map(|name| segment::parse_sequence(name)).collect();
            sequences.windows(2).find(|pair| pair[0] + 1 != pair[1]).map(|pair| pair[0])
        };
        // A purge during a listing can look like a gap, but not like the same gap twice.
        match find_gap() {
            Some(sequence) if find_gap() == Some(sequence) => {
                let reason = "the next segment is missing, or this file was copied here";
                Err(LogError::damaged(&segment::path(dir, sequence), 0, reason))
            }
            _ => Ok(()),
        }
    }

    /// Returns the path of the segment that is being written, if that file was deleted or moved.
    /// Writes through the open handle still succeed in that case, but a restart loses them.
    #[must_use]
    pub fn missing_live_segment(&self) -> Option<PathBuf> {
        let shared = &self.inner.shared;
        let sequence = shared.index.lock().sequences().next_back()?;
        if self.is_missing(sequence) && self.is_in_use(sequence) {
            return Some(segment::path(&shared.dir, sequence));
        }
        None
    }

    /// Returns whether all segment files are in place and complete. Reads only their headers.
    #[must_use]
    pub fn has_all_files(&self) -> bool {
        self.incomplete_segment().is_none()
    }

    /// Returns the path of a segment that is missing, truncated or has a damaged header.
    #[must_use]
    pub fn incomplete_segment(&self) -> Option<PathBuf> {
        let shared = &self.inner.shared;
        if let Some(blank) = shared.allocator.blank_sequence()
            && self.is_incomplete(blank)
        {
            return Some(segment::path(&shared.dir, blank));
        }
        let mut sequences = shared.index.lock().sequences();
        // Check `is_in_use` last, because a concurrent purge may have removed the segment.
        let sequence =
            sequences.find(|&sequence| self.is_incomplete(sequence) && self.is_in_use(sequence))?;
        Some(segment::path(&shared.dir, sequence))
    }

    /// Reads all segments, and compares the checksums of their synced records.
    ///
    /// # Errors
    /// Fails if a segment that is in use is missing, unreadable or damaged. The log keeps running.
    pub fn verify(&self) -> Result<(), LogError> {
        let shared = &self.inner.shared;
        if let Some(blank) = shared.allocator.blank_sequence()
            && self.verify_blank_segment(blank).is_err()
            && shared.allocator.replace_blank(blank)
        {
            tracing::warn!(segment = blank, "a damaged or missing blank log segment is replaced");
        }

        let sequences = shared.index.lock().sequences();
        for sequence in sequences {
            // A purge may remove the segment while it is being read.
            if let Err(error) = self.verify_segment(sequence)
                && self.is_in_use(sequence)
            {
                return Err(error);
            }
        }
        Ok(())
    }

    fn verify_segment(&self, sequence: u64) -> Result<(), LogError> {
        let synced_offset = self.inner.shared.writer.lock().synced_offset(sequence);
        let path = segment::path(&self.inner.shared.dir, sequence);
        let (file, file_bytes) = self.open_segment(sequence)?;
        let mut reader = SegmentReader::new(file.as_ref(), &path, file_bytes);
        let mut offset = FIRST_RECORD_OFFSET;

        // A finished segment ends at its seal record, and the live one at its last fsync.
        while synced_offset.is_none_or(|end| offset < end) {
            let damage = || LogError::damaged(&path, offset, "a record's checksum does not match");
            let header = reader.header(offset)?.ok_or_else(damage)?;
            reader.payload(offset, &header)?.ok_or_else(damage)?;
            if header.kind == LogRecordKind::Seal {
                break;
            }
            offset += record::size(header.payload_bytes);
        }

        // An unreadable sector in the unused part can prevent a restart, too.
        reader.find_trailing_zeros(offset)?;
        Ok(())
    }

    fn verify_blank_segment(&self, sequence: u64) -> Result<(), LogError> {
        let path = segment::path(&self.inner.shared.dir, sequence);
        let (file, file_bytes) = self.open_segment(sequence)?;
        let mut reader = SegmentReader::new(file.as_ref(), &path, file_bytes);
        if !reader.is_blank()? {
            return Err(LogError::damaged(&path, FIRST_RECORD_OFFSET, "it is not blank"));
        }
        Ok(())
    }

    /// Opens a segment by its name, and checks its header. Returns the file and its size.
    fn open_segment(&self, sequence: u64) -> Result<(Arc<dyn DiskFile>, usize), LogError> {
        let path = segment::path(&self.inner.shared.dir, sequence);
        let file = self.raw_disk().open(&path).map_err(LogError::io("open", &path))?;
        let (_, file_bytes) = segment::read_header(file.as_ref(), &path, sequence)?;
        Ok((file, file_bytes))
    }

    /// An I/O error doesn't count, because it says nothing about the file's content.
    fn is_incomplete(&self, sequence: u64) -> bool {
        self.is_missing(sequence)
            || matches!(self.open_segment(sequence), Err(LogError::Damaged { .. }))
    }

    fn is_missing(&self, sequence: u64) -> bool {
        let path = segment::path(&self.inner.shared.dir, sequence);
        matches!(self.raw_disk().exists(&path), Ok(false))
    }

    fn is_in_use(&self, sequence: u64) -> bool {
        self.inner.shared.index.lock().sequences().contains(&sequence)
    }

    fn raw_disk(&self) -> &dyn Disk {
        segment::raw_disk(self.inner.shared.allocator.disk.as_ref())
    }
}
