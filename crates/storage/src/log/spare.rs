//! Creates the next segment in advance and removes old ones, so that writes don't wait for either.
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

use super::error::LogError;
use super::segment::{self, SegmentFile};
use crate::background;
use crate::disk::{self, Disk};

/// Time between checks whether a full disk has space again.
const RETRY: Duration = Duration::from_millis(200);

/// Preallocates and removes segments. Shared by the flusher and the thread that runs [`Self::run`].
pub struct Spare {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    /// There is no background thread: each call does its work inline.
    inline: bool,
    /// In a simulation, each requested segment schedules [`Self::run_once`].
    in_turns: bool,
    /// Bytes of the disk that are reserved for other files.
    left_free: OnceLock<Arc<AtomicU64>>,
    /// Called when the disk becomes full or has space again.
    full_changed: OnceLock<Box<dyn Fn(bool) + Send + Sync>>,
    full: AtomicBool,
    work: Mutex<Work>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Work {
    wanted: Option<u64>,
    ready: Option<(u64, SegmentFile)>,
    unneeded: VecDeque<u64>,
    failed: Option<LogError>,
    /// A removal failed, so no more segments are removed.
    keeps_old: bool,
    /// Stop waiting for space.
    closing: bool,
    stop: bool,
}

impl Spare {
    pub fn new(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        segment_bytes: u64,
        inline: bool,
        blank: Option<(u64, SegmentFile)>,
    ) -> Self {
        Self {
            disk,
            dir,
            segment_bytes,
            inline,
            in_turns: !inline && background::is_simulated(),
            left_free: OnceLock::new(),
            full_changed: OnceLock::new(),
            full: AtomicBool::new(false),
            work: Mutex::new(Work { ready: blank, ..Work::default() }),
            changed: Condvar::new(),
        }
    }

    /// Calls `changed` with whether the disk is full, now and after each change.
    pub fn on_full_change(&self, changed: Box<dyn Fn(bool) + Send + Sync>) {
        self.full_changed.get_or_init(|| changed)(self.full());
    }

    fn set_full(&self, full: bool) -> bool {
        let news = self.full.swap(full, Ordering::AcqRel) != full;
        if let Some(changed) = self.full_changed.get().filter(|_| news) {
            changed(full);
        }
        news
    }

    /// Reserves this many bytes of the disk for other files. Only the first call counts.
    pub fn leave_free(&self, bytes: Arc<AtomicU64>) {
        self.left_free.get_or_init(|| bytes);
    }

    /// Requests a segment that [`Spare::take`] will return later.
    pub fn prepare(self: &Arc<Self>, sequence: u64) {
        let mut work = self.work.lock();
        if work.ready.as_ref().is_none_or(|(ready, _)| *ready != sequence) {
            work.wanted = Some(sequence);
            drop(work);
            self.wake();
        }
    }

    fn wake(self: &Arc<Self>) {
        if !self.in_turns {
            self.changed.notify_all();
            return;
        }
        let spare = Arc::clone(self);
        background::start("jeton-log-spare", move || spare.turn()).expect("it starts no thread");
    }

    /// Creates the requested segment as [`Self::run`] would, for simulations.
    fn turn(self: &Arc<Self>) {
        let mut work = self.work.lock();
        let Some(sequence) = work.wanted.take().filter(|_| !work.stop && !work.closing) else {
            return;
        };
        drop(work);
        let made = self.create(sequence);
        if self.note(&mut self.work.lock(), sequence, made) {
            self.wake();
        }
    }

    /// Whether [`Spare::take`] returns without waiting for another thread.
    pub fn is_ready(&self) -> bool {
        self.inline || self.work.lock().ready.is_some()
    }

    /// Returns the requested segment, waiting until it is ready.
    pub fn take(&self, sequence: u64) -> Result<SegmentFile, LogError> {
        let mut work = self.work.lock();
        loop {
            if let Some((_, file)) = work.ready.take_if(|(ready, _)| *ready == sequence) {
                return Ok(file);
            }
            if self.inline || self.in_turns {
                work.wanted = None;
                return self.create(sequence).map_err(|error| self.name_full(error));
            }
            if let Some(error) = &work.failed {
                return Err(error.clone());
            }
            if work.closing && self.full() {
                return Err(LogError::Full { dir: self.dir.clone() });
            }
            self.changed.wait(&mut work);
        }
    }

    /// Waits before the retry of a write to the live segment that found the disk full. Fails
    /// instead if the log is closing or has no threads.
    pub fn wait_for_space(&self) -> Result<(), LogError> {
        let mut work = self.work.lock();
        self.set_full(true);
        if !self.inline && !self.in_turns && !work.closing {
            self.changed.wait_for(&mut work, RETRY);
        }
        if self.inline || self.in_turns || work.closing {
            return Err(LogError::Full { dir: self.dir.clone() });
        }
        Ok(())
    }

