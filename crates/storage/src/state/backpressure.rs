//! Backpressure between the writer and the checkpointer. The writer, which applies log entries,
//! blocks while the overlays, which hold the writes since the last checkpoint, take too much
//! memory. The checkpointer sleeps until a checkpoint is due.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::error::StateError;

#[derive(Debug, Default)]
struct GateState {
    /// The memory taken by the buffered writes, including those that a checkpoint is currently
    /// writing.
    bytes: usize,
    /// Whether enough writes have accumulated for a checkpoint.
    is_checkpoint_due: bool,
    /// The error that stopped the store.
    stop_reason: Option<String>,
    /// The last checkpoint failed because the disk was full.
    disk_full: bool,
    /// The checkpointer was asked to wake up, either to run or to exit.
    wake_requested: bool,
}

impl GateState {
    fn check(&self) -> Result<(), StateError> {
        match &self.stop_reason {
            Some(reason) => Err(StateError::Stopped(reason.clone())),
            None => Ok(()),
        }
    }
}

/// Coordinates the thread that applies log entries with the checkpointer. The applying thread waits
/// here for memory, and the checkpointer waits for a checkpoint to become due.
#[derive(Debug, Default)]
pub(super) struct Backpressure {
    state: Mutex<GateState>,
    state_changed: Condvar,
}

impl Backpressure {
    pub(super) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Returns whether a checkpoint is due. After a checkpoint has failed on a full disk, its retry
    /// is always due, even without new writes.
    pub(super) fn is_checkpoint_due(&self) -> bool {
        let state = self.state.lock();
        state.is_checkpoint_due || state.disk_full
    }

    /// Records the size of the buffered writes and whether a checkpoint is due, and wakes waiting
    /// threads.
    pub(super) fn set_buffered_bytes(&self, bytes: usize, due: bool) {
        let mut state = self.state.lock();
        let has_shrunk = bytes < state.bytes;
        state.bytes = bytes;
        state.is_checkpoint_due = due;
        if has_shrunk || due {
            self.state_changed.notify_all();
        }
    }

    /// Stops the store because of `error`: waiting and later writers fail with it. Only the first
    /// error is kept.
    pub(super) fn stop(&self, error: &StateError) {
        let mut state = self.state.lock();
        state.stop_reason.get_or_insert_with(|| jeton_core::text::error_chain(error));
        self.state_changed.notify_all();
    }

    /// Fails if an earlier error has stopped the store.
    pub(super) fn check(&self) -> Result<(), StateError> {
        self.state.lock().check()
    }

    /// Records whether the last checkpoint found the disk full. Returns whether that changed.
    pub(super) fn set_disk_full(&self, full: bool) -> bool {
        let mut state = self.state.lock();
        let changed = state.disk_full != full;
        if changed {
            state.disk_full = full;
            self.state_changed.notify_all();
        }
        changed
    }

    pub(super) fn disk_full(&self) -> bool {
        self.state.lock().disk_full
    }

    /// Blocks until the overlays take less than `bytes_max`. While the disk is full, the limit is
    /// doubled: the node must still apply the entries that were committed before it noticed the
    /// full disk.
    pub(super) fn wait_below(&self, bytes_max: usize) -> Result<(), StateError> {
        let mut state = self.state.lock();
        loop {
            state.check()?;
            let limit = if state.disk_full { bytes_max.saturating_mul(2) } else { bytes_max };
            if state.bytes < limit {
                return Ok(());
            }
            self.state_changed.wait(&mut state);
        }
    }

    /// Blocks until a checkpoint is due, [`Backpressure::wake`] is called, the store stops, or
    /// `timeout` expires.
    pub(super) fn wait_due(&self, timeout: Duration) {
        self.wait_once(timeout, |state| !state.is_checkpoint_due && !state.disk_full);
    }

    /// Blocks until the backpressure state changes or `timeout` expires.
    ///
    /// The checkpointer waits here while the disk is full, so each applied log entry triggers a
    /// retry of the checkpoint. Retrying early matters, because a checkpoint needs more disk space
    /// the more changes accumulate.
    pub(super) fn wait_for_change(&self, timeout: Duration) {
        self.wait_once(timeout, |_| true);
    }

    /// Returns whether the next log entry can be applied at once: the buffered writes take less
    /// than `bytes_max`, no checkpoint is due, the disk is not full, and the store has not stopped.
    pub(super) fn is_open(&self, bytes_max: usize) -> bool {
        let state = self.state.lock();
        state.bytes < bytes_max
            && !state.is_checkpoint_due
            && !state.disk_full
            && state.stop_reason.is_none()
    }

    /// Waits for one notification or `timeout` if `should_wait` holds, and consumes any wake-up
    /// request. It may return early, so callers must recheck their condition.
    fn wait_once(&self, timeout: Duration, should_wait: impl Fn(&GateState) -> bool) {
        let mut state = self.state.lock();
        if should_wait(&state) && !state.wake_requested && state.stop_reason.is_none() {
            self.state_changed.wait_for(&mut state, timeout);
        }
        state.wake_requested = false;
    }

    /// Interrupts [`Backpressure::wait_due`] and [`Backpressure::wait_for_change`].
    pub(super) fn wake(&self) {
        self.state.lock().wake_requested = true;
        self.state_changed.notify_all();
    }
}
