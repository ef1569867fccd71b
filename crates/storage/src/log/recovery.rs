//! Replays the log's segments at startup, and distinguishes torn writes from corruption.
//!
//! Recovery reads the records from the oldest segment on. Each record contains the CRC of its
//! predecessor. Let *T* be the offset at which this chain of valid records ends. The bytes after
//! *T* determine the result:
//!
//! | after *T* | result |
//! |---|---|
//! | only zeros, also in later segments | the end of the log |
//! | a record that reports *T* as synced, or anything in a later segment | refused: damage |
//! | the record at *T* is complete, but does not follow the one before | refused: damage |
//! | anything else | a batch that a crash cut short: zeroed, synced, and reported |
//!
//! A crash while zeroing leaves a shorter torn batch, which the next start zeroes again.
//!
//! If the previous process was killed or stopped after a failed fsync, the bytes read here may
//! exist only in the page cache. The kernel marks pages that it failed to write as clean, and never
//! retries them. So recovery rewrites all records that no later record reports as synced, and
//! fsyncs them and the directory before it returns the log's content.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::error::LogError;
use super::index::Index;
use super::log_state::LogMetadata;
use super::record::{self, LogRecordKind};
use super::segment::{self, FIRST_RECORD_OFFSET, SegmentFile};
use super::segment_reader::SegmentReader;
use super::writer::ActiveSegment;
use crate::disk::Disk;

/// The result of opening a log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogReport {
    /// Segments in use.
    pub segments: usize,
    /// Number of entries.
    pub entries: u64,
    /// The torn batch that recovery discarded, if any.
    pub torn: Option<TornBatch>,
    /// Whether the last record is a sync marker, which shows that no acknowledged write is missing.
    /// The marker may be absent after a power loss. Corruption of the very last batch then looks
    /// like a torn write, and is reported in `torn`.
    pub marked: bool,
}

/// A batch of log records that was only partly written before a crash. Normally such a batch was
/// never acknowledged. But an acknowledged batch looks the same if it was corrupted, and the record
/// that confirms its fsync was lost, too. See [`LogReport::marked`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornBatch {
    /// The segment.
    pub file: PathBuf,
    /// The offset in the segment at which the log now ends.
    pub offset: u64,
    /// The number of bytes after `offset` that recovery zeroed.
    pub bytes: u64,
}

pub struct RecoveredLog {
    pub index: Index,
    pub metadata: LogMetadata,
    /// The segment and offset at which writing continues.
    pub tail: ActiveSegment,
    /// The preallocated next segment and its sequence number, if one exists.
    pub blank: Option<(u64, SegmentFile)>,
    /// Sequence numbers of the segments that are no longer needed, and can be removed.
    pub obsolete: Vec<u64>,
    pub report: LogReport,
}

/// Whether `dir` contains any segment. Changes nothing.
pub fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, LogError> {
    if !disk.exists(dir).map_err(LogError::io("look for", dir))? {
        return Ok(false);
    }
    let names = disk.list(dir).map_err(LogError::io("list", dir))?;
    Ok(names.iter().any(|name| segment::parse_sequence(name).is_some()))
}

/// Opens the log in `dir`, or creates an empty one with a segment of `segment_bytes`.
pub fn recover(disk: &dyn Disk, dir: &Path, segment_bytes: u64) -> Result<RecoveredLog, LogError> {
    disk.create_dir_all(dir).map_err(LogError::io("create", dir))?;
    let names = disk.list(dir).map_err(LogError::io("list", dir))?;

    // Remove a segment whose creation was interrupted.
    if names.iter().any(|name| name == segment::TMP_FILE_NAME) {
        let tmp = dir.join(segment::TMP_FILE_NAME);
        disk.remove(&tmp).map_err(LogError::io("remove", &tmp))?;
    }

    let mut sequences: Vec<u64> =
        names.iter().filter_map(|name| segment::parse_sequence(name)).collect();
    if sequences.is_empty() {
        segment::create(disk, dir, 1, segment_bytes)?;
        sequences.push(1);
    }
    disk.sync_dir(dir).map_err(LogError::io("sync", dir))?;

    let mut replay = SegmentReplay { dir: dir.to_owned(), ..SegmentReplay::default() };
    for sequence in sequences {
        let path = segment::path(dir, sequence);
        let file = segment::open(disk, &path, sequence)?;
        let mut reader = SegmentReader::new(&*file, &path, file.bytes);
        replay.replay_segment(sequence, file.clone(), &mut reader)?;
    }
    replay.finish()
}

