//! Tracks whether any request is waiting for followers to apply. If so, the leader sends commit
//! notices without delay.

use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Maximum delay of a commit notice or a throttled append.
pub(crate) const HOLD: Duration = Duration::from_millis(2);

/// Tracks whether any request is waiting for this node's followers to apply.
#[derive(Default)]
pub(crate) struct FollowerWaiters(Mutex<WaitersNow>);

#[derive(Default)]
struct WaitersNow {
    /// No notice is delayed before this time, because the awaited entry may not be committed yet.
    until: Option<Instant>,
    /// Replication streams that delay a notice.
    holding: Vec<Waker>,
}

impl FollowerWaiters {
    /// Records that a request has started waiting, and wakes the delayed streams.
    pub(crate) fn begin(&self) {
        let mut now = self.0.lock();
        now.until = Some(Instant::now() + HOLD);
        let holding = std::mem::take(&mut now.holding);
        drop(now);
        holding.into_iter().for_each(Waker::wake);
    }

    /// Returns whether any request is waiting. If not, `stream` is woken when that changes.
    pub(crate) fn now(&self, stream: &Waker) -> bool {
        let mut now = self.0.lock();
        let waited = now.until.is_some_and(|until| Instant::now() < until);
        if !waited && !now.holding.iter().any(|held| held.will_wake(stream)) {
            now.holding.push(stream.clone());
        }
        waited
    }
}
