//! The Raft write-ahead log. Entries, votes, the committed index, truncations and purges are stored
//! as records in one ordered sequence of preallocated segment files.
//!
//! Callers put their writes into a queue, and their entries also into a cache. The *flusher* thread
//! takes a batch from the queue, writes and fsyncs it, and then runs the callers' callbacks. Reads
//! use the cache for recent entries, and the segment files for older entries. The next segment is
//! preallocated in the background, and is called *blank* until it gets its first record. A new
//! log starts with small segments, and later ones are larger: see [`LogOptions`].
//!
//! The log uses group commit: while one fsync runs, new writes queue up and form the next batch,
//! without any timer. Callers can read their own writes at once; a callback reports when they are
//! durable. After a write or fsync has failed, every later write fails with the same error, and
//! nothing is retried. Records are never overwritten, and files are never reused.
//!
//! Entries, votes and log ids are opaque bytes to the log. A *truncation* drops the newest entries,
//! and a *purge* drops the oldest. A batch is *torn* if a crash left only part of it. The *live*
//! segment is the one that is being written. It is *sealed* by a final record when the log moves on
//! to the next segment.
//!
//! # What a crash leaves
//!
//! - **A batch is written, not synced**: any sectors of it. The next start keeps all records before
//!   the first incomplete one, zeroes the rest, and reports this in [`LogReport::torn`].
//! - **After the fsync, before the callbacks**: the whole batch. The next start keeps it, which is
//!   correct although the batch was never acknowledged.
//! - **The sync marker is written after a batch, and not synced**: all, part or none of the marker.
//!   The next start keeps or discards it; the batch before it is complete.
//! - **The next segment is being created**: `next.tmp`, which the next start removes, or a blank
//!   segment, which it uses.
//! - **The live segment is sealed; the new one is still empty**: a seal, and a blank segment behind
//!   it. The log continues in the blank one.
//! - **The first batch of a new segment is written, not synced**: parts of it. The next start
//!   discards them and writes the segment's first record again.
//! - **A truncation, then other entries with the same indexes**: the records are in the order of
//!   the calls. Recovery keeps a prefix of a torn batch, so it never keeps the new entries without
//!   the truncation.
//! - **A purge is written, not synced**: all or nothing of it. No file has been removed yet.
//! - **A purge is synced; some of the old segments are removed**: the newer segments, without a
//!   gap, because segments are removed oldest first and each removal is fsynced. The next start
//!   removes the rest.
//! - **Recovery has zeroed a torn batch, not synced**: a shorter torn batch, which the next start
//!   zeroes again.
//! - **Only the process ends, killed or after a failed sync**: everything written, but perhaps only
//!   in the page cache, and the kernel may report it as synced. The next start rewrites and fsyncs
//!   everything after the last fsync that is known to have succeeded, before it appends anything.
//!
//! A segment starts with a summary of all earlier segments: first and next index, owner, vote,
//! committed and purged log ids. So old segments can be removed without copying anything.
//!
//! # Damage
//!
//! Each record contains the offset below which everything had been synced (`synced to`). Recovery
//! treats unreadable bytes as a torn batch only if no later record reports them as synced. Each
//! batch thus confirms the fsync of the batch before it. If no further batch is waiting, the log
//! writes a small *sync marker* record for this purpose, without an fsync.
//!
//! **Remaining risk:** power fails before the kernel has written the marker, *and* the very last
//! batch is corrupted. This looks like a torn write, so an acknowledged batch is discarded and
//! reported as torn. For all other corruption the log refuses to open, reports the file and offset,
//! and changes nothing.
//!
//! The log alone can't detect two kinds of data loss. If all bytes from some record to the end of
//! the live segment turn to zeros, they look as if they were never written. If all files are gone,
//! the log looks new. The caller must therefore compare the log with its state. It must also check
//! the *owner*, a record that is written before all others: see [`crate::ownership`].

mod cache;
mod error;
mod flusher;
mod index;
mod log_state;
mod record;
mod recovery;
mod segment;
mod segment_allocator;
mod segment_reader;
mod verification;
mod writer;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::thread::JoinHandle;

use bytes::Bytes;
use jeton_core::limits::ENTRY_BYTES_MAX;
use parking_lot::Mutex;

use crate::disk::Disk;
pub use error::LogError;
use flusher::Shared;
use index::EntryRun;
pub use recovery::{LogReport, TornBatch};
use segment::SegmentFile;
use writer::WriteOperation;