/// The state of recovery while it reads the segments in order.
#[derive(Default)]
struct SegmentReplay {
    dir: PathBuf,
    index: Index,
    metadata: LogMetadata,
    /// Header crc of the last record; `None` before the first.
    last_crc: Option<u32>,
    /// The sequence number of the last segment read.
    last_sequence: Option<u64>,
    /// The last records read, which may not have been fsynced.
    unsynced_tail: Option<UnsyncedTail>,
    /// The offset and segment at which the log ends; `None` until recovery has reached it.
    tail: Option<ActiveSegment>,
    torn_batch: Option<TornBatch>,
    ends_with_sync_marker: bool,
    blank_segment: Option<(u64, SegmentFile)>,
}

/// The byte range at the end of the log that may not have been fsynced. It lies within one segment,
/// because a segment is fsynced completely before the next one gets a record.
struct UnsyncedTail {
    sequence: u64,
    file: SegmentFile,
    /// Everything below this offset was synced before the last record was written.
    synced_to: usize,
    end: usize,
}

/// Describes how the valid records of a segment end.
enum SegmentEnd {
    /// The segment ends with a `Seal` record, so the log continues in the next segment.
    Sealed,
    /// The segment's valid records end at this offset, which is also the end of the whole log.
    At(usize),
}

impl SegmentReplay {
    fn replay_segment(
        &mut self,
        sequence: u64,
        file: SegmentFile,
        reader: &mut SegmentReader<'_>,
    ) -> Result<(), LogError> {
        if let Some(last) = self.last_sequence
            && sequence != last + 1
        {
            return Err(self.missing_segment_error(last + 1, "there are newer segments"));
        }

        // After the end of the log, only preallocated segments without any records may exist.
        let is_blank = reader.is_blank()?;
        if let Some(tail) = &self.tail {
            if !is_blank {
                let path = segment::path(&self.dir, tail.sequence);
                let reason = format!("the log ends here, but segment {sequence} is in use");
                return Err(LogError::damaged(&path, tail.offset, reason));
            }
            self.blank_segment.get_or_insert((sequence, file));
            self.last_sequence = Some(sequence);
            return Ok(());
        }

        // Only a new log starts with an empty segment, and that segment has number 1. If the oldest
        // segment is empty but has a higher number, the segment before it was lost.
        if self.last_crc.is_none() && sequence > 1 && is_blank {
            return Err(self.missing_segment_error(sequence - 1, "a blank segment follows it"));
        }

        self.index.add_segment(sequence, file.clone(), self.metadata.next);
        let end = self.replay_records(sequence, &file, reader)?;
        self.last_sequence = Some(sequence);
        if let SegmentEnd::At(offset) = end {
            self.torn_batch = self.classify_tail(sequence, reader, offset)?;
            let crc = self.last_crc.unwrap_or(0);
            self.tail = Some(ActiveSegment { sequence, file, offset, crc });
        }
        Ok(())
    }

    /// Reads and checks the records of one segment.
    fn replay_records(
        &mut self,
        sequence: u64,
        file: &SegmentFile,
        reader: &mut SegmentReader<'_>,
    ) -> Result<SegmentEnd, LogError> {
        let path = segment::path(&self.dir, sequence);
        let mut offset = FIRST_RECORD_OFFSET;
        while let Some(header) = reader.header(offset)? {
            // If a record's header has a valid checksum but doesn't belong at this offset, the log
            // is corrupt. A torn write can't produce such a header.
            let corruption_error = |reason: String| Err(LogError::damaged(&path, offset, reason));
            // A segment's first record must be a `Begin` record, and no other record may be one.
            if (header.kind == LogRecordKind::Begin) != (offset == FIRST_RECORD_OFFSET) {
                return corruption_error(format!(
                    "a record of kind {:?} can't be here",
                    header.kind
                ));
            }
            if self.last_crc.is_some_and(|crc| crc != header.previous_crc) {
                return corruption_error("the record does not follow the one before it".into());
            }

            let Some(payload) = reader.payload(offset, &header)? else { break };
            let content = match header.kind {
                // Recovery needs only an entry's offset. Entries are decrypted when they are read.
                LogRecordKind::Entry => Some(Bytes::new()),
                _ => file.decrypt_payload(&header, Bytes::copy_from_slice(payload)),
            };
            let Some(content) = content else {
                return corruption_error("the record can't be decrypted: it was altered".into());
            };
            if let Err(reason) = self.apply_record(&header, content, offset) {
                return corruption_error(reason);
            }

            self.last_crc = Some(header.crc);
            self.ends_with_sync_marker = header.kind == LogRecordKind::Synced;
            offset += record::size(payload.len());
            self.index.set_end(offset as u32);
            let file = file.clone();
            let synced_to = header.synced_to as usize;
            self.unsynced_tail = Some(UnsyncedTail { sequence, file, synced_to, end: offset });
            if header.kind == LogRecordKind::Seal {
                return Ok(SegmentEnd::Sealed);
            }
        }
        Ok(SegmentEnd::At(offset))
    }

