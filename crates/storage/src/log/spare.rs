//! Creates the next segment in advance and removes old ones, so that writes don't wait for either.
//!
//! Writing 64 MiB of zeros takes a tenth of a second or more. So a thread creates the next segment
//! as soon as the one before is in use.
//!
//! If the disk is full, the thread keeps trying. The flusher continues until its segment is full,
//! then waits for space: no write is lost or half done, and the log recovers by itself.
//! [`Spare::full`] lets the layers above reject writes long before that. About a segment's worth of
//! space then remains for urgent writes, and for purges, which free space.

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

/// Shared by the flusher and the thread that runs [`Spare::run`].
pub struct Spare {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    /// No thread runs [`Spare::run`]: each call does its work itself.
    inline: bool,
    /// In a simulation: it runs [`Spare::turn`] for each segment to create.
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

    /// What [`Spare::run`] does when a segment is requested.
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

    /// Called when the disk was too full for a write to the live segment. Returns when it is time
    /// to try again.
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

    /// Called when such a write has succeeded.
    pub fn found_space(&self) {
        // While the next segment is being made, [`Spare::run`] finds out whether the disk is full.
        let work = self.work.lock();
        if work.ready.is_some() || work.failed.is_some() {
            self.set_full(false);
        }
    }

    /// Makes the next segment at once. Returns whether [`Spare::take`] has it then. Must not run
    /// beside [`Spare::run`].
    pub fn make(&self, sequence: u64) -> bool {
        let made = self.create(sequence).inspect_err(|error| {
            let cause: &dyn std::error::Error = error;
            tracing::warn!(cause, "the log can't continue in a new segment yet");
        });
        let mut work = self.work.lock();
        // If this failed, [`Spare::run`] tries again. Otherwise [`Spare::take`] would wait forever.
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

    /// Whether the disk has no room for the next segment.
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
            // Removals take a while, and writes may wait for the next segment.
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

    /// Records what became of a requested segment. Returns whether to try again: the disk is full.
    fn note(&self, work: &mut Work, sequence: u64, made: Result<SegmentFile, LogError>) -> bool {
        match made {
            Ok(file) => {
                // Only a debug line: the caller of `full` notifies the operator if the disk stays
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
