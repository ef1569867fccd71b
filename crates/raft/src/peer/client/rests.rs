//! Sends fewer and larger appends to a follower that the majority doesn't need.
//!
//! When writes arrive one at a time, each costs every follower a request, an fsync and a response.
//! But a commit only waits for the faster half of the followers. So once an entry commits without a
//! follower, its stream is throttled: it waits briefly after each append, and the next append
//! batches the accumulated entries. Throttling ends when an entry fails to commit during a delay.
//!
//! This only affects performance. If a faster follower stalls, writes wait for two delays.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::store::follower_waiters::{FollowerWaiters, HOLD};

/// Throttling ends after this many delays, in case the follower has become the faster one.
const RESTS_MAX: u32 = 64;
/// A slower follower is never throttled: it may be in another region, where callers wait for it.
const NEAR: Duration = HOLD.saturating_mul(3);
/// A larger append is not throttled: it amortizes its fsync, and the follower may be catching up.
const SMALL_BYTES: usize = 8 << 10;
const SMALL_ENTRIES: u64 = 32;

/// The highest index that any throttled stream of this leader has sent.
pub(crate) type SentByResting = Arc<AtomicU64>;

/// The log indexes in an append request.
#[derive(Clone, Copy)]
pub(super) struct Append {
    pub(super) before: u64,
    pub(super) last: u64,
    pub(super) committed: u64,
}

/// Decides when one replication stream delays its next append.
#[derive(Default)]
pub(super) struct Rests {
    sent_by_resting: SentByResting,
    answered: u64,
    /// The index and send time of the append whose round trip is being measured.
    timed: Option<(u64, Instant)>,
    is_near: bool,
    left: u32,
    current: Option<Pin<Box<Sleep>>>,
}

impl Rests {
    pub(super) fn new(sent_by_resting: SentByResting) -> Self {
        Self { sent_by_resting, ..Self::default() }
    }

    /// Records an append of `bytes` bytes, or a commit notice.
    pub(super) fn note_append(&mut self, Append { before, last, committed }: Append, bytes: usize) {
        // Unthrottled streams alone committed this entry, so they still form a majority.
        let is_unneeded =
            committed > self.answered.max(self.sent_by_resting.load(Ordering::Relaxed));
        if last > before {
            self.timed.get_or_insert((last, Instant::now()));
        }
        self.left = match self.left {
            _ if !self.is_near || bytes > SMALL_BYTES || last - before > SMALL_ENTRIES => 0,
            0 if is_unneeded => RESTS_MAX,
            left @ 1.. if committed > before => left - 1,
            _ => 0,
        };
        if self.left > 0 {
            self.sent_by_resting.fetch_max(last, Ordering::Relaxed);
            self.current = Some(Box::pin(sleep(HOLD)));
        } else if committed > before {
            // These entries were sent late, so their commit doesn't show that the follower is slow.
            self.answered = self.answered.max(last);
        }
    }

    /// Records that the follower has acknowledged all entries up to `index`.
    pub(super) fn note_answer(&mut self, index: u64) {
        self.answered = self.answered.max(index);
        if let Some((_, sent)) = self.timed.take_if(|(timed, _)| *timed <= index) {
            self.is_near = sent.elapsed() < NEAR;
        }
    }

    /// Returns whether the stream must wait. If so, the task is woken when the delay ends or a
    /// request starts waiting for followers.
    pub(super) fn now(&mut self, waited: &FollowerWaiters, cx: &mut Context<'_>) -> bool {
        self.current.take_if(|rest| waited.now(cx.waker()) || rest.as_mut().poll(cx).is_ready());
        self.current.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// Returns a throttle whose follower has acknowledged entry 1 after `latency`.
    async fn stream(shared: &SentByResting, answer: Duration) -> Rests {
        let mut stream = Rests::new(Arc::clone(shared));
        assert!(!rests_after(&mut stream, [0, 1, 0]).await);
        sleep(answer).await;
        stream.note_answer(1);
        stream
    }

    async fn rests_after(stream: &mut Rests, [before, last, committed]: [u64; 3]) -> bool {
        stream.note_append(Append { before, last, committed }, 100);
        let waited = FollowerWaiters::default();
        let mut cx = Context::from_waker(Waker::noop());
        let rests = stream.now(&waited, &mut cx);
        if rests {
            sleep(HOLD).await;
            assert!(!stream.now(&waited, &mut cx));
        }
        rests
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_rests_as_long_as_the_others_commit_without_it() {
        let shared = SentByResting::default();
        let mut slow = stream(&shared, HOLD).await;
        let mut fast = stream(&shared, HOLD).await;
        assert!(!rests_after(&mut slow, [1, 2, 1]).await);
        assert!(rests_after(&mut slow, [2, 2, 2]).await);
        assert!(rests_after(&mut slow, [2, 7, 6]).await);
        assert!(!rests_after(&mut fast, [7, 7, 7]).await, "the slow one may have committed that");
        assert!(!rests_after(&mut slow, [7, 8, 7]).await, "the fast one has stalled");
        assert!(rests_after(&mut fast, [8, 8, 8]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_that_is_far_away_or_behind_or_awaited_gets_its_entries_at_once() {
        let shared = SentByResting::default();
        assert!(!rests_after(&mut stream(&shared, NEAR).await, [2, 2, 2]).await);
        assert!(!rests_after(&mut stream(&shared, HOLD).await, [1, 200, 9_000]).await);
        let mut stream = stream(&shared, HOLD).await;
        let waited = FollowerWaiters::default();
        stream.note_append(Append { before: 2, last: 2, committed: 2 }, 0);
        let mut cx = Context::from_waker(Waker::noop());
        assert!(stream.now(&waited, &mut cx));
        waited.begin();
        assert!(!stream.now(&waited, &mut cx));
    }
}