    fn apply_record(
        &mut self,
        header: &record::RecordHeader,
        payload: Bytes,
        offset: usize,
    ) -> Result<(), String> {
        let metadata = &mut self.metadata;
        let index = header.index;
        // Appends and purges compute `index + 1`, which must not overflow.
        if index == u64::MAX {
            return Err("the record's index is out of range".to_owned());
        }

        match header.kind {
            LogRecordKind::Begin => self.apply_begin_record(&payload, index)?,
            LogRecordKind::Entry => {
                metadata.append(index, 1).map_err(|error| error.to_string())?;
                self.index.add(index, offset as u32);
            }
            LogRecordKind::Vote => metadata.vote = Some(payload),
            LogRecordKind::Committed => metadata.committed = Some(payload),
            LogRecordKind::Owner => metadata.owner = Some(payload),
            LogRecordKind::Truncate => {
                metadata.truncate(index);
                self.index.truncate(metadata.next);
            }
            LogRecordKind::Purge => {
                metadata.purge(index, payload);
                self.index.purge(index);
            }
            LogRecordKind::Seal | LogRecordKind::Synced => {}
        }
        Ok(())
    }

    /// Applies the first record of a segment. `payload` holds the log's first index, and `next` is
    /// the index of the log's next entry.
    fn apply_begin_record(&mut self, payload: &[u8], next: u64) -> Result<(), String> {
        let first: [u8; 8] = payload.try_into().map_err(|_| "invalid Begin record".to_owned())?;
        let first = u64::from_le_bytes(first);
        if first > next {
            return Err(format!("the log begins at {first}, but continues at {next}"));
        }

        // The oldest segment provides both indexes. In each later segment, they must match the
        // result of replaying the earlier segments.
        let is_oldest_segment = self.last_crc.is_none();
        if is_oldest_segment {
            self.metadata.first = first;
            self.metadata.next = next;
        } else if self.metadata.first != first || self.metadata.next != next {
            let expected = self.metadata.next;
            return Err(format!("the segment continues with entry {next}, not {expected}"));
        }
        Ok(())
    }

    /// Classifies the bytes after the last valid record. Returns `None` if they are all zeros, the
    /// torn batch if they were never synced, and an error if they are corrupt.
    fn classify_tail(
        &self,
        sequence: u64,
        reader: &mut SegmentReader<'_>,
        records_end: usize,
    ) -> Result<Option<TornBatch>, LogError> {
        let used_bytes = reader.find_trailing_zeros(records_end)?;
        if used_bytes == records_end {
            return Ok(None);
        }

        // Look for a later record that reports the unreadable bytes as fsynced. Records are aligned
        // to 8 bytes.
        let path = segment::path(&self.dir, sequence);
        for offset in (records_end..used_bytes).step_by(8) {
            let Some(header) = reader.header(offset)? else { continue };
            // The synced part can't extend past this record's own offset, so a header that claims
            // more is ignored.
            let synced_to = header.synced_to as usize;
            if records_end < synced_to && synced_to <= offset {
                let reason = format!(
                    "the record can't be read, and the one at {offset} proves it was synced"
                );
                return Err(LogError::damaged(&path, records_end, reason));
            }
        }

        let bytes = (used_bytes - records_end) as u64;
        Ok(Some(TornBatch { file: path, offset: records_end as u64, bytes }))
    }

