//! Creates the next segment in advance and removes old ones, so that writes don't wait for either.
//! A *segment* is one file of the log. A preallocated segment without records is *blank*.
//!
//! Writing 64 MiB of zeros takes a tenth of a second or more. So a thread creates the next segment
//! as soon as the one before is in use.
//!
//! If the disk is full, the thread keeps retrying. The flusher fills its segment and then waits for
//! space, so no write is lost or partial, and the log recovers automatically.
//! [`SegmentAllocator::full`] lets higher layers reject writes long before that. About one segment
//! of space then remains for urgent writes, and for purges, which free space.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::LogOptions;
use super::error::LogError;
use super::segment::{self, SegmentFile};
use crate::background;
use crate::disk::{self, Disk};

/// Time between checks whether a full disk has space again.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Preallocates and removes segments. Shared by the flusher and the thread that runs [`Self::run`].
pub struct SegmentAllocator {
    pub disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: LogOptions,
    /// Whether the log runs in a simulation, where a request for a segment schedules
    /// [`Self::run_once`] instead of waking a thread.
    is_simulated: bool,
    /// Bytes of the disk that are reserved for other files.
    reserved_bytes: OnceLock<Arc<AtomicU64>>,
    /// Called when the disk becomes full or has space again.
    on_disk_full_change: OnceLock<Box<dyn Fn(bool) + Send + Sync>>,
    is_disk_full: AtomicBool,
    state: Mutex<AllocatorState>,
    state_changed: Condvar,
}

#[derive(Debug, Default)]
struct AllocatorState {
    /// Sequence number of the segment to create next.
    requested_sequence: Option<u64>,
    /// The preallocated segment that the writer has not taken yet.
    preallocated_segment: Option<(u64, SegmentFile)>,
    /// Sequence numbers of the segments to remove, oldest first.
    obsolete_segments: VecDeque<u64>,
    failure: Option<LogError>,
    /// Whether removing a segment has failed. No further segments are removed then, because that
    /// would leave a gap in the sequence numbers.
    removal_failed: bool,
    /// Whether the log is closing. A full disk is then an error, instead of a reason to wait.
    is_closing: bool,
    should_stop: bool,
}

