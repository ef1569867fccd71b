//! Writes records to the live segment. Only the flusher uses this part of the log.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use jeton_core::planted::Fault;
use parking_lot::Mutex;

use super::error::LogError;
use super::index::Index;
use super::log_state::Kept;
use super::record::{self, Kind};
use super::segment::{self, FIRST_RECORD, SegmentFile};
use super::spare::Spare;

/// The page size of the kernel's page cache.
const PAGE_BYTES: usize = 4096;

/// One write requested by a caller.
#[derive(Debug)]
pub enum Op {
    Entries { first: u64, entries: Vec<Bytes> },
    Vote(Bytes),
    Committed(Bytes),
    Owner(Bytes),
    Truncate(u64),
    Purge(u64, Bytes),
    Seal,
}

/// The live segment, and the end of its records.
#[derive(Debug)]
pub struct Tail {
    pub sequence: u64,
    pub file: SegmentFile,
    pub bytes: usize,
    /// Offset of the next record. Everything before it is written.
    pub at: usize,
    /// Header crc of the last record.
    pub crc: u32,
}

pub struct Writer {
    dir: PathBuf,
    tail: Tail,
    /// Buffered records that will be written at `tail.offset`.
    buffer: Vec<u8>,
    /// Everything below this offset is synced.
    synced_to: usize,
    /// Whether there are written or buffered records since the last sync.
    dirty: bool,
    /// Whether a sync marker follows the last fsync.
    marked: bool,
    purged: bool,
    kept: Kept,
    index: Arc<Mutex<Index>>,
    spare: Arc<Spare>,
    pub syncs: u64,
    pub bytes: u64,
}

impl Writer {
    pub fn new(
        dir: PathBuf,
        tail: Tail,
        kept: Kept,
        index: Arc<Mutex<Index>>,
        spare: Arc<Spare>,
        marked: bool,
    ) -> Self {
        let synced_to = tail.at;
        let begun = tail.at > FIRST_RECORD;
        spare.prepare(tail.sequence + 1);
        let mut writer = Self {
            dir,
            tail,
            buffer: Vec::new(),
            synced_to,
            dirty: false,
            marked: marked || !begun,
            purged: false,
            kept,
            index,
            spare,
            syncs: 0,
            bytes: 0,
        };
        if !begun {
            writer.begin();
        }
        writer
    }

    /// Adds the records of `op` to the buffer. They are durable after [`Writer::sync`].
    pub fn write(&mut self, op: &Op) -> Result<(), LogError> {
        match op {
            Op::Entries { first, entries } => {
                for (index, entry) in (*first..).zip(entries) {
                    let offset = self.put(Kind::Entry, index, entry)?;
                    self.kept.append(index, 1)?;
                    let mut positions = self.index.lock();
                    positions.add(index, offset);
                    positions.set_end(self.end() as u32);
                }
            }
            Op::Vote(vote) => {
                self.put(Kind::Vote, 0, vote)?;
                self.kept.vote = Some(vote.clone());
            }
            Op::Committed(committed) => {
                self.put(Kind::Committed, 0, committed)?;
                self.kept.committed = Some(committed.clone());
            }
            Op::Owner(owner) => {
                self.put(Kind::Owner, 0, owner)?;
                self.kept.owner = Some(owner.clone());
            }
            Op::Truncate(index) => {
                self.put(Kind::Truncate, *index, &[])?;
                self.kept.truncate(*index);
                self.index.lock().truncate(self.kept.next);
            }
            Op::Purge(index, log_id) => {
                self.put(Kind::Purge, *index, log_id)?;
                self.kept.purge(*index, log_id.clone());
                self.index.lock().purge(*index);
                self.purged = true;
            }
            // Waiting for a segment could stop all writes for as long as the disk is full.
            Op::Seal if !self.spare.is_ready() => {}
            Op::Seal => {
                self.rotate()?;
                self.purged = true;
            }
        }
        Ok(())
    }

