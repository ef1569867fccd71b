//! Reads a segment of the log from front to back, for recovery and verification. Only one piece of
//! the file is in memory at a time, or one record if that is larger.

use std::path::Path;

use super::error::LogError;
use super::record::{self, HEADER_BYTES, RecordHeader};
use super::segment::FIRST_RECORD_OFFSET;
use crate::background;
use crate::disk::DiskFile;

const PIECE_BYTES: usize = 256 << 10;

/// A buffered reader of one segment. Its methods fail only if the file can't be read.
pub struct SegmentReader<'a> {
    file: &'a dyn DiskFile,
    path: &'a Path,
    file_bytes: usize,
    /// The part of the file that was read last.
    piece: Vec<u8>,
    piece_offset: usize,
}

impl<'a> SegmentReader<'a> {
    pub fn new(file: &'a dyn DiskFile, path: &'a Path, file_bytes: usize) -> Self {
        Self { file, path, file_bytes, piece: Vec::new(), piece_offset: 0 }
    }

    /// Returns the header of the record at `offset`, or `None` if no valid header is there.
    pub fn header(&mut self, offset: usize) -> Result<Option<RecordHeader>, LogError> {
        Ok(record::decode_header(self.read(offset, HEADER_BYTES)?))
    }

    /// Returns the payload of the record at `offset`, or `None` if it is incomplete or corrupt.
    pub fn payload(
        &mut self,
        offset: usize,
        header: &RecordHeader,
    ) -> Result<Option<&[u8]>, LogError> {
        Ok(header.payload(self.read(offset, record::size(header.payload_bytes))?))
    }

    /// Returns whether only zeros follow the segment's header.
    pub fn is_blank(&mut self) -> Result<bool, LogError> {
        Ok(self.header(FIRST_RECORD_OFFSET)?.is_none()
            && self.find_trailing_zeros(FIRST_RECORD_OFFSET)? == FIRST_RECORD_OFFSET)
    }

    /// Reads the file from `start` to its end, and returns the offset from which it has only zeros.
    pub fn find_trailing_zeros(&mut self, start: usize) -> Result<usize, LogError> {
        let mut zeros_offset = start;
        for offset in (start..self.file_bytes).step_by(PIECE_BYTES) {
            if let Some(position) = last_nonzero_position(self.read(offset, PIECE_BYTES)?) {
                zeros_offset = offset + position + 1;
            }
        }
        Ok(zeros_offset)
    }

    /// Returns `len` bytes from `offset` on, or fewer at the end of the file.
    fn read(&mut self, offset: usize, len: usize) -> Result<&[u8], LogError> {
        let remaining_bytes = self.file_bytes - offset;
        let len = len.min(remaining_bytes);
        if offset < self.piece_offset || offset + len > self.piece_offset + self.piece.len() {
            background::maybe_yield();
            self.piece_offset = offset;
            self.piece.resize(len.max(PIECE_BYTES).min(remaining_bytes), 0);
            self.file
                .read_exact_at(&mut self.piece, offset as u64)
                .map_err(LogError::io("read", self.path))?;
        }
        Ok(&self.piece[offset - self.piece_offset..][..len])
    }
}

fn last_nonzero_position(mut bytes: &[u8]) -> Option<usize> {
    // Skip whole pages of zeros first, which is faster, because a segment is often mostly zeros.
    while let Some(rest) = bytes.strip_suffix(&[0; 4096]) {
        bytes = rest;
    }
    bytes.iter().rposition(|byte| *byte != 0)
}
