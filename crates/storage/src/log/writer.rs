//! Writes records to the log's newest segment file. Only the flusher, which performs the group
//! commits, uses this module.
//!
//! A *record* stores one entry, vote or other item. A `sequence` is the number of a segment file,
//! and `tail` is the segment that is being written.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::planted::PlantedFault;
use parking_lot::Mutex;

use super::error::LogError;
use super::index::Index;
use super::log_state::LogMetadata;
use super::record::{self, LogRecordKind};
use super::segment::{self, FIRST_RECORD_OFFSET, SegmentFile};
use super::segment_allocator::SegmentAllocator;

/// The page size of the kernel's page cache.
const PAGE_BYTES: usize = 4096;
/// The index field of a record that doesn't refer to a log entry.
const NO_INDEX: u64 = 0;

/// One write requested by a caller.
#[derive(Debug)]
pub enum WriteOperation {
    Entries {
        first: u64,
        entries: Vec<Bytes>,
    },
    Vote(Bytes),
    Committed(Bytes),
    Owner(Bytes),
    /// Drops the entries from this index on.
    Truncate(u64),
    /// Drops the entries up to and including this index. The bytes are that entry's log id.
    Purge(u64, Bytes),
    /// Ends the current segment early, if the next segment has been preallocated.
    Seal,
}

/// The segment that is being written, and the offset at which its records end.
#[derive(Debug)]
pub struct ActiveSegment {
    pub sequence: u64,
    pub file: SegmentFile,
    /// Offset of the next record. Everything before it is written.
    pub offset: usize,
    /// Header crc of the last record.
    pub crc: u32,
}

pub struct Writer {
    dir: PathBuf,
    tail: ActiveSegment,
    /// Buffered records that will be written at `tail.offset`.
    buffer: Vec<u8>,
    /// Everything below this offset is synced.
    synced_to: usize,
    /// Whether records have been written to the file since the last fsync.
    has_unsynced_records: bool,
    /// Whether the log needs no further sync marker, which is the record that confirms the last
    /// fsync. True if that record has been written, or if there is nothing to confirm.
    has_sync_marker: bool,
    may_have_obsolete_segments: bool,
    metadata: LogMetadata,
    /// The file offset of each entry, shared with readers.
    index: Arc<Mutex<Index>>,
    segment_allocator: Arc<SegmentAllocator>,
    /// Number of fsyncs since the log was opened.
    pub syncs: u64,
    /// Bytes of records written since the log was opened.
    pub bytes: u64,
}

impl Writer {
    /// Continues the log at `tail.offset`, and requests the next segment. Recovery must have
    /// fsynced everything before that offset.
    pub fn new(
        dir: PathBuf,
        tail: ActiveSegment,
        metadata: LogMetadata,
        index: Arc<Mutex<Index>>,
        segment_allocator: Arc<SegmentAllocator>,
        has_sync_marker: bool,
    ) -> Self {
        let synced_to = tail.offset;
        let has_records = tail.offset > FIRST_RECORD_OFFSET;
        segment_allocator.prepare(tail.sequence + 1);
        let mut writer = Self {
            dir,
            tail,
            buffer: Vec::new(),
            synced_to,
            has_unsynced_records: false,
            has_sync_marker: has_sync_marker || !has_records,
            may_have_obsolete_segments: false,
            metadata,
            index,
            segment_allocator,
            syncs: 0,
            bytes: 0,
        };
        if !has_records {
            writer.begin_segment();
        }
        writer
    }

    /// Returns the offset up to which the segment `sequence` is synced, or `None` if it is sealed.
    pub fn synced_offset(&self, sequence: u64) -> Option<usize> {
        if sequence == self.tail.sequence { Some(self.synced_to) } else { None }
    }