impl SegmentAllocator {
    pub fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        options: LogOptions,
        blank: Option<(u64, SegmentFile)>,
    ) -> Self {
        Self {
            disk,
            dir,
            is_simulated: !options.inline && background::is_simulated(),
            options,
            reserved_bytes: OnceLock::new(),
            on_disk_full_change: OnceLock::new(),
            is_disk_full: AtomicBool::new(false),
            state: Mutex::new(AllocatorState {
                preallocated_segment: blank,
                ..AllocatorState::default()
            }),
            state_changed: Condvar::new(),
        }
    }

    /// Registers `callback`, and calls it with whether the disk is full, now and after each change.
    pub fn on_full_change(&self, callback: Box<dyn Fn(bool) + Send + Sync>) {
        let callback = self.on_disk_full_change.get_or_init(|| callback);
        callback(self.full());
    }

    /// Records whether the disk is full, and reports a change to the callback. Returns whether the
    /// value changed.
    fn set_full(&self, full: bool) -> bool {
        let has_changed = self.is_disk_full.swap(full, Ordering::AcqRel) != full;
        if has_changed && let Some(callback) = self.on_disk_full_change.get() {
            callback(full);
        }
        has_changed
    }

    /// Makes the allocator leave `bytes` of disk space free for other files. Later calls are
    /// ignored.
    pub fn reserve_disk_space(&self, bytes: Arc<AtomicU64>) {
        self.reserved_bytes.get_or_init(|| bytes);
    }

    /// Requests a segment that [`SegmentAllocator::take`] will return later.
    pub fn prepare(self: &Arc<Self>, sequence: u64) {
        let mut state = self.state.lock();
        if state
            .preallocated_segment
            .as_ref()
            .is_none_or(|(ready_sequence, _)| *ready_sequence != sequence)
        {
            state.requested_sequence = Some(sequence);
            drop(state);
            self.wake();
        }
    }

    /// Returns the sequence number of the preallocated segment, if there is one.
    pub fn blank_sequence(&self) -> Option<u64> {
        self.state.lock().preallocated_segment.as_ref().map(|(sequence, _)| *sequence)
    }

    /// Creates the preallocated segment `sequence` again. Returns `false` and does nothing if the
    /// writer has already taken that segment.
    pub fn replace_blank(self: &Arc<Self>, sequence: u64) -> bool {
        let mut state = self.state.lock();
        if state
            .preallocated_segment
            .take_if(|(ready_sequence, _)| *ready_sequence == sequence)
            .is_none()
        {
            return false;
        }
        state.requested_sequence = Some(sequence);
        drop(state);
        self.wake();
        true
    }

    /// Returns whether a background thread creates and removes the segments.
    fn has_thread(&self) -> bool {
        !self.options.inline && !self.is_simulated
    }

    fn wake(self: &Arc<Self>) {
        if !self.is_simulated {
            self.state_changed.notify_all();
            return;
        }
        let segment_allocator = Arc::clone(self);
        background::start("jeton-log-spare", move || segment_allocator.run_once())
            .expect("a simulated task always starts");
    }

    /// Creates the requested segment. A simulation schedules this function instead of running
    /// [`Self::run`] on a thread.
    fn run_once(self: &Arc<Self>) {
        let mut state = self.state.lock();
        let Some(sequence) = state.requested_sequence.take() else { return };
        if state.should_stop || state.is_closing {
            return;
        }
        drop(state);

        let result = self.create(sequence);
        let should_retry = self.record_result(&mut self.state.lock(), sequence, result);
        if should_retry {
            self.wake();
        }
    }

    /// Whether [`SegmentAllocator::take`] returns without waiting for another thread.
    pub fn is_ready(&self) -> bool {
        self.options.inline || self.state.lock().preallocated_segment.is_some()
    }

    /// Returns the requested segment, waiting until it is ready. Call [`Self::prepare`] with the
    /// same `sequence` first, or this may wait forever.
    pub fn take(&self, sequence: u64) -> Result<SegmentFile, LogError> {
        let mut state = self.state.lock();
        loop {
            if let Some((_, file)) = state
                .preallocated_segment
                .take_if(|(ready_sequence, _)| *ready_sequence == sequence)
            {
                return Ok(file);
            }

            // There is no thread to wait for, so create the segment here.
            if !self.has_thread() {
                state.requested_sequence = None;
                return self.create(sequence).map_err(|error| self.map_full_error(error));
            }

            if let Some(error) = &state.failure {
                return Err(error.clone());
            }
            if state.is_closing && self.full() {
                return Err(LogError::Full { dir: self.dir.clone() });
            }
            self.state_changed.wait(&mut state);
        }
    }

    /// Waits for the retry interval after a write has failed on a full disk. Returns
    /// [`LogError::Full`] if the writer must not retry, because the log is closing or has no
    /// threads.
    pub fn wait_for_space(&self) -> Result<(), LogError> {
        let mut state = self.state.lock();
        self.set_full(true);
        if self.has_thread() && !state.is_closing {
            self.state_changed.wait_for(&mut state, DISK_FULL_RETRY_INTERVAL);
        }
        if !self.has_thread() || state.is_closing {
            return Err(LogError::Full { dir: self.dir.clone() });
        }
        Ok(())
    }

    /// Reports that a write succeeded after [`Self::wait_for_space`].
    pub fn report_space_available(&self) {
        // Clear the disk-full flag, unless the next segment is still waiting to be created. In that
        // case, `run` clears the flag once it has created the segment.
        let state = self.state.lock();
        if state.preallocated_segment.is_some() || state.failure.is_some() {
            self.set_full(false);
        }
    }

    /// Creates the next segment synchronously, and returns whether that succeeded. Must not run
    /// concurrently with [`Self::run`].
    pub fn create_now(&self, sequence: u64) -> bool {
        let result = self.create(sequence).inspect_err(|error| {
            let cause: &dyn std::error::Error = error;
            tracing::warn!(cause, "the log can't continue in a new segment yet");
        });

        let mut state = self.state.lock();
        // After a failure, ask the background thread to retry. Otherwise `take` would wait forever.
        state.requested_sequence = if result.is_err() { Some(sequence) } else { None };
        state.preallocated_segment = result.ok().map(|file| (sequence, file));
        state.preallocated_segment.is_some()
    }

    /// Removes the segments with these sequence numbers, oldest first. If a removal fails, the
    /// remaining files stay on disk until the log is opened again.
    pub fn remove(&self, sequences: Vec<u64>) {
        if !self.has_thread() {
            sequences.into_iter().for_each(|sequence| self.remove_one(sequence));
            return;
        }
        self.state.lock().obsolete_segments.extend(sequences);
        self.state_changed.notify_all();
    }

    /// Returns whether the disk is too full for the next segment.
    pub fn full(&self) -> bool {
        self.is_disk_full.load(Ordering::Acquire)
    }

    /// Prepares for shutdown: from now on, calls fail on a full disk instead of waiting for space.
    pub fn close(&self) {
        self.state.lock().is_closing = true;
        self.state_changed.notify_all();
    }

    /// Ends [`SegmentAllocator::run`] after it has removed all segments passed to
    /// [`SegmentAllocator::remove`].
    pub fn stop(&self) {
        self.state.lock().should_stop = true;
        self.state_changed.notify_all();
    }

    /// Creates and removes segments until [`SegmentAllocator::stop`]. Runs on its own thread.
    pub fn run(&self) {
        let mut state = self.state.lock();
        loop {
            // If the disk has space, create the next segment before removing obsolete ones.
            // Removals are slow, and writes may be waiting for the next segment.
            let should_create_first = state.requested_sequence.is_some()
                && !state.should_stop
                && self.check_free_space().is_ok()
                && !self.full();
            if !should_create_first && let Some(sequence) = state.obsolete_segments.pop_front() {
                drop(state);
                self.remove_one(sequence);
                state = self.state.lock();
            } else if state.should_stop {
                return;
            } else if let Some(sequence) = state.requested_sequence.take() {
                drop(state);
                let result = self.create(sequence);
                state = self.state.lock();
                let is_disk_full = self.record_result(&mut state, sequence, result);
                if is_disk_full && state.obsolete_segments.is_empty() && !state.should_stop {
                    self.state_changed.wait_for(&mut state, DISK_FULL_RETRY_INTERVAL);
                }
            } else {
                self.state_changed.wait(&mut state);
            }
        }
    }

    /// Records the result of creating a segment. Returns `true` if the disk is full, so that the
    /// caller should retry.
    fn record_result(
        &self,
        state: &mut AllocatorState,
        sequence: u64,
        result: Result<SegmentFile, LogError>,
    ) -> bool {
        match result {
            Ok(file) => {
                // Log changes of the disk-full state only at debug level. A higher layer alerts the
                // operator if the disk stays full.
                if self.set_full(false) {
                    tracing::debug!(dir = %self.dir.display(), "the log has disk space again");
                }
                state.preallocated_segment = Some((sequence, file));
                self.state_changed.notify_all();
                false
            }
            Err(error) if error.is_full() => {
                if self.set_full(true) {
                    let cause: &dyn std::error::Error = &error;
                    tracing::debug!(cause, "the disk is full: can't create the next segment");
                }
                state.requested_sequence.get_or_insert(sequence);
                self.state_changed.notify_all();
                true
            }
            Err(error) => {
                state.failure = Some(error);
                self.state_changed.notify_all();
                false
            }
        }
    }

    /// Requires room for a segment of the full size, even if the next one is smaller. So the free
    /// space below which a disk counts as full doesn't depend on the log's age.
    fn check_free_space(&self) -> Result<(), LogError> {
        let reserved_bytes =
            self.reserved_bytes.get().map_or(0, |bytes| bytes.load(Ordering::Acquire));
        let needed_bytes = self.options.segment_bytes.saturating_add(reserved_bytes);
        disk::check_free_space(self.disk.as_ref(), &self.dir, needed_bytes)
            .map_err(LogError::io("make the next segment in", &self.dir))
    }

    fn create(&self, sequence: u64) -> Result<SegmentFile, LogError> {
        self.check_free_space()?;
        let bytes = self.options.new_segment_bytes(sequence);
        segment::create(self.disk.as_ref(), &self.dir, sequence, bytes)
    }

    fn map_full_error(&self, error: LogError) -> LogError {
        if error.is_full() { LogError::Full { dir: self.dir.clone() } } else { error }
    }

    /// Removes one segment, and fsyncs the directory, so that removals become durable in order.
    /// Does nothing if an earlier removal has failed. The remaining segments therefore have
    /// consecutive numbers even after a crash, and recovery can treat any gap as a lost segment.
    fn remove_one(&self, sequence: u64) {
        if self.state.lock().removal_failed {
            return;
        }

        let path = segment::path(&self.dir, sequence);
        let removal = match self.disk.discard(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            other => other,
        };
        if let Err(error) = removal.and_then(|()| self.disk.sync_dir(&self.dir)) {
            self.state.lock().removal_failed = true;
            tracing::warn!(
                file = %path.display(),
                %error,
                "can't remove old segments of the log: they stay until the next start"
            );
        }
    }
}
