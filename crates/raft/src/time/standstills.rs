//! Notices that this process did not run for a while: it was stopped, swapped out, or its machine
//! was suspended. Requests that arrived meanwhile have waited in its sockets, and no clock has
//! counted that time. This gives only an upper bound for it, so it must never extend a grace.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use jeton_core::ids::{DurationMs, millis};
use jeton_core::planted::Fault;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::clock::Clock;

/// A longer time between two looks is a standstill.
const GAP_MAX: Duration = Duration::from_millis(300);
/// After a standstill, the node has read what waited in its sockets within this time.
pub(crate) const SOCKETS_READ_WITHIN: Duration = Duration::from_secs(2);

/// The last standstills of this process.
pub(crate) struct Standstills {
    clock: Arc<dyn Clock>,
    inner: Mutex<Looks>,
}

struct Looks {
    /// The uptime at the last look.
    last: Duration,
    /// The uptime at which each recent standstill began, and when it ended. Oldest first.
    recent: VecDeque<(Duration, Instant)>,
}

impl Standstills {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let inner = Mutex::new(Looks { last: clock.uptime(), recent: VecDeque::new() });
        Self { clock, inner }
    }

    /// Records that the process runs now, which must happen much more often than [`GAP_MAX`].
    /// Returns how long a request that is read now may have waited because of a standstill.
    pub(crate) fn look(&self) -> DurationMs {
        let mut looks = self.inner.lock();
        let uptime = self.clock.uptime();
        let last = std::mem::replace(&mut looks.last, uptime);
        if uptime.saturating_sub(last) > GAP_MAX && !Fault::UnnoticedStandstill.is_planted() {
            looks.recent.push_back((last, Instant::now()));
        }
        looks.recent.retain(|(_, ended)| ended.elapsed() < SOCKETS_READ_WITHIN);
        let began = looks.recent.front().map_or(uptime, |(began, _)| *began);
        DurationMs(millis(uptime.saturating_sub(began)))
    }
}