    /// Adds the records of `op` to the buffer. They are durable after [`Writer::sync`]. The caller
    /// must have checked that each payload fits into an empty segment.
    pub fn write(&mut self, op: &WriteOperation) -> Result<(), LogError> {
        match op {
            WriteOperation::Entries { first, entries } => {
                for (index, entry) in (*first..).zip(entries) {
                    let offset = self.append_record(LogRecordKind::Entry, index, entry)?;
                    self.metadata.append(index, 1)?;
                    let mut offset_index = self.index.lock();
                    offset_index.add(index, offset);
                    offset_index.set_end(self.end_offset() as u32);
                }
            }
            WriteOperation::Vote(vote) => {
                self.append_record(LogRecordKind::Vote, NO_INDEX, vote)?;
                self.metadata.vote = Some(vote.clone());
            }
            WriteOperation::Committed(committed) => {
                self.append_record(LogRecordKind::Committed, NO_INDEX, committed)?;
                self.metadata.committed = Some(committed.clone());
            }
            WriteOperation::Owner(owner) => {
                self.append_record(LogRecordKind::Owner, NO_INDEX, owner)?;
                self.metadata.owner = Some(owner.clone());
            }
            WriteOperation::Truncate(index) => {
                self.append_record(LogRecordKind::Truncate, *index, &[])?;
                self.metadata.truncate(*index);
                self.index.lock().truncate(self.metadata.next);
            }
            WriteOperation::Purge(index, log_id) => {
                self.append_record(LogRecordKind::Purge, *index, log_id)?;
                self.metadata.purge(*index, log_id.clone());
                self.index.lock().purge(*index);
                self.may_have_obsolete_segments = true;
            }
            // Stay in the current segment if the next one has not been preallocated yet. Waiting
            // for it could block all writes for as long as the disk is full.
            WriteOperation::Seal if !self.segment_allocator.is_ready() => {}
            WriteOperation::Seal => {
                self.rotate()?;
                self.may_have_obsolete_segments = true;
            }
        }
        Ok(())
    }

    /// Writes the buffered records and fsyncs them. Then removes the segments that are no longer
    /// needed, which is safe only once their purge is durable.
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.flush_buffer()?;
        if self.has_unsynced_records {
            let path = || segment::path(&self.dir, self.tail.sequence);
            // Tests can plant a fault that skips the fsync, to check that they detect lost writes.
            if !PlantedFault::LostSync.is_planted() {
                self.tail.file.sync().map_err(|error| LogError::sync(&path())(error))?;
            }
            self.syncs += 1;
            self.synced_to = self.tail.offset;
            self.has_unsynced_records = false;
            self.has_sync_marker = false;
        }

