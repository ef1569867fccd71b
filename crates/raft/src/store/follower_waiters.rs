//! Tracks whether any request is waiting for followers to apply entries. If so, the leader sends
//! them each new commit index without delay.

use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The longest time for which the leader holds back an append, in order to combine it with later
/// entries. This applies to appends that only carry the commit index, and to throttled followers.
pub(crate) const APPEND_DELAY: Duration = Duration::from_millis(2);

/// Tracks whether any request is waiting for this node's followers to apply.
#[derive(Default)]
pub(crate) struct FollowerWaiters(Mutex<WaiterState>);

#[derive(Default)]
struct WaiterState {
    /// Until this time, a request counts as waiting and no append is delayed. This lasts a moment,
    /// because the entry that the request waits for may not be committed yet.
    active_until: Option<Instant>,
    /// The wakers of the replication streams that are currently delaying an append.
    wakers: Vec<Waker>,
}

impl FollowerWaiters {
    /// Records that a request has started waiting, and wakes the delayed streams.
    pub(crate) fn record_waiter(&self) {
        let mut state = self.0.lock();
        state.active_until = Some(Instant::now() + APPEND_DELAY);
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Returns whether any request is waiting. If not, `stream` is woken when that changes.
    pub(crate) fn has_waiters(&self, stream: &Waker) -> bool {
        let mut state = self.0.lock();
        let is_active =
            state.active_until.is_some_and(|active_until| Instant::now() < active_until);
        if !is_active && !state.wakers.iter().any(|waker| waker.will_wake(stream)) {
            state.wakers.push(stream.clone());
        }
        is_active
    }
}
