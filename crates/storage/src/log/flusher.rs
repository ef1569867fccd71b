//! Group commit: the queue of pending writes, and the thread that writes and fsyncs them in
//! batches.
//!
//! Each queued write gets the next number, which is its *ticket*. Writes become durable in
//! that order, so one number shows which writes have been fsynced.
//!
//! Lock order: `writer`, then `queue_state`, then `index`. Callbacks run without any of these
//! locks.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::cache::Cache;
use super::error::LogError;
use super::index::Index;
use super::log_state::LogMetadata;
use super::recovery::{self, LogReport};
use super::segment::{
    ENCRYPTED_RESERVED_BYTES, METADATA_BYTES_MAX, OWNER_BYTES_MAX, RESERVED_BYTES,
};
use super::segment_allocator::SegmentAllocator;
use super::writer::{WriteOperation, Writer};
use super::{LogOptions, LogState, LogStats, WriteCallback, read_run, record};
use crate::background;
use crate::disk::Disk;

/// When the disk is full, the live segment's size divided by this number is reserved for records
/// other than log entries, such as votes and purges.
const METADATA_RESERVE_DIVISOR: u64 = 16;

/// The parts of the log that its callers share with the flusher thread.
pub struct Shared {
    pub dir: PathBuf,
    options: LogOptions,
    /// The maximum size of an entry.
    entry_bytes_max: usize,
    /// Whether the log runs in a simulation. There is no flusher thread then, and writes schedule
    /// [`Shared::run_once`] instead.
    is_simulated: bool,
    queue_state: Mutex<WriteQueueState>,
    /// Signals that a write was queued, or that the log is closing.
    write_queued: Condvar,
    /// Signals that a batch was synced, or that the log has failed.
    batch_synced: Condvar,
    pub writer: Mutex<Writer>,
    /// The file offset of each entry.
    pub index: Arc<Mutex<Index>>,
    /// Preallocates the next (spare) segment, removes old segments, and detects a full disk.
    pub allocator: Arc<SegmentAllocator>,
}

/// The write queue, and the in-memory state of the log that includes the queued writes.
#[derive(Default)]
struct WriteQueueState {
    /// The log's metadata as callers see it, including the effects of queued writes.
    metadata: LogMetadata,
    cache: Cache,
    queue: VecDeque<PendingWrite>,
    /// Bytes of all writes that are queued or being written, and not synced yet.
    unsynced_bytes: usize,
    /// Whether the latest committed log id still has to be written to the segment.
    committed_is_dirty: bool,
    /// Ticket of the last queued write.
    last_queued_ticket: u64,
    /// Ticket of the last durable write.
    last_synced_ticket: u64,
    /// Number of truncations so far. A read uses it to detect a concurrent truncation.
    truncation_count: u64,
    failure: Option<LogError>,
    is_closing: bool,
    /// Whether the flusher is waiting for work, so that the next write must wake it.
    is_flusher_idle: bool,
    stats: LogStats,
}

struct PendingWrite {
    op: WriteOperation,
    ticket: u64,
    on_complete: Option<WriteCallback>,
}