/// The default size of a log's first two segments.
const FIRST_SEGMENT_BYTES: usize = 6 << 20;
// Every release assumes that the next segment has room for any entry.
const _: () = assert!(FIRST_SEGMENT_BYTES > ENTRY_BYTES_MAX + segment::ENCRYPTED_RESERVED_BYTES);

/// Receives the result of a write, on the flusher thread. It must be quick, and must not wait for
/// the log.
pub type WriteCallback = Box<dyn FnOnce(Result<(), LogError>) + Send>;

/// Options for the log's disk and memory usage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogOptions {
    /// The size to which segment files grow. Purges free disk space in whole segments. Default
    /// 64 MiB; from 4 KiB to 1 GiB. Existing segments keep their size.
    pub segment_bytes: u64,
    /// The size of the first two segments, unless `segment_bytes` is smaller. Each further segment
    /// is twice as large as the one before. An entry must be slightly smaller than the first
    /// segment. Default 6 MiB; at least 4 KiB.
    pub first_segment_bytes: u64,
    /// Cache size for recent entries, in addition to unsynced entries. Default 16 MiB.
    pub cache_bytes: usize,
    /// A group commit stops collecting writes at this size. Default 4 MiB.
    pub batch_bytes_max: usize,
    /// If set, the log starts no threads: each call writes, fsyncs and runs its callback before it
    /// returns. Used in simulations.
    pub inline: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            first_segment_bytes: FIRST_SEGMENT_BYTES as u64,
            cache_bytes: 16 << 20,
            batch_bytes_max: 4 << 20,
            inline: false,
        }
    }
}

impl LogOptions {
    /// Returns the size with which the segment `sequence` is created. Numbers start at 1.
    fn new_segment_bytes(&self, sequence: u64) -> u64 {
        let doublings = u32::try_from(sequence.saturating_sub(2)).unwrap_or(u32::MAX);
        let factor = 2_u64.saturating_pow(doublings);
        self.first_segment_bytes.saturating_mul(factor).min(self.segment_bytes)
    }
}

/// The content of the log as its callers see it, including writes that are not synced yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogState {
    /// Index of the first entry.
    pub first: Option<u64>,
    /// The index of the last entry, or `None` if the log is new or all its entries have been
    /// removed.
    pub last: Option<u64>,
    /// The last purged index, and the log id that the caller passed with it.
    pub purged: Option<(u64, Bytes)>,
    /// The latest vote.
    pub vote: Option<Bytes>,
    /// The latest committed log id.
    pub committed: Option<Bytes>,
    /// The bytes that identify the node that owns the log; `None` before [`RaftLog::save_owner`].
    pub owner: Option<Bytes>,
}

impl LogState {
    /// Returns whether the log has ever had a vote or an entry, which means that its node has taken
    /// part in consensus.
    #[must_use]
    pub fn in_use(&self) -> bool {
        self.vote.is_some() || self.last.is_some() || self.purged.is_some()
    }
}

/// Counters since the log was opened, and its current size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Number of fsyncs of segments.
    pub syncs: u64,
    /// Bytes written.
    pub bytes: u64,
    /// Entries written and synced.
    pub entries: u64,
    /// Number of segment files in use.
    pub segments: usize,
    /// The size of the log entries that are cached in memory, in bytes.
    pub cache_bytes: usize,
    /// Bytes still free in the segment that is being written.
    pub remaining_bytes: u64,
    /// The disk is too full for the next segment, so the caller should reject writes that only add
    /// data. Once `remaining_bytes` are used up, writes block until space is freed. The log
    /// recovers automatically.
    pub full: bool,
}

/// The Raft log of one node. Clones share it; dropping the last one shuts the log down.
#[derive(Clone)]
pub struct RaftLog {
    inner: Arc<Inner>,
}

struct Inner {
    shared: Arc<Shared>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl fmt::Debug for RaftLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftLog").field("dir", &self.inner.shared.dir).finish_non_exhaustive()
    }
}