    /// Reports that a write succeeded after [`Self::wait_for_space`].
    pub fn found_space(&self) {
        // While the next segment is being created, `run` determines whether the disk is full.
        let work = self.work.lock();
        if work.ready.is_some() || work.failed.is_some() {
            self.set_full(false);
        }
    }

    /// Creates the next segment synchronously, and returns whether that succeeded. Must not run
    /// concurrently with [`Self::run`].
    pub fn make(&self, sequence: u64) -> bool {
        let made = self.create(sequence).inspect_err(|error| {
            let cause: &dyn std::error::Error = error;
            tracing::warn!(cause, "the log can't continue in a new segment yet");
        });
        let mut work = self.work.lock();
        // After a failure, `run` must retry, or `take` would wait forever.
        work.wanted = made.is_err().then_some(sequence);
        work.ready = made.ok().map(|file| (sequence, file));
        work.ready.is_some()
    }

    /// Removes segments, oldest first. If that fails they stay until the next start.
    pub fn remove(&self, sequences: Vec<u64>) {
        if self.inline || self.in_turns {
            sequences.into_iter().for_each(|sequence| self.remove_one(sequence));
            return;
        }
        self.work.lock().unneeded.extend(sequences);
        self.changed.notify_all();
    }

    /// Returns whether the disk is too full for the next segment.
    pub fn full(&self) -> bool {
        self.full.load(Ordering::Acquire)
    }

    /// From now on, a full disk is an error instead of a reason to wait.
    pub fn close(&self) {
        self.work.lock().closing = true;
        self.changed.notify_all();
    }

    /// Ends [`Spare::run`] after it has removed all segments passed to [`Spare::remove`].
    pub fn stop(&self) {
        self.work.lock().stop = true;
        self.changed.notify_all();
    }

    /// Creates and removes segments until [`Spare::stop`]. Runs on its own thread.
    pub fn run(&self) {
        let mut work = self.work.lock();
        loop {
            // Prefer creation: removals are slow, and writes may be waiting for the next segment.
            let creates_first =
                work.wanted.is_some() && !work.stop && self.check_room().is_ok() && !self.full();
            if let Some(sequence) = work.unneeded.pop_front_if(|_| !creates_first) {
                drop(work);
                self.remove_one(sequence);
                work = self.work.lock();
            } else if work.stop {
                return;
            } else if let Some(sequence) = work.wanted.take() {
                drop(work);
                let made = self.create(sequence);
                work = self.work.lock();
                let full = self.note(&mut work, sequence, made);
                if full && work.unneeded.is_empty() && !work.stop {
                    self.changed.wait_for(&mut work, RETRY);
                }
            } else {
                self.changed.wait(&mut work);
            }
        }
    }

    /// Records the result of creating a segment. Returns `true` if the disk is full, so that the
    /// caller should retry.
    fn note(&self, work: &mut Work, sequence: u64, made: Result<SegmentFile, LogError>) -> bool {
        match made {
            Ok(file) => {
                // Log at debug level: the caller of `full` alerts the operator if the disk stays
                // full.
                if self.set_full(false) {
                    tracing::debug!(dir = %self.dir.display(), "the log has room again");
                }
                work.ready = Some((sequence, file));
                self.changed.notify_all();
                false
            }
            Err(error) if error.is_full() => {
                if self.set_full(true) {
                    let cause: &dyn std::error::Error = &error;
                    tracing::debug!(cause, "the disk is full: no room for the next segment");
                }
                work.wanted.get_or_insert(sequence);
                self.changed.notify_all();
                true
            }
            Err(error) => {
                work.failed = Some(error);
                self.changed.notify_all();
                false
            }
        }
    }

    fn check_room(&self) -> Result<(), LogError> {
        let left_free = self.left_free.get().map_or(0, |bytes| bytes.load(Ordering::Acquire));
        let needed = self.segment_bytes.saturating_add(left_free);
        disk::check_room(self.disk.as_ref(), &self.dir, needed)
            .map_err(LogError::io("make the next segment in", &self.dir))
    }

    fn create(&self, sequence: u64) -> Result<SegmentFile, LogError> {
        self.check_room()?;
        segment::create(self.disk.as_ref(), &self.dir, sequence, self.segment_bytes)
    }

    fn name_full(&self, error: LogError) -> LogError {
        if error.is_full() { LogError::Full { dir: self.dir.clone() } } else { error }
    }

    /// Removes one segment durably before the next one. After the first failure nothing more is
    /// removed. So a crash leaves no gap, and a missing segment is always noticed.
    fn remove_one(&self, sequence: u64) {
        if self.work.lock().keeps_old {
            return;
        }
        let path = segment::path(&self.dir, sequence);
        if let Err(error) = self.disk.discard(&path).and_then(|()| self.disk.sync_dir(&self.dir)) {
            self.work.lock().keeps_old = true;
            tracing::warn!(
                file = %path.display(),
                %error,
                "can't remove old segments of the log: they stay until the next start"
            );
        }
    }
}
