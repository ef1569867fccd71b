//! Whether anything waits for the followers of this node to apply. While something waits, the
//! leader delays no notice of a commit.

use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a notice may be delayed.
pub(crate) const HOLD: Duration = Duration::from_millis(2);

/// Whether anything waits for the followers of this node.
#[derive(Default)]
pub(crate) struct FollowerWaiters(Mutex<WaitersNow>);

#[derive(Default)]
struct WaitersNow {
    /// Until then no notice is delayed: the awaited entry may not be committed yet.
    until: Option<Instant>,
    /// Replication streams that delay a notice.
    holding: Vec<Waker>,
}

impl FollowerWaiters {
    /// Notes that something waits from now on.
    pub(crate) fn begin(&self) {
        let mut now = self.0.lock();
        now.until = Some(Instant::now() + HOLD);
        let holding = std::mem::take(&mut now.holding);
        drop(now);
        holding.into_iter().for_each(Waker::wake);
    }

    /// Whether anything waits. If not, `stream` is woken when that changes.
    pub(crate) fn now(&self, stream: &Waker) -> bool {
        let mut now = self.0.lock();
        let waited = now.until.is_some_and(|until| Instant::now() < until);
        if !waited && !now.holding.iter().any(|held| held.will_wake(stream)) {
            now.holding.push(stream.clone());
        }
        waited
    }
}