impl RaftLog {
    /// Opens the log in `dir`, or creates an empty one. The caller must hold the directory's lock
    /// (see [`crate::data_dir`]). Everything that recovery finds is fsynced before this returns.
    ///
    /// # Errors
    /// [`LogError`]. If a segment is corrupt or missing, the log's content is left unchanged.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: LogOptions,
    ) -> Result<(Self, LogReport), LogError> {
        let min = 4 << 10;
        let max = 1 << 30;
        for bytes in [options.segment_bytes, options.first_segment_bytes] {
            if !(min..=max).contains(&bytes) {
                return Err(LogError::SegmentBytes { got: bytes, min, max });
            }
        }

        let (shared, report) = Shared::open(disk, dir, options)?;
        if let Some(torn) = &report.torn {
            tracing::warn!(
                file = %torn.file.display(),
                offset = torn.offset,
                bytes = torn.bytes,
                "cut off a batch of the log that was not written completely"
            );
        }

        let threads = Mutex::new(shared.spawn(dir)?);
        Ok((Self { inner: Arc::new(Inner { shared, threads }) }, report))
    }

    /// Appends `entries`; `first` is the index of the first one and must follow the last index.
    /// `done` is called when they are durable.
    ///
    /// # Errors
    /// Errors are passed to `done`. After [`LogError::Gap`] or [`LogError::TooLarge`], nothing was
    /// written. Once the log has failed, `done` receives the error that caused the failure.
    pub fn append(&self, first: u64, entries: Vec<Bytes>, done: WriteCallback) {
        self.inner.shared.submit(WriteOperation::Entries { first, entries }, Some(done));
    }

    /// Saves a vote, in order with all other writes. `done` is called when it is durable.
    pub fn save_vote(&self, vote: Bytes, done: WriteCallback) {
        self.inner.shared.submit(WriteOperation::Vote(vote), Some(done));
    }

    /// Whether `dir` contains a log, even a damaged one. Changes nothing.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, LogError> {
        recovery::exists(disk, dir)
    }

    /// Saves the bytes that identify the log's node, at most 64, and waits until they are durable.
    /// They are copied into every later segment, so they survive purges.
    ///
    /// # Errors
    /// Fails if `owner` is too large, or the log has failed or is closed.
    pub fn save_owner(&self, owner: Bytes) -> Result<(), LogError> {
        self.inner.shared.write(WriteOperation::Owner(owner))
    }

    /// Records the committed log id, replacing any pending one. It is written with the next batch,
    /// after all earlier entries, or at shutdown. There is no callback.
    pub fn save_committed(&self, committed: Bytes) {
        self.inner.shared.save_committed(committed);
    }

    /// Drops the entries from `index` on. The next entry appended must have this index.
    pub fn truncate_from(&self, index: u64, done: WriteCallback) {
        self.inner.shared.submit(WriteOperation::Truncate(index), Some(done));
    }

    /// Drops the entries up to and including `upto`, and stores `log_id` as the id of that entry.
    /// If `upto` is beyond the last entry, the next index becomes `upto + 1`. Unneeded segment
    /// files are removed later, in the background.
    pub fn purge(&self, upto: u64, log_id: Bytes, done: WriteCallback) {
        self.inner.shared.submit(WriteOperation::Purge(upto, log_id), Some(done));
    }

    /// Makes the log continue in a new segment file, so that purging all current entries also
    /// deletes their files. Does nothing if [`RaftLog::can_seal`] is false.
    pub fn seal(&self, done: WriteCallback) {
        self.inner.shared.submit(WriteOperation::Seal, Some(done));
    }

    /// Returns whether the next segment has been preallocated, so that [`RaftLog::seal`] can switch
    /// to it. After each switch, preallocating another segment takes time and disk space.
    #[must_use]
    pub fn can_seal(&self) -> bool {
        self.inner.shared.allocator.is_ready()
    }

    /// Returns the existing entries in `from..to` with their indexes, in order: at most `bytes_max`
    /// bytes, but at least one entry. Includes entries that are not synced yet. An empty or
    /// inverted range returns nothing.
    ///
    /// # Errors
    /// [`LogError::Damaged`] if an entry in a file has changed since it was written, and
    /// [`LogError::Io`].
    pub fn read(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, LogError> {
        self.inner.shared.read(from, to, bytes_max)
    }

    /// Returns the log's index range and metadata, including unsynced writes.
    #[must_use]
    pub fn state(&self) -> LogState {
        self.inner.shared.state()
    }

    /// Waits until the entry `index` is durable. Must not be called from a callback of the log.
    ///
    /// # Errors
    /// [`LogError::Absent`] if it was never appended, or the error that the log has failed with.
    pub fn wait_synced(&self, index: u64) -> Result<(), LogError> {
        self.inner.shared.wait_synced(index)
    }

    /// Returns the log's counters and current size.
    #[must_use]
    pub fn stats(&self) -> LogStats {
        self.inner.shared.stats()
    }

    /// Returns how many bytes the entry `index` and all later records occupy in the log's files.
    #[must_use]
    pub fn bytes_since(&self, index: u64) -> u64 {
        self.inner.shared.index.lock().bytes_since(index)
    }

    /// Returns the size of the oldest segment, which is the least disk space that a purge can free.
    #[must_use]
    pub fn oldest_segment_bytes(&self) -> u64 {
        self.inner.shared.index.lock().oldest_segment_bytes()
    }

    /// Returns the first log index to keep if the log must shrink to `bytes`. Counts whole
    /// segments, starting with the newest.
    #[must_use]
    pub fn first_within(&self, bytes: u64) -> u64 {
        self.inner.shared.index.lock().first_within(bytes)
    }

    /// Returns the index up to which the log must be purged to remove all finished segments that
    /// don't use the current encryption. Returns `None` if there is no such segment.
    #[must_use]
    pub fn outdated_upto(&self) -> Option<u64> {
        self.inner.shared.index.lock().outdated_upto()
    }

    /// Makes the log leave `bytes` of disk space free for other files: it creates no segment that
    /// would use that space. The caller may update the shared value at any time.
    pub fn reserve_disk_space(&self, bytes: Arc<AtomicU64>) {
        self.inner.shared.allocator.reserve_disk_space(bytes);
    }

    /// Registers a callback that receives whether the disk is full, immediately and on every
    /// change. The callback must be quick. Only the first registration takes effect.
    pub fn on_full_disk(&self, callback: Box<dyn Fn(bool) + Send + Sync>) {
        self.inner.shared.allocator.on_full_change(callback);
    }

    /// Returns whether the disk is too full for the next segment; see [`LogStats::full`].
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        self.inner.shared.allocator.full()
    }

    /// Returns whether entries of `bytes` bytes can be written without blocking on a full disk.
    /// Part of the last segment is reserved for votes and purges, because the node needs those to
    /// free disk space again.
    #[must_use]
    pub fn has_capacity(&self, bytes: usize) -> bool {
        self.inner.shared.has_capacity(bytes)
    }

    /// Writes and syncs all pending writes, then stops. Later writes fail with
    /// [`LogError::Closed`]; reads still work. Waits for the flusher, unless it is called from the
    /// flusher's thread.
    pub fn shutdown(&self) {
        self.inner.shutdown();
    }
}