impl Shared {
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        options: LogOptions,
    ) -> Result<(Arc<Self>, LogReport), LogError> {
        let first_segment_bytes = options.new_segment_bytes(1);
        let recovered_log = recovery::recover(disk.as_ref(), dir, first_segment_bytes)?;
        let is_encrypted = disk.encryption().is_some();
        let reserved_bytes = if is_encrypted { ENCRYPTED_RESERVED_BYTES } else { RESERVED_BYTES };
        let is_simulated = !options.inline && background::is_simulated();

        // Don't use a preallocated segment whose encryption differs from the current setting. The
        // allocator will create that segment again.
        let blank_segment = recovered_log.blank.filter(|(_, file)| !file.outdated);
        let segment_allocator =
            SegmentAllocator::new(disk, dir.into(), options.clone(), blank_segment);
        let segment_allocator = Arc::new(segment_allocator);
        segment_allocator.remove(recovered_log.obsolete);

        let index = Arc::new(Mutex::new(recovered_log.index));
        let ends_with_sync_marker = recovered_log.report.marked;
        let mut writer = Writer::new(
            dir.to_owned(),
            recovered_log.tail,
            recovered_log.metadata.clone(),
            Arc::clone(&index),
            Arc::clone(&segment_allocator),
            ends_with_sync_marker,
        );
        writer.rotate_if_outdated()?;

        let queue_state = WriteQueueState {
            cache: Cache::new(recovered_log.metadata.next),
            metadata: recovered_log.metadata,
            is_flusher_idle: is_simulated,
            stats: LogStats { remaining_bytes: writer.remaining_bytes(), ..LogStats::default() },
            ..WriteQueueState::default()
        };
        let shared = Self {
            dir: dir.to_owned(),
            options,
            entry_bytes_max: first_segment_bytes as usize - reserved_bytes,
            is_simulated,
            queue_state: Mutex::new(queue_state),
            write_queued: Condvar::new(),
            batch_synced: Condvar::new(),
            writer: Mutex::new(writer),
            index,
            allocator: segment_allocator,
        };
        Ok((Arc::new(shared), recovered_log.report))
    }

    /// Starts the flusher and the thread that prepares segments.
    pub fn spawn(self: &Arc<Self>, dir: &Path) -> Result<Vec<JoinHandle<()>>, LogError> {
        if self.options.inline || self.is_simulated {
            return Ok(Vec::new());
        }

        let shared = Arc::clone(self);
        let segment_allocator = Arc::clone(&self.allocator);
        let allocator_thread =
            background::thread("jeton-log-spare", move || segment_allocator.run())
                .map_err(LogError::io("start a thread for", dir))?;
        let flusher = background::thread("jeton-log", move || shared.run()).map_err(|error| {
            self.allocator.stop();
            LogError::io("start a thread for", dir)(error)
        })?;
        Ok(vec![flusher, allocator_thread])
    }

    /// Queues a write, and makes it visible to readers. If the write is rejected, `on_complete`
    /// receives the error at once, on the calling thread.
    pub fn submit(self: &Arc<Self>, op: WriteOperation, on_complete: Option<WriteCallback>) {
        let mut queue_state = self.queue_state.lock();
        if let Err(error) = queue_state.accept_write(&op, self.entry_bytes_max) {
            drop(queue_state);
            if let Some(done) = on_complete {
                done(Err(error));
            }
            return;
        }

        // `accept_write` has just assigned this ticket.
        let ticket = queue_state.last_queued_ticket;
        queue_state.unsynced_bytes += op.record_bytes();
        queue_state.queue.push_back(PendingWrite { op, ticket, on_complete });
        let needs_wakeup = std::mem::take(&mut queue_state.is_flusher_idle);
        drop(queue_state);

        if needs_wakeup {
            self.wake();
        }

        // Without a flusher thread, the caller writes and fsyncs the queue itself.
        if self.options.inline {
            while self.flush() {}
            self.write_sync_marker();
        }
    }

    fn wake(self: &Arc<Self>) {
        if !self.is_simulated {
            self.write_queued.notify_one();
            return;
        }
        let shared = Arc::clone(self);
        background::start("jeton-log", move || shared.run_once())
            .expect("a simulated task always starts");
    }

    /// Writes and fsyncs one batch. A simulation schedules this function instead of running
    /// [`Shared::run`] on a thread.
    fn run_once(self: &Arc<Self>) {
        self.flush();

        let mut queue_state = self.queue_state.lock();
        if queue_state.is_closing {
            return;
        }
        queue_state.is_flusher_idle = queue_state.queue.is_empty();
        let is_flusher_idle = queue_state.is_flusher_idle;
        drop(queue_state);

        if is_flusher_idle {
            self.write_sync_marker();
        } else {
            self.wake();
        }
    }

    /// Queues a write, and waits until it is durable.
    pub fn write(self: &Arc<Self>, op: WriteOperation) -> Result<(), LogError> {
        let (sender, receiver) = mpsc::channel();
        self.submit(op, Some(Box::new(move |result| drop(sender.send(result)))));
        // A simulated task must not wait for another task, so flush the queue here.
        while self.is_simulated && self.flush() {}
        receiver.recv().unwrap_or(Err(LogError::Closed))
    }

    pub fn save_committed(&self, committed: Bytes) {
        if committed.len() > METADATA_BYTES_MAX {
            // It is safe not to store the committed log id, because its only purpose is to speed up
            // a restart.
            tracing::error!(bytes = committed.len(), "the committed log id is too large to keep");
            return;
        }

        let mut queue_state = self.queue_state.lock();
        queue_state.metadata.committed = Some(committed);
        queue_state.committed_is_dirty = true;
    }

    pub fn state(&self) -> LogState {
        let LogMetadata { first, next, purged, vote, committed, owner } =
            self.queue_state.lock().metadata.clone();
        LogState {
            first: (first < next).then_some(first),
            last: (first < next).then(|| next - 1),
            purged,
            vote,
            committed,
            owner,
        }
    }

    pub fn stats(&self) -> LogStats {
        let queue_state = self.queue_state.lock();
        let segments = self.index.lock().segment_count();
        let full = self.allocator.full();
        let cache_bytes = queue_state.cache.bytes();
        LogStats { segments, cache_bytes, full, ..queue_state.stats }
    }

    /// Returns whether `bytes` more can be written without blocking on a full disk. If there is no
    /// space for a new segment, they must fit into the current one, with all queued writes.
    pub fn has_capacity(&self, bytes: usize) -> bool {
        if !self.allocator.full() {
            return true;
        }

        let queue_state = self.queue_state.lock();
        let reserved_bytes = self.index.lock().live_segment_bytes() / METADATA_RESERVE_DIVISOR;
        (queue_state.unsynced_bytes + bytes) as u64 + reserved_bytes
            <= queue_state.stats.remaining_bytes
    }

    /// Blocks until the entry at the log index `index` is durable.
    pub fn wait_synced(&self, index: u64) -> Result<(), LogError> {
        let mut queue_state = self.queue_state.lock();
        if index >= queue_state.metadata.next {
            return Err(LogError::Absent { index });
        }

        // An entry that is not cached is durable, because unsynced entries are never evicted.
        let Some(ticket) = queue_state.cache.ticket(index) else { return Ok(()) };
        while queue_state.last_synced_ticket < ticket {
            if let Some(error) = &queue_state.failure {
                return Err(error.clone());
            }
            if self.is_simulated {
                // A simulation has no flusher thread to wait for.
                drop(queue_state);
                self.flush();
                queue_state = self.queue_state.lock();
                continue;
            }
            self.batch_synced.wait(&mut queue_state);
        }
        Ok(())
    }

    /// Returns the entries in the log index range `from..to`: at most `bytes_max` bytes, but at
    /// least one entry if any exists. Older entries come from the files, newer ones from the cache.
    pub fn read(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, LogError> {
        let mut collected_entries = CollectedEntries { entries: Vec::new(), bytes: 0, bytes_max };
        let mut truncations_at_start = None;
        let mut next_index = from;
        loop {
            let queue_state = self.queue_state.lock();
            // Remember the truncation count in the first iteration, and compare it in later ones.
            let expected_count = *truncations_at_start.get_or_insert(queue_state.truncation_count);
            if expected_count != queue_state.truncation_count {
                // A truncation replaced entries while a file was being read. Start again, so that
                // the result is the log's content at one moment.
                truncations_at_start = None;
                next_index = from;
                collected_entries.clear();
                continue;
            }

            next_index = next_index.max(queue_state.metadata.first);
            let to = to.min(queue_state.metadata.next);
            if next_index >= to {
                return Ok(collected_entries.entries);
            }

            // The cache holds all entries from its first index to the end of the log.
            if next_index >= queue_state.cache.first() {
                for (index, entry) in (next_index..to).zip(queue_state.cache.from(next_index)) {
                    if !collected_entries.add(index, entry.clone()) {
                        break;
                    }
                }
                return Ok(collected_entries.entries);
            }

            // Read older entries from their segment, without holding the lock during the I/O.
            let uncached_end = to.min(queue_state.cache.first());
            let remaining_bytes = bytes_max.saturating_sub(collected_entries.bytes);
            let run = self.index.lock().find_run(next_index, uncached_end, remaining_bytes);
            drop(queue_state);
            let run = run.ok_or(LogError::Absent { index: next_index })?;
            for (index, entry) in (next_index..).zip(read_run(&self.dir, &run)?) {
                if !collected_entries.add(index, entry) {
                    return Ok(collected_entries.entries);
                }
                next_index = index + 1;
            }
        }
    }

    /// Refuses further writes, and asks the threads to exit once the queued writes are flushed.
    pub fn close(&self) {
        self.allocator.close();
        let mut queue_state = self.queue_state.lock();
        let was_open = !queue_state.is_closing;
        queue_state.is_closing = true;
        queue_state.is_flusher_idle = false;
        drop(queue_state);

        self.write_queued.notify_all();
        if was_open && (self.options.inline || self.is_simulated) {
            self.finish();
        }
    }

    /// Runs the flusher thread: writes batches until the log is closed and the queue is empty.
    fn run(&self) {
        let _guard = FailWritesOnExit(self);
        self.write_sync_marker();
        while self.wait_for_writes() {
            self.flush();
            // The callbacks have run, so no caller waits for this write. A busy log needs no
            // markers, because each batch confirms the fsync of the batch before it.
            if self.queue_state.lock().queue.is_empty() {
                self.write_sync_marker();
            }
        }
        self.finish();
    }

    /// Waits until a write is queued. Returns `false` if the log closes instead.
    fn wait_for_writes(&self) -> bool {
        let mut queue_state = self.queue_state.lock();
        while queue_state.queue.is_empty() && !queue_state.is_closing {
            queue_state.is_flusher_idle = true;
            self.write_queued.wait(&mut queue_state);
        }

        queue_state.is_flusher_idle = false;
        !queue_state.queue.is_empty()
    }

    /// Writes and syncs one batch, calls its callbacks, and returns whether more writes are queued.
    fn flush(&self) -> bool {
        let mut writer = self.writer.lock();
        let (batch, committed) = self.queue_state.lock().next_batch(self.options.batch_bytes_max);

        let outcome = self.write_batch(&mut writer, &batch, committed);
        let has_more = self.complete_batch(&writer, &batch, outcome.as_ref().err());
        drop(writer);

        // Run the callbacks without any lock, because they may call the log.
        for done in batch.into_iter().filter_map(|item| item.on_complete) {
            done(outcome.clone());
        }
        has_more
    }

    /// Performs a group commit: buffers all writes, then fsyncs once. Any error fails the whole
    /// batch.
    fn write_batch(
        &self,
        writer: &mut Writer,
        batch: &[PendingWrite],
        committed: Option<Bytes>,
    ) -> Result<(), LogError> {
        if let Some(error) = self.failure() {
            return Err(error);
        }

        for item in batch {
            writer.write(&item.op)?;
        }
        if let Some(committed) = committed {
            writer.write(&WriteOperation::Committed(committed))?;
        }
        writer.sync()
    }

    /// Records the result of a batch and wakes its waiters. Returns whether more writes are queued.
    fn complete_batch(
        &self,
        writer: &Writer,
        batch: &[PendingWrite],
        failure: Option<&LogError>,
    ) -> bool {
        let mut queue_state = self.queue_state.lock();
        if let Some(error) = failure {
            if queue_state.failure.is_none() {
                tracing::error!(%error, "the log has failed: it accepts no more writes");
                queue_state.failure = Some(error.clone());
            }
        } else {
            queue_state.unsynced_bytes -=
                batch.iter().map(|item| item.op.record_bytes()).sum::<usize>();
            if let Some(last_write) = batch.last() {
                queue_state.last_synced_ticket = last_write.ticket;
            }
            let synced_ticket = queue_state.last_synced_ticket;
            queue_state.cache.evict(synced_ticket, self.options.cache_bytes);
            let entries = batch.iter().map(|item| item.op.entry_count() as u64);
            queue_state.stats.entries += entries.sum::<u64>();
            queue_state.stats.syncs = writer.syncs;
            queue_state.stats.bytes = writer.bytes;
            queue_state.stats.remaining_bytes = writer.remaining_bytes();
        }

        let has_more = !queue_state.queue.is_empty();
        drop(queue_state);
        self.batch_synced.notify_all();
        has_more
    }

    /// Appends a record that reports the last batch as fsynced. Called when the queue is empty.
    fn write_sync_marker(&self) {
        let mut writer = self.writer.lock();
        if self.failure().is_none()
            && let Err(error) = writer.write_sync_marker()
        {
            self.complete_batch(&writer, &[], Some(&error));
        }
    }

    /// Drains the queue at shutdown, then syncs the committed log id and a final sync marker.
    fn finish(&self) {
        while self.flush() {}
        self.write_sync_marker();
        // The queue is empty now, so this flush only fsyncs the marker.
        self.flush();
    }

    fn failure(&self) -> Option<LogError> {
        self.queue_state.lock().failure.clone()
    }
}

