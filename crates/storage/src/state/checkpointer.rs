//! Runs checkpoints, which flush the state's buffered writes to disk, when they are due. They run
//! on a dedicated thread or, in a simulation, on the thread that applies log entries.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

use super::State;
use super::error::StateError;
use crate::background::{self, lower_priority};

/// Retry interval for checkpoints while the disk is full.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of the idle thread's wait. The value is arbitrary, because new work wakes the thread.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// A shared callback that blocks until the log is durable up to the given index.
pub type SyncLog = Arc<dyn Fn(u64) -> Result<(), Box<dyn Error + Send + Sync>> + Send + Sync>;

/// Runs checkpoints until it is dropped.
pub struct Checkpointer {
    state: State,
    stop: Arc<AtomicBool>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Checkpointer {
    /// Starts a thread that runs a checkpoint whenever the writes since the last one reach
    /// [`StateOptions::checkpoint_bytes`](super::StateOptions) in size or
    /// [`CHECKPOINT_WRITES`](super::CHECKPOINT_WRITES) in number. In a simulation, this starts no
    /// thread and behaves like [`Self::inline`].
    ///
    /// # Errors
    /// If the system can't start a thread.
    pub fn start(state: &State, sync_log: SyncLog) -> std::io::Result<Self> {
        if background::is_simulated() {
            return Ok(Self::inline(state, sync_log));
        }

        let stop = Arc::new(AtomicBool::new(false));
        let thread = {
            let state = state.clone();
            let stop = Arc::clone(&stop);
            background::thread("checkpointer", move || {
                lower_priority();
                run(&state, &sync_log, &stop);
            })?
        };
        Ok(Self { state: state.clone(), stop, thread: Mutex::new(Some(thread)) })
    }

    /// Creates a checkpointer without a thread. Instead, the thread that applies log entries runs
    /// any due checkpoint before it applies the next entry.
    #[must_use]
    pub fn inline(state: &State, sync_log: SyncLog) -> Self {
        *state.inner.inline_sync_log.lock() = Some(sync_log);
        let stop = Arc::new(AtomicBool::new(false));
        Self { state: state.clone(), stop, thread: Mutex::new(None) }
    }
}

impl Drop for Checkpointer {
    fn drop(&mut self) {
        *self.state.inner.inline_sync_log.lock() = None;
        self.stop.store(true, Ordering::Release);
        self.state.inner.backpressure_gate.wake();
        if let Some(thread) = self.thread.lock().take()
            && thread.join().is_err()
        {
            tracing::error!("the checkpointer panicked");
        }
    }
}

impl State {
    /// Runs a due checkpoint on the calling thread. Does nothing unless [`Checkpointer::inline`] is
    /// in use.
    pub(super) fn run_inline_checkpoint(&self) -> Result<(), StateError> {
        let Some(sync_log) = self.inner.inline_sync_log.lock().clone() else { return Ok(()) };
        if !self.inner.backpressure_gate.is_checkpoint_due() {
            return Ok(());
        }

        let Err(error) = self.checkpoint(sync_log.as_ref()) else { return Ok(()) };
        // Ignore a disk-full error as long as the buffered writes are below their memory limit.
        // Disk space may become free before that limit is reached.
        if error.is_disk_full() && self.overlay_bytes() < self.inner.options.overlay_bytes_max {
            return Ok(());
        }
        Err(error)
    }
}

/// Stops the store if the checkpointer thread panics. Otherwise a writer could wait forever for a
/// checkpoint.
struct StopStoreOnPanic<'s>(&'s State);

impl Drop for StopStoreOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let error = StateError::Stopped("the checkpointer panicked".to_owned());
            self.0.inner.backpressure_gate.stop(&error);
        }
    }
}

fn run(state: &State, sync_log: &SyncLog, stop: &AtomicBool) {
    let _guard = StopStoreOnPanic(state);
    let backpressure_gate = &state.inner.backpressure_gate;
    loop {
        backpressure_gate.wait_due(IDLE_TIMEOUT);
        if stop.load(Ordering::Acquire) || backpressure_gate.check().is_err() {
            return;
        }
        if !backpressure_gate.is_checkpoint_due() {
            continue;
        }

        match state.checkpoint(sync_log.as_ref()) {
            Ok(_) => {}
            Err(error) if error.is_disk_full() => {
                backpressure_gate.wait_for_change(DISK_FULL_RETRY_INTERVAL)
            }
            Err(error) => {
                let cause: &dyn Error = &error;
                tracing::error!(cause, "the checkpoint failed: this node accepts no more writes");
                return;
            }
        }
    }
}