impl Inner {
    fn shutdown(&self) {
        self.shared.close();
        let threads = std::mem::take(&mut *self.threads.lock());
        let current_thread = std::thread::current().id();
        if threads.iter().any(|thread| thread.thread().id() == current_thread) {
            // A write callback has dropped the last handle, so this runs on the flusher thread,
            // which can't join itself. Both threads exit after the callback returns.
            return;
        }

        for thread in threads {
            if thread.join().is_err() {
                tracing::error!("a thread of the log has panicked");
            }
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.shutdown();
    }
}

/// Reads consecutive entries from one segment with a single read, then verifies and decrypts them.
fn read_run(dir: &Path, run: &EntryRun) -> Result<Vec<Bytes>, LogError> {
    let path = segment::path(dir, run.sequence);
    let start = run.offsets.first().copied().unwrap_or(run.end);
    let mut bytes = vec![0; (run.end - start) as usize];
    run.file.read_exact_at(&mut bytes, u64::from(start)).map_err(LogError::io("read", &path))?;
    let bytes = Bytes::from(bytes);

    let mut entries = Vec::with_capacity(run.offsets.len());
    for (index, offset) in (run.first..).zip(&run.offsets) {
        let Some(entry) = decode_entry(&run.file, &bytes, (offset - start) as usize, index) else {
            let reason = format!("entry {index} has an invalid header or checksum");
            return Err(LogError::damaged(&path, *offset as usize, reason));
        };
        entries.push(entry);
    }
    Ok(entries)
}

/// Decodes and decrypts the record at `offset` in `bytes`. Returns `None` if the record is corrupt,
/// or is not the entry `index`.
fn decode_entry(file: &SegmentFile, bytes: &Bytes, offset: usize, index: u64) -> Option<Bytes> {
    let record_bytes = &bytes[offset..];
    let header = record::decode_header(record_bytes)?;
    if header.kind != record::LogRecordKind::Entry || header.index != index {
        return None;
    }
    let payload = header.payload(record_bytes)?;
    file.decrypt_payload(&header, bytes.slice_ref(payload))
}