/// Fails all waiting and later writes when the flusher's thread ends, even if a callback panicked.
/// Otherwise their callers would wait forever.
struct FailWritesOnExit<'a>(&'a Shared);

impl Drop for FailWritesOnExit<'_> {
    fn drop(&mut self) {
        self.0.allocator.stop();
        let mut queue_state = self.0.queue_state.lock();
        queue_state.failure.get_or_insert(LogError::Closed);
        let queue = std::mem::take(&mut queue_state.queue);
        drop(queue_state);

        self.0.batch_synced.notify_all();
        for done in queue.into_iter().filter_map(|item| item.on_complete) {
            done(Err(LogError::Closed));
        }
    }
}

impl WriteQueueState {
    /// Validates a write, assigns its ticket, and applies it to the in-memory metadata and
    /// cache, so that readers see it at once.
    fn accept_write(
        &mut self,
        op: &WriteOperation,
        entry_bytes_max: usize,
    ) -> Result<(), LogError> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }
        if self.is_closing {
            return Err(LogError::Closed);
        }

        let bytes_max = match op {
            WriteOperation::Entries { .. } => entry_bytes_max,
            WriteOperation::Owner(_) => OWNER_BYTES_MAX,
            _ => METADATA_BYTES_MAX,
        };
        if let Some(bytes) = op.largest_payload().filter(|bytes| *bytes > bytes_max) {
            return Err(LogError::TooLarge { bytes, bytes_max });
        }

        let ticket = self.last_queued_ticket + 1;
        match op {
            WriteOperation::Entries { first, entries } => {
                self.metadata.append(*first, entries.len())?;
                self.cache.append(*first, entries, ticket);
            }
            WriteOperation::Vote(vote) => self.metadata.vote = Some(vote.clone()),
            WriteOperation::Committed(committed) => {
                self.metadata.committed = Some(committed.clone())
            }
            WriteOperation::Owner(owner) => self.metadata.owner = Some(owner.clone()),
            WriteOperation::Truncate(index) => {
                self.metadata.truncate(*index);
                self.cache.truncate(self.metadata.next);
                self.truncation_count += 1;
            }
            WriteOperation::Purge(index, log_id) => {
                self.metadata.purge(*index, log_id.clone());
                self.cache.purge(*index);
            }
            WriteOperation::Seal => {}
        }

        self.last_queued_ticket = ticket;
        Ok(())
    }

    /// Takes queued writes for the next batch, until it reaches `bytes_max`. Also returns the
    /// committed log id if it has changed and no writes remain queued.
    ///
    /// The caller must write that id last. Otherwise a crash could preserve the id, but lose the
    /// entries that it refers to.
    fn next_batch(&mut self, bytes_max: usize) -> (Vec<PendingWrite>, Option<Bytes>) {
        let mut batch = Vec::with_capacity(self.queue.len());
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(item) = self.queue.pop_front()
        {
            bytes += item.op.payload_bytes();
            batch.push(item);
        }

        if self.queue.is_empty() && self.committed_is_dirty {
            self.committed_is_dirty = false;
            return (batch, self.metadata.committed.clone());
        }
        (batch, None)
    }
}

