//! Tracks how urgently the followers need new entries and commit indexes.
//!
//! The leader delays appends that no commit needs, in order to combine them with later ones:
//!
//! | situation | delay |
//! |---|---|
//! | a request waits for followers: a read, a lock, a revocation | none |
//! | all recent entries are routine, and have committed promptly | [`ROUTINE_APPEND_DELAY`] |
//! | otherwise | [`APPEND_DELAY`] |
//!
//! An entry is *routine* if nothing at a follower waits for it without notifying the leader. A
//! rotation is routine. A Redis command is not, because a subscriber may wait for it.
//!
//! The delays affect only performance, never safety.

use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The usual delay of an append that no commit needs.
pub(crate) const APPEND_DELAY: Duration = Duration::from_millis(2);
/// The delay of an append that no commit needs, while all entries are routine. It spans several
/// writes even in a cluster with little load.
pub(crate) const ROUTINE_APPEND_DELAY: Duration = Duration::from_millis(50);

/// Tracks whether any request is waiting, or may be waiting, for the followers to apply an entry.
#[derive(Default)]
pub(crate) struct FollowerWaiters(Mutex<WaiterState>);

#[derive(Default)]
struct WaiterState {
    /// A request waits for the followers, so a stream delays nothing until it has sent an append
    /// after this time. A single immediate append would not suffice: the entry that the request
    /// needs may not be committed yet.
    urgent_until: Option<Instant>,
    /// All entries that were proposed before this time were committed by then, and all later
    /// entries are routine.
    routine_since: Option<Instant>,
    /// The wakers of the replication streams that are currently delaying an append.
    wakers: Vec<Waker>,
}

impl FollowerWaiters {
    /// Records that a request is waiting for the followers to apply an entry. Wakes the replication
    /// streams that are delaying an append.
    pub(crate) fn record_waiter(&self) {
        self.0.lock().urgent_until = Some(Instant::now() + APPEND_DELAY);
        self.wake_streams();
    }

    /// Allows [`ROUTINE_APPEND_DELAY`]. Call this before proposing a routine entry, if all earlier
    /// entries are committed.
    pub(crate) fn begin_routine(&self) {
        self.0.lock().routine_since.get_or_insert_with(Instant::now);
    }

    /// Returns to [`APPEND_DELAY`], also for the appends that are already being delayed.
    pub(crate) fn end_routine(&self) {
        let was_routine = self.0.lock().routine_since.take().is_some();
        if was_routine {
            self.wake_streams();
        }
    }

    /// Returns the delay for a stream that sent its last append at `sent_at`. Wakes the stream when
    /// that delay becomes shorter.
    pub(crate) fn append_delay(&self, sent_at: Instant, stream_waker: &Waker) -> Duration {
        let mut state = self.0.lock();
        if state.urgent_until.is_some_and(|until| sent_at < until) {
            return Duration::ZERO;
        }

        if !state.wakers.iter().any(|waker| waker.will_wake(stream_waker)) {
            state.wakers.push(stream_waker.clone());
        }
        let lacks_only_routine = state.routine_since.is_some_and(|since| since <= sent_at);
        if lacks_only_routine { ROUTINE_APPEND_DELAY } else { APPEND_DELAY }
    }

    fn wake_streams(&self) {
        let wakers = std::mem::take(&mut self.0.lock().wakers);
        wakers.into_iter().for_each(Waker::wake);
    }
}
