//! Tracks whether any request is waiting for followers to apply entries. If so, the leader sends
//! them each new commit index without delay.

use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The longest time for which the leader delays an `AppendEntries` request, in order to combine it
/// with later entries. The leader delays requests that only carry the commit index, and requests to
/// followers whose replication it throttles.
pub(crate) const APPEND_DELAY: Duration = Duration::from_millis(2);

/// Tracks whether any request is waiting for the followers to apply an entry. If so, this leader
/// sends them new commit indexes without delay.
#[derive(Default)]
pub(crate) struct FollowerWaiters(Mutex<WaiterState>);

#[derive(Default)]
struct WaiterState {
    /// Until this time, the leader sends appends without delay, because a request waits for the
    /// followers. A single immediate append would not suffice: the entry that the request needs may
    /// not be committed yet.
    active_until: Option<Instant>,
    /// The wakers of the replication streams that are currently delaying an append.
    wakers: Vec<Waker>,
}

impl FollowerWaiters {
    /// Records that a request is waiting for the followers to apply an entry. Wakes the replication
    /// streams that are delaying an append.
    pub(crate) fn record_waiter(&self) {
        let mut state = self.0.lock();
        state.active_until = Some(Instant::now() + APPEND_DELAY);
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Returns whether any request is waiting for the followers to apply an entry. If none is,
    /// registers a replication stream's waker to be woken when a request starts waiting.
    pub(crate) fn has_waiters(&self, stream_waker: &Waker) -> bool {
        let mut state = self.0.lock();
        let is_active =
            state.active_until.is_some_and(|active_until| Instant::now() < active_until);
        if !is_active && !state.wakers.iter().any(|waker| waker.will_wake(stream_waker)) {
            state.wakers.push(stream_waker.clone());
        }
        is_active
    }
}