    /// Checks that no segment is missing, and makes the recovered log durable.
    fn finish(mut self) -> Result<RecoveredLog, LogError> {
        let Some(tail) = self.tail.take() else {
            let next_sequence = self.last_sequence.map_or(1, |sequence| sequence + 1);
            return Err(
                self.missing_segment_error(next_sequence, "the one before it ends with a seal")
            );
        };
        // The segments on disk must reach back to the first entry that has not been purged.
        let (oldest_sequence, first_stored_index) = self.index.oldest().unwrap_or((1, None));
        if !self.metadata.is_empty()
            && first_stored_index.is_none_or(|index| index > self.metadata.first)
        {
            return Err(self.missing_segment_error(
                oldest_sequence.saturating_sub(1),
                "it contained unpurged entries",
            ));
        }

        self.rewrite_unsynced_tail()?;
        self.zero_torn_batch(&tail)?;

        let obsolete_segments = self.index.remove_unneeded();
        let report = LogReport {
            segments: self.index.segment_count(),
            entries: self.metadata.next - self.metadata.first,
            marked: self.ends_with_sync_marker && self.torn_batch.is_none(),
            torn: self.torn_batch,
        };
        let index = self.index;
        let metadata = self.metadata;
        let blank = self.blank_segment;
        Ok(RecoveredLog { index, metadata, tail, blank, obsolete: obsolete_segments, report })
    }

    /// Writes the log's last records again, and fsyncs them. If an earlier process failed to fsync
    /// these records, they may exist only in the page cache. The kernel then treats their pages as
    /// clean, so another fsync alone would not write them.
    fn rewrite_unsynced_tail(&self) -> Result<(), LogError> {
        let Some(unsynced_tail) = &self.unsynced_tail else { return Ok(()) };
        let path = segment::path(&self.dir, unsynced_tail.sequence);
        let mut bytes = vec![0; unsynced_tail.end.saturating_sub(unsynced_tail.synced_to)];
        let offset = unsynced_tail.synced_to as u64;
        unsynced_tail
            .file
            .read_exact_at(&mut bytes, offset)
            .map_err(LogError::io("read", &path))?;
        unsynced_tail.file.write_at(&bytes, offset).map_err(LogError::io("write", &path))?;
        unsynced_tail.file.sync().map_err(LogError::sync(&path))
    }

    fn zero_torn_batch(&self, tail: &ActiveSegment) -> Result<(), LogError> {
        let Some(TornBatch { file: path, offset, bytes }) = &self.torn_batch else { return Ok(()) };
        let mut torn_bytes = vec![0; *bytes as usize];
        tail.file.read_exact_at(&mut torn_bytes, *offset).map_err(LogError::io("read", path))?;

        let zeros = vec![0; torn_bytes.len()];
        tail.file.write_at(&zeros, *offset).map_err(LogError::io("write", path))?;
        tail.file.sync().map_err(|error| {
            // The fsync has failed, so the disk may still contain the torn batch while the page
            // cache has zeros. Write the torn bytes back, so that the next start sees the batch and
            // zeroes it again. Otherwise new records would overwrite only part of the batch on
            // disk, and a later start would find the rest. If this write fails too, nothing more
            // can be done.
            let _ = tail.file.write_at(&torn_bytes, *offset);
            LogError::sync(path)(error)
        })
    }

    fn missing_segment_error(&self, sequence: u64, reason: &'static str) -> LogError {
        LogError::Missing { file: segment::path(&self.dir, sequence), reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::MemDisk;

    /// Recovers a one-segment log whose `Begin` record has these first and next indexes.
    fn recover_with_range(first: u64, next: u64) -> Result<RecoveredLog, LogError> {
        let disk = MemDisk::new();
        let dir = Path::new("/log");
        disk.create_dir_all(dir).unwrap();
        let file = segment::create(&disk, dir, 1, 4_096)?;
        let mut begin_record = Vec::new();
        record::encode(&mut begin_record, LogRecordKind::Begin, next, &first.to_le_bytes(), 0, 0);
        file.write_at(&begin_record, FIRST_RECORD_OFFSET as u64).unwrap();
        recover(&disk, dir, 4_096)
    }

    #[test]
    fn begin_record_with_an_invalid_index_range_is_corrupt() {
        assert!(recover_with_range(7, 7).is_ok());
        for (first, next) in [(8, 7), (7, u64::MAX)] {
            assert!(matches!(recover_with_range(first, next), Err(LogError::Damaged { .. })));
        }
    }
}