    /// Makes all written records durable. Only then are unneeded segments removed.
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.write_out()?;
        if self.dirty {
            let path = || segment::path(&self.dir, self.tail.sequence);
            if !Fault::LostSync.is_planted() {
                self.tail.file.sync().map_err(|error| LogError::sync(&path())(error))?;
            }
            self.syncs += 1;
            self.synced_to = self.tail.at;
            self.dirty = false;
            self.marked = false;
        }
        if std::mem::take(&mut self.purged) {
            let unneeded = self.index.lock().remove_unneeded();
            self.spare.remove(unneeded);
        }
        Ok(())
    }

    /// Appends a sync marker, without an fsync. Once the marker is on disk, corruption of the last
    /// batch can't be mistaken for a torn write.
    pub fn mark(&mut self) -> Result<(), LogError> {
        if self.marked || self.end() + 2 * record::HEADER_BYTES > self.tail.bytes {
            return Ok(());
        }
        self.push(Kind::Synced, 0, &[]);
        self.marked = true;
        self.write_out()
    }

    /// Returns the bytes left for entries in the live segment.
    pub fn room(&self) -> u64 {
        self.tail.bytes.saturating_sub(self.end() + record::HEADER_BYTES) as u64
    }

    fn end(&self) -> usize {
        self.tail.at + self.buffer.len()
    }

    /// Adds one record and returns its offset. If it does not fit, the next segment becomes live
    /// first.
    fn put(&mut self, kind: Kind, index: u64, payload: &[u8]) -> Result<u32, LogError> {
        let needed = record::size(self.tail.file.stored_bytes(payload)) + record::HEADER_BYTES;
        if self.end() + needed > self.tail.bytes {
            self.rotate()?;
        }
        Ok(self.push(kind, index, payload))
    }

    fn push(&mut self, kind: Kind, index: u64, payload: &[u8]) -> u32 {
        let at = self.end();
        let sealed = self.tail.file.seal(kind, index, payload, self.tail.crc);
        let synced_to = self.synced_to as u32;
        self.tail.crc =
            record::encode(&mut self.buffer, kind, index, &sealed, self.tail.crc, synced_to);
        at as u32
    }

    fn write_out(&mut self) -> Result<(), LogError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let offset = self.tail.at as u64;
        let mut waited = false;
        let end = self.end();
        // Pad a write that starts a new page with zeros to the page's end. A partial write would
        // make the kernel read the page first if it is no longer cached.
        let padded = end.next_multiple_of(PAGE_BYTES).min(self.tail.bytes);
        if padded > end.max(self.tail.at.next_multiple_of(PAGE_BYTES)) {
            self.buffer.resize(padded - self.tail.at, 0);
        }
        while let Err(error) = self.tail.file.write_at(&self.buffer, offset) {
            let path = segment::path(&self.dir, self.tail.sequence);
            let error = LogError::io("write", &path)(error);
            if !error.is_full() {
                return Err(error);
            }
            // Copy-on-write file systems need free blocks even for overwrites. None of the buffer
            // has been synced, so the retry writes all of it again.
            self.spare.wait_for_space()?;
            waited = true;
        }
        if waited {
            self.spare.found_space();
        }
        self.bytes += (end - self.tail.at) as u64;
        self.tail.at = end;
        self.buffer.clear();
        self.dirty = true;
        Ok(())
    }

    /// Switches to a new segment if the live one uses outdated encryption. If the disk is too full
    /// for that, the live segment stays in use until it is full.
    pub fn renew(&mut self) -> Result<(), LogError> {
        if !self.tail.file.outdated || !self.spare.make(self.tail.sequence + 1) {
            return Ok(());
        }
        self.rotate()?;
        // Make `sync` remove the segments without entries once the new segment is durable.
        self.purged = true;
        self.sync()
    }

    /// Seals the live segment and continues in the next one. The next segment is durable before the
    /// seal is written. The old one is synced before anything is written to the new one.
    fn rotate(&mut self) -> Result<(), LogError> {
        let sequence = self.tail.sequence + 1;
        let file = self.spare.take(sequence)?;
        let path = segment::path(&self.dir, sequence);
        let bytes = file.len().map_err(LogError::io("measure", &path))?;
        self.push(Kind::Seal, self.kept.next, &[]);
        self.index.lock().set_end(self.end() as u32);
        self.sync()?;
        self.index.lock().add_segment(sequence, file.clone(), self.kept.next);
        let crc = self.tail.crc;
        self.tail = Tail { sequence, file, bytes: bytes as usize, at: FIRST_RECORD, crc };
        self.synced_to = FIRST_RECORD;
        self.spare.prepare(sequence + 1);
        self.begin();
        Ok(())
    }

    /// Starts a segment with a summary of all earlier ones. So those can be removed later without
    /// copying anything.
    fn begin(&mut self) {
        let kept = self.kept.clone();
        self.push(Kind::Begin, kept.next, &kept.first.to_le_bytes());
        if let Some(owner) = &kept.owner {
            self.push(Kind::Owner, 0, owner);
        }
        if let Some(vote) = &kept.vote {
            self.push(Kind::Vote, 0, vote);
        }
        if let Some(committed) = &kept.committed {
            self.push(Kind::Committed, 0, committed);
        }
        if let Some((index, log_id)) = &kept.purged {
            self.push(Kind::Purge, *index, log_id);
        }
        self.index.lock().set_end(self.end() as u32);
    }
}
