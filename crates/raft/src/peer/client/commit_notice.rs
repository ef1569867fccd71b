//! Decides when followers learn that entries were committed.
//!
//! openraft announces a new commit index with a *commit notice*: an append without entries, which
//! it sends to each follower and whose response it awaits. The next append with entries carries the
//! commit index, too, so the notice is delayed briefly in case such an append follows.
//!
//! The notice is sent immediately while anything waits for a follower to apply entries: a
//! linearizable read on the follower, a caller that waits for all nodes, a lock waiter, or
//! receivers of revocations. A follower read that waits for a position doesn't contact the leader,
//! so it may incur the delay.
//!
//! If a stream breaks, its delayed notice is lost. That is harmless, because heartbeats carry the
//! commit index, too.

use std::pin::Pin;
use std::task::Context;

use tokio::time::{Instant, Sleep, sleep};

use crate::peer::pb;
use crate::store::follower_waiters::{APPEND_DELAY, FollowerWaiters};

/// The delayed commit notice of one replication stream.
#[derive(Default)]
pub(crate) struct DelayedNotice {
    append: Option<pb::AppendRequest>,
    /// Fires when the notice must be sent. The timer keeps running if the notice is taken earlier.
    timer: Option<Pin<Box<Sleep>>>,
}

impl DelayedNotice {
    /// Delays a notice, and replaces any pending notice.
    pub(crate) fn delay(&mut self, append: pb::AppendRequest) {
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(APPEND_DELAY)));
        // A notice that replaces a pending notice keeps the original deadline.
        if self.append.replace(append).is_none() {
            timer.as_mut().reset(Instant::now() + APPEND_DELAY);
        }
    }

    /// Removes and returns the pending notice, even if its delay has not elapsed.
    pub(crate) fn take(&mut self) -> Option<pb::AppendRequest> {
        self.append.take()
    }

    /// Removes and returns the pending notice if its delay has elapsed, or if a request is waiting
    /// for followers.
    pub(crate) fn take_if_due(
        &mut self,
        waiters: &FollowerWaiters,
        cx: &mut Context<'_>,
    ) -> Option<pb::AppendRequest> {
        let is_expired =
            self.timer.as_mut().is_some_and(|deadline| deadline.as_mut().poll(cx).is_ready());
        if is_expired {
            self.timer = None;
        }

        self.append.as_ref()?;
        if is_expired || waiters.has_waiters(cx.waker()) { self.append.take() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Arc;
    use std::task::Poll;
    use std::time::Duration;

    use super::*;

    async fn wait_until_sent(
        notice: &mut DelayedNotice,
        waiters: &FollowerWaiters,
    ) -> pb::AppendRequest {
        poll_fn(|cx| notice.take_if_due(waiters, cx).map_or(Poll::Pending, Poll::Ready)).await
    }

    #[tokio::test(start_paused = true)]
    async fn commit_notice_is_delayed_unless_a_request_waits() {
        let mut notice = DelayedNotice::default();
        let waiters = Arc::new(FollowerWaiters::default());

        let start = Instant::now();
        notice.delay(pb::AppendRequest::default());
        wait_until_sent(&mut notice, &waiters).await;
        assert!(start.elapsed() >= APPEND_DELAY);

        // A request starts to wait for followers during the delay, so the notice is sent at once.
        notice.delay(pb::AppendRequest::default());
        let start = Instant::now();
        let other = Arc::clone(&waiters);
        tokio::spawn(async move { other.record_waiter() });
        wait_until_sent(&mut notice, &waiters).await;
        assert_eq!(start.elapsed(), Duration::ZERO);

        // The next notice is not delayed either, because it may cover the entry that the request
        // waits for.
        notice.delay(pb::AppendRequest::default());
        wait_until_sent(&mut notice, &waiters).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
