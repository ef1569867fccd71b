//! Sends fewer and larger appends to a follower that the majority doesn't need.
//!
//! While writes come one by one, each costs every follower a message, a sync and an answer. But a
//! commit waits only for the faster half of them. So once an entry was committed without a
//! follower, its stream rests for a moment after each append, and the next append takes all that
//! has collected. The stream stops resting when an entry was not committed during a rest.
//!
//! Nothing but speed depends on this. If a faster follower stalls, writes wait for two rests.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::store::follower_waiters::{FollowerWaiters, HOLD};

/// After this many rests, the follower can show again whether it is the faster one.
const RESTS_MAX: u32 = 64;
/// A follower that takes longer to answer may be in another region, where callers wait for it.
const NEAR: Duration = HOLD.saturating_mul(3);
/// A larger append is worth its sync. It may also belong to a follower that catches up.
const SMALL_BYTES: usize = 8 << 10;
const SMALL_ENTRIES: u64 = 32;

/// The last index that any resting stream of this leader has sent.
pub(crate) type SentByResting = Arc<AtomicU64>;

/// An append, by the indexes that it names.
#[derive(Clone, Copy)]
pub(super) struct Append {
    pub(super) before: u64,
    pub(super) last: u64,
    pub(super) committed: u64,
}

/// When one replication stream rests.
#[derive(Default)]
pub(super) struct Rests {
    sent_by_resting: SentByResting,
    answered: u64,
    /// An index that awaits its answer, and when it was sent.
    timed: Option<(u64, Instant)>,
    is_near: bool,
    left: u32,
    current: Option<Pin<Box<Sleep>>>,
}

impl Rests {
    pub(super) fn new(sent_by_resting: SentByResting) -> Self {
        Self { sent_by_resting, ..Self::default() }
    }

    /// Notes an append of this size, or a notice of a commit.
    pub(super) fn note_append(&mut self, Append { before, last, committed }: Append, bytes: usize) {
        // Such an entry was committed by streams that don't rest, so they are still a majority.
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
            // These entries came late, so their commit says nothing about the follower's speed.
            self.answered = self.answered.max(last);
        }
    }

    /// Notes that the follower has all entries up to this one.
    pub(super) fn note_answer(&mut self, index: u64) {
        self.answered = self.answered.max(index);
        if let Some((_, sent)) = self.timed.take_if(|(timed, _)| *timed <= index) {
            self.is_near = sent.elapsed() < NEAR;
        }
    }

    /// Whether the stream rests. If so, it is woken at the end, or when anything waits for the
    /// followers.
    pub(super) fn now(&mut self, waited: &FollowerWaiters, cx: &mut Context<'_>) -> bool {
        self.current.take_if(|rest| waited.now(cx.waker()) || rest.as_mut().poll(cx).is_ready());
        self.current.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    /// A stream whose follower has answered entry 1 after this time.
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
