//! Wakes a replication stream when its delayed append is due. See
//! [`crate::store::follower_waiters`] for the length of the delay.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::store::follower_waiters::{APPEND_DELAY, FollowerWaiters};

/// Times the delays of one replication stream.
pub(super) struct AppendTimer {
    waiters: Arc<FollowerWaiters>,
    /// When the stream sent its last append.
    sent_at: Instant,
    sleep: Pin<Box<Sleep>>,
}

impl AppendTimer {
    pub(super) fn new(waiters: Arc<FollowerWaiters>) -> Self {
        Self { waiters, sent_at: Instant::now(), sleep: Box::pin(sleep(Duration::ZERO)) }
    }

    /// Records that the stream has sent an append.
    pub(super) fn record_append(&mut self) {
        self.sent_at = Instant::now();
    }

    /// Returns whether an append that is delayed since `since` must be sent now. Otherwise the task
    /// is woken when it must.
    pub(super) fn is_due(
        &mut self,
        since: Instant,
        is_follower_nearby: bool,
        cx: &mut Context<'_>,
    ) -> bool {
        let mut delay = self.waiters.append_delay(self.sent_at, cx.waker());
        // A distant follower would need a long round trip to ask for the append.
        if !is_follower_nearby {
            delay = delay.min(APPEND_DELAY);
        }

        let deadline = since + delay;
        if deadline <= Instant::now() {
            return true;
        }
        if self.sleep.deadline() != deadline {
            self.sleep.as_mut().reset(deadline);
        }
        self.sleep.as_mut().poll(cx).is_ready()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::task::Poll;

    use super::*;
    use crate::store::follower_waiters::ROUTINE_APPEND_DELAY;

    const NEARBY: bool = true;
    const DISTANT: bool = false;

    /// Delays an append until it is due, and returns the delay in virtual time.
    async fn next_delay(timer: &mut AppendTimer, is_nearby: bool) -> Duration {
        let since = Instant::now();
        poll_fn(
            |cx| if timer.is_due(since, is_nearby, cx) { Poll::Ready(()) } else { Poll::Pending },
        )
        .await;
        timer.record_append();
        since.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn append_is_delayed_unless_a_request_waits_for_followers() {
        let waiters = Arc::new(FollowerWaiters::default());
        let mut timer = AppendTimer::new(Arc::clone(&waiters));
        assert_eq!(next_delay(&mut timer, NEARBY).await, APPEND_DELAY);

        tokio::spawn(async move { waiters.record_waiter() });
        assert_eq!(next_delay(&mut timer, NEARBY).await, Duration::ZERO);

        // The next append may announce the entry that the request waits for, however late it is.
        sleep(ROUTINE_APPEND_DELAY).await;
        assert_eq!(next_delay(&mut timer, NEARBY).await, Duration::ZERO);
        assert_eq!(next_delay(&mut timer, NEARBY).await, APPEND_DELAY);
    }

    #[tokio::test(start_paused = true)]
    async fn delay_is_long_only_for_a_nearby_follower_that_lacks_nothing_but_routine_entries() {
        let waiters = Arc::new(FollowerWaiters::default());
        let mut timer = AppendTimer::new(Arc::clone(&waiters));
        sleep(APPEND_DELAY).await;
        waiters.begin_routine();
        assert_eq!(next_delay(&mut timer, NEARBY).await, APPEND_DELAY, "it lacks earlier entries");
        assert_eq!(next_delay(&mut timer, NEARBY).await, ROUTINE_APPEND_DELAY);
        assert_eq!(next_delay(&mut timer, DISTANT).await, APPEND_DELAY);

        tokio::spawn(async move { waiters.end_routine() });
        assert_eq!(next_delay(&mut timer, NEARBY).await, APPEND_DELAY);
    }
}