impl WriteOperation {
    fn payloads(&self) -> &[Bytes] {
        match self {
            Self::Entries { entries, .. } => entries,
            Self::Vote(bytes)
            | Self::Committed(bytes)
            | Self::Owner(bytes)
            | Self::Purge(_, bytes) => std::slice::from_ref(bytes),
            Self::Truncate(_) | Self::Seal => &[],
        }
    }

    fn largest_payload(&self) -> Option<usize> {
        self.payloads().iter().map(Bytes::len).max()
    }

    fn payload_bytes(&self) -> usize {
        self.payloads().iter().map(Bytes::len).sum()
    }

    fn record_bytes(&self) -> usize {
        self.payloads().iter().map(|payload| record::size(payload.len())).sum()
    }

    fn entry_count(&self) -> usize {
        if let Self::Entries { entries, .. } = self { entries.len() } else { 0 }
    }
}

/// Entries collected by a read.
struct CollectedEntries {
    entries: Vec<(u64, Bytes)>,
    bytes: usize,
    bytes_max: usize,
}

impl CollectedEntries {
    /// Adds an entry unless that would exceed `bytes_max`, and returns whether it was added. The
    /// first entry is always added.
    fn add(&mut self, index: u64, entry: Bytes) -> bool {
        let bytes = self.bytes + entry.len();
        if bytes > self.bytes_max && !self.entries.is_empty() {
            return false;
        }

        self.bytes = bytes;
        self.entries.push((index, entry));
        true
    }

    fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }
}
