//! Sends fewer and larger appends to a follower that the majority doesn't need.
//!
//! When writes arrive one at a time, each costs every follower a request, an fsync and a response.
//! But a commit only waits for the faster half of the followers. So once an entry commits without a
//! follower, its stream is throttled: it waits briefly after each append, and the next append
//! batches the accumulated entries. Throttling ends when an entry fails to commit during a delay.
//!
//! Throttling affects only performance, never safety. If one of the faster followers stalls, writes
//! wait for twice [`APPEND_DELAY`], because an overdue commit ends any longer delay.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::store::follower_waiters::APPEND_DELAY;

/// After this many consecutive delayed appends, the leader stops delaying appends to the follower,
/// in case that follower has become faster than the other followers.
const CONSECUTIVE_DELAYS_MAX: u32 = 64;
/// The leader never delays appends to a follower whose round trip takes longer than this. Such a
/// follower may be in another region, where callers wait for that follower to apply their writes.
const NEARBY_ROUND_TRIP_MAX: Duration = APPEND_DELAY.saturating_mul(3);
/// After an append with more bytes than this, the next append is not delayed for batching. Such an
/// append is already large enough to amortize its fsync, and the follower may be catching up.
const THROTTLED_BYTES_MAX: usize = 8 << 10;
/// After an append with more entries than this, the next append is not delayed for batching.
const THROTTLED_ENTRIES_MAX: u64 = 32;

/// The highest log index that this leader has sent to any follower whose appends it is delaying.
/// All replication streams share this value.
pub(crate) type ThrottledIndex = Arc<AtomicU64>;

/// The log indexes in an append request.
#[derive(Clone, Copy)]
pub(super) struct AppendIndexes {
    pub(super) previous_index: u64,
    pub(super) last_index: u64,
    pub(super) commit_index: u64,
}

/// Decides when one replication stream delays its next append.
#[derive(Default)]
pub(super) struct AppendThrottle {
    throttled_index: ThrottledIndex,
    acked_index: u64,
    /// The index and send time of the append whose round trip is being measured.
    latency_probe: Option<(u64, Instant)>,
    /// Whether the last measured round trip was below [`NEARBY_ROUND_TRIP_MAX`].
    is_follower_nearby: bool,
    /// How many more appends to this follower may be delayed for batching. It is 0 while appends
    /// are sent without delay.
    delays_left: u32,
    /// When the current delay began.
    delayed_since: Option<Instant>,
}

impl AppendThrottle {
    pub(super) fn new(throttled_index: ThrottledIndex) -> Self {
        Self { throttled_index, ..Self::default() }
    }

    /// Records an outgoing append of `bytes` bytes, which may have no entries, and decides whether
    /// to delay the next append.
    pub(super) fn record_append(
        &mut self,
        AppendIndexes { previous_index, last_index, commit_index }: AppendIndexes,
        bytes: usize,
    ) {
        // Determine whether entries commit without this follower. They do if a committed entry has
        // neither been acknowledged by this follower nor been sent to any follower whose appends
        // are delayed. The remaining followers must then have formed the majority.
        let commits_without_follower =
            commit_index > self.acked_index.max(self.throttled_index.load(Ordering::Relaxed));

        if last_index > previous_index {
            self.latency_probe.get_or_insert((last_index, Instant::now()));
        }

        let is_large =
            bytes > THROTTLED_BYTES_MAX || last_index - previous_index > THROTTLED_ENTRIES_MAX;
        let committed_before_sent = commit_index > previous_index;
        self.delays_left = if !self.is_follower_nearby || is_large {
            0
        } else if self.delays_left == 0 && commits_without_follower {
            CONSECUTIVE_DELAYS_MAX
        } else if committed_before_sent {
            // Keep throttling as long as entries commit before they are sent to this follower.
            self.delays_left.saturating_sub(1)
        } else {
            0
        };

        if self.delays_left > 0 {
            self.throttled_index.fetch_max(last_index, Ordering::Relaxed);
            self.delayed_since = Some(Instant::now());
        } else if committed_before_sent {
            // These entries were committed before they were sent to this follower, so their commit
            // doesn't show that the follower is slow. Count them as acknowledged, or the next
            // append would start the throttling again.
            self.acked_index = self.acked_index.max(last_index);
        }
    }

    /// Records that the follower has acknowledged all entries up to `index`.
    pub(super) fn record_ack(&mut self, index: u64) {
        self.acked_index = self.acked_index.max(index);
        if let Some((_, sent_at)) =
            self.latency_probe.take_if(|(measured_index, _)| *measured_index <= index)
        {
            self.is_follower_nearby = sent_at.elapsed() < NEARBY_ROUND_TRIP_MAX;
        }
    }

    /// Whether the follower has lately responded as fast as one in the leader's data centre.
    pub(super) fn is_follower_nearby(&self) -> bool {
        self.is_follower_nearby
    }

    /// Returns whether the replication stream must wait before it sends its next append. `is_due`
    /// receives the start of the current delay, and returns whether that delay is over.
    pub(super) fn is_delayed(&mut self, is_due: impl FnOnce(Instant) -> bool) -> bool {
        self.delayed_since.take_if(|since| is_due(*since));
        self.delayed_since.is_some()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    /// Returns a throttle whose follower has acknowledged entry 1 after `latency`.
    async fn throttle_with_latency(shared: &ThrottledIndex, latency: Duration) -> AppendThrottle {
        let mut throttle = AppendThrottle::new(Arc::clone(shared));
        assert!(!is_delayed_after(&mut throttle, [0, 1, 0]));
        sleep(latency).await;
        throttle.record_ack(1);
        throttle
    }

    /// Records an append with these indexes, and returns whether the next append is delayed.
    fn is_delayed_after(
        stream: &mut AppendThrottle,
        [previous_index, last_index, commit_index]: [u64; 3],
    ) -> bool {
        stream.record_append(AppendIndexes { previous_index, last_index, commit_index }, 100);
        let delayed = stream.is_delayed(|_| false);
        assert!(!stream.is_delayed(|_| true));
        delayed
    }

    #[tokio::test(start_paused = true)]
    async fn appends_are_delayed_for_a_follower_not_needed_for_quorum() {
        let throttled_index = ThrottledIndex::default();
        let mut slow_follower = throttle_with_latency(&throttled_index, APPEND_DELAY).await;
        let mut fast_follower = throttle_with_latency(&throttled_index, APPEND_DELAY).await;

        assert!(!is_delayed_after(&mut slow_follower, [1, 2, 1]));
        assert!(is_delayed_after(&mut slow_follower, [2, 2, 2]));
        assert!(is_delayed_after(&mut slow_follower, [2, 7, 6]));
        assert!(
            !is_delayed_after(&mut fast_follower, [7, 7, 7]),
            "the commit of entry 7 may have needed the throttled follower"
        );
        assert!(!is_delayed_after(&mut slow_follower, [7, 8, 7]), "the fast follower has stalled");
        assert!(is_delayed_after(&mut fast_follower, [8, 8, 8]));
    }

    #[tokio::test(start_paused = true)]
    async fn appends_are_not_delayed_for_distant_or_lagging_followers() {
        let throttled_index = ThrottledIndex::default();
        let mut distant = throttle_with_latency(&throttled_index, NEARBY_ROUND_TRIP_MAX).await;
        assert!(!is_delayed_after(&mut distant, [2, 2, 2]));
        let mut lagging = throttle_with_latency(&throttled_index, APPEND_DELAY).await;
        assert!(!is_delayed_after(&mut lagging, [1, 200, 9_000]));
    }
}