        if std::mem::take(&mut self.may_have_obsolete_segments) {
            let obsolete_segments = self.index.lock().remove_unneeded();
            self.segment_allocator.remove(obsolete_segments);
        }
        Ok(())
    }

    /// Appends a sync marker, without an fsync. Once the marker is on disk, corruption of the last
    /// batch can't be mistaken for a torn write.
    pub fn write_sync_marker(&mut self) -> Result<(), LogError> {
        // Write no sync marker if none is needed, or if the segment lacks space for both the marker
        // and the `Seal` record that must end the segment.
        if self.has_sync_marker || self.remaining_bytes() < record::HEADER_BYTES as u64 {
            return Ok(());
        }

        self.buffer_record(LogRecordKind::Synced, NO_INDEX, &[]);
        self.has_sync_marker = true;
        self.flush_buffer()
    }

    /// Returns how many bytes are left for entries in the segment that is being written.
    pub fn remaining_bytes(&self) -> u64 {
        self.tail.file.bytes.saturating_sub(self.end_offset() + record::HEADER_BYTES) as u64
    }

    /// Returns the offset at which the records end, including the buffered ones.
    fn end_offset(&self) -> usize {
        self.tail.offset + self.buffer.len()
    }

    /// Buffers one record, and returns its offset. Switches to the next segment first if the record
    /// doesn't fit into the current one.
    fn append_record(
        &mut self,
        kind: LogRecordKind,
        index: u64,
        payload: &[u8],
    ) -> Result<u32, LogError> {
        // Always leave space for the final `Seal` record.
        let needed_bytes =
            record::size(self.tail.file.stored_bytes(payload)) + record::HEADER_BYTES;
        if self.end_offset() + needed_bytes > self.tail.file.bytes {
            self.rotate()?;
        }
        Ok(self.buffer_record(kind, index, payload))
    }

    /// Buffers one record without checking that it fits, and returns its offset.
    fn buffer_record(&mut self, kind: LogRecordKind, index: u64, payload: &[u8]) -> u32 {
        let offset = self.end_offset();
        let stored_payload = self.tail.file.encrypt_payload(kind, index, payload, self.tail.crc);
        let synced_to = self.synced_to as u32;
        self.tail.crc = record::encode(
            &mut self.buffer,
            kind,
            index,
            &stored_payload,
            self.tail.crc,
            synced_to,
        );
        offset as u32
    }

    fn flush_buffer(&mut self) -> Result<(), LogError> {
        if self.buffer.is_empty() {
            return Ok(());
        }

        let end = self.end_offset();

        // If the write extends into a new page of the page cache, pad it with zeros to the end of
        // that page. For a partial write, the kernel would first have to read the page from disk if
        // it is not cached.
        let padded_end = end.next_multiple_of(PAGE_BYTES).min(self.tail.file.bytes);
        let current_page_end = self.tail.offset.next_multiple_of(PAGE_BYTES);
        if padded_end > end.max(current_page_end) {
            self.buffer.resize(padded_end - self.tail.offset, 0);
        }

        self.write_buffer_with_retry()?;

        self.bytes += (end - self.tail.offset) as u64;
        self.tail.offset = end;
        self.buffer.clear();
        self.has_unsynced_records = true;
        Ok(())
    }

    /// Writes the buffer to the file. If the disk is full, waits for space and retries.
    fn write_buffer_with_retry(&self) -> Result<(), LogError> {
        let offset = self.tail.offset as u64;
        let mut has_waited = false;
        while let Err(error) = self.tail.file.write_at(&self.buffer, offset) {
            let path = segment::path(&self.dir, self.tail.sequence);
            let error = LogError::io("write", &path)(error);
            if !error.is_full() {
                return Err(error);
            }
            // Copy-on-write file systems need free blocks even for overwrites. None of the buffer
            // has been synced, so the retry writes all of it again.
            self.segment_allocator.wait_for_space()?;
            has_waited = true;
        }
        if has_waited {
            self.segment_allocator.report_space_available();
        }
        Ok(())
    }

    /// Switches to a new segment if the current one doesn't use the configured encryption. If the
    /// disk is too full for a new segment, the log keeps using the current one until that fills up.
    pub fn rotate_if_outdated(&mut self) -> Result<(), LogError> {
        if !self.tail.file.outdated || !self.segment_allocator.create_now(self.tail.sequence + 1) {
            return Ok(());
        }

        self.rotate()?;
        // Set this flag so that `sync` removes old segments that contain no entries, once the new
        // segment is durable.
        self.may_have_obsolete_segments = true;
        self.sync()
    }

    /// Ends the current segment with a `Seal` record, and continues in the next segment.
    ///
    /// Recovery relies on this order: the next segment is durable before the `Seal` record is
    /// written, and the old segment is fsynced before the new one gets a record.
    fn rotate(&mut self) -> Result<(), LogError> {
        let sequence = self.tail.sequence + 1;
        let file = self.segment_allocator.take(sequence)?;

        self.buffer_record(LogRecordKind::Seal, self.metadata.next, &[]);
        self.index.lock().set_end(self.end_offset() as u32);
        self.sync()?;

        self.index.lock().add_segment(sequence, file.clone(), self.metadata.next);
        let crc = self.tail.crc;
        self.tail = ActiveSegment { sequence, file, offset: FIRST_RECORD_OFFSET, crc };
        self.synced_to = FIRST_RECORD_OFFSET;
        self.segment_allocator.prepare(sequence + 1);
        self.begin_segment();
        Ok(())
    }

    /// Writes the log's current metadata at the start of a new segment, so that earlier segments
    /// can later be removed without copying anything out of them.
    fn begin_segment(&mut self) {
        let metadata = self.metadata.clone();
        self.buffer_record(LogRecordKind::Begin, metadata.next, &metadata.first.to_le_bytes());
        if let Some(owner) = &metadata.owner {
            self.buffer_record(LogRecordKind::Owner, NO_INDEX, owner);
        }
        if let Some(vote) = &metadata.vote {
            self.buffer_record(LogRecordKind::Vote, NO_INDEX, vote);
        }
        if let Some(committed) = &metadata.committed {
            self.buffer_record(LogRecordKind::Committed, NO_INDEX, committed);
        }
        if let Some((index, log_id)) = &metadata.purged {
            self.buffer_record(LogRecordKind::Purge, *index, log_id);
        }
        self.index.lock().set_end(self.end_offset() as u32);
    }
}
