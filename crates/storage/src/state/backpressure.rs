//! Back-pressure between the writer and checkpoints: the overlays' size, whether a checkpoint is
//! due, and whether the store stopped.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::error::StateError;

#[derive(Debug, Default)]
struct GateState {
    /// Memory of both overlays.
    bytes: usize,
    /// A checkpoint is due because of the active overlay.
    due: bool,
    /// The error that stopped the store.
    stopped: Option<String>,
    /// The last checkpoint failed because the disk was full.
    disk_full: bool,
    /// The checkpointer was asked to wake up, either to run or to exit.
    wake_requested: bool,
}

impl GateState {
    fn check(&self) -> Result<(), StateError> {
        let stopped = self.stopped.clone();
        stopped.map_or(Ok(()), |reason| Err(StateError::Stopped(reason)))
    }
}

#[derive(Debug, Default)]
pub(super) struct Gate {
    state: Mutex<GateState>,
    changed: Condvar,
}

impl Gate {
    pub(super) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    /// Whether a checkpoint is due. This includes a retry after a full disk, however few writes
    /// came since.
    pub(super) fn due(&self) -> bool {
        let state = self.state.lock();
        state.due || state.disk_full
    }

    /// Updates the overlays' size and whether a checkpoint is due, and wakes waiting threads.
    pub(super) fn set(&self, bytes: usize, due: bool) {
        let mut state = self.state.lock();
        let shrunk = bytes < state.bytes;
        state.bytes = bytes;
        state.due = due;
        if shrunk || due {
            self.changed.notify_all();
        }
    }

    /// Stops all writes forever.
    pub(super) fn stop(&self, error: &StateError) {
        let mut state = self.state.lock();
        state.stopped.get_or_insert_with(|| jeton_core::text::error_chain(error));
        self.changed.notify_all();
    }

    pub(super) fn check(&self) -> Result<(), StateError> {
        self.state.lock().check()
    }

    /// Records whether the last checkpoint found the disk full. Returns whether that changed.
    pub(super) fn set_disk_full(&self, full: bool) -> bool {
        let mut state = self.state.lock();
        let changed = std::mem::replace(&mut state.disk_full, full) != full;
        if changed {
            self.changed.notify_all();
        }
        changed
    }

    pub(super) fn disk_full(&self) -> bool {
        self.state.lock().disk_full
    }

    /// Blocks until the overlays take less than `bytes_max`. While the disk is full, the limit is
    /// twice as high, because entries committed before the node noticed it must still be applied.
    pub(super) fn wait_below(&self, bytes_max: usize) -> Result<(), StateError> {
        let mut state = self.state.lock();
        while state.bytes >= bytes_max << u32::from(state.disk_full) && state.stopped.is_none() {
            self.changed.wait(&mut state);
        }
        state.check()
    }

    /// Blocks until a checkpoint is due, [`Gate::wake`] is called, the store stops, or `timeout`
    /// expires.
    pub(super) fn wait_due(&self, timeout: Duration) {
        self.wait_once(timeout, |state| !state.due && !state.disk_full);
    }

    /// Blocks until the gate is notified or `timeout` expires. On a full disk, retrying after each
    /// new entry pays off: the more changes accumulate, the more disk space a checkpoint needs.
    pub(super) fn wait_for_change(&self, timeout: Duration) {
        self.wait_once(timeout, |_| true);
    }

    /// Whether [`Gate::wait_below`] returns at once, and no checkpoint is due.
    pub(super) fn is_open(&self, bytes_max: usize) -> bool {
        let state = self.state.lock();
        state.bytes < bytes_max && !state.due && !state.disk_full && state.stopped.is_none()
    }

    fn wait_once(&self, timeout: Duration, idle: impl Fn(&GateState) -> bool) {
        let mut state = self.state.lock();
        if idle(&state) && !state.wake_requested && state.stopped.is_none() {
            self.changed.wait_for(&mut state, timeout);
        }
        state.wake_requested = false;
    }

    /// Interrupts [`Gate::wait_due`] and [`Gate::wait_for_change`].
    pub(super) fn wake(&self) {
        self.state.lock().wake_requested = true;
        self.changed.notify_all();
    }
}
