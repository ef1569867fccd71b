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

/// Holds back a commit notice (an append without entries, which only announces the commit index) on
/// one replication stream, in case an append with entries follows soon.
#[derive(Default)]
pub(crate) struct DelayedNotice {
    append: Option<pb::AppendRequest>,
    /// Fires when the delayed append must be sent. The timer is not cancelled if the append is sent
    /// or dropped earlier.
    timer: Option<Pin<Box<Sleep>>>,
}

impl DelayedNotice {
    /// Holds back `append`, which has no entries and only announces the commit index. Replaces any
    /// such append that is already being held back.
    pub(crate) fn delay(&mut self, append: pb::AppendRequest) {
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(APPEND_DELAY)));
        // Start the timer only if no commit notice was pending. Replacing a pending notice must not
        // postpone its sending.
        if self.append.replace(append).is_none() {
            timer.as_mut().reset(Instant::now() + APPEND_DELAY);
        }
    }

    /// Removes and returns the delayed append that announces the commit index, even if its delay
    /// has not elapsed.
    pub(crate) fn take(&mut self) -> Option<pb::AppendRequest> {
        self.append.take()
    }

    /// Removes and returns the pending commit notice (an append without entries) if it must be sent
    /// now: either its delay has elapsed, or a request is waiting for followers to apply entries.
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

        let is_due = self.append.is_some() && (is_expired || waiters.has_waiters(cx.waker()));
        if is_due { self.append.take() } else { None }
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
    async fn commit_index_is_announced_after_a_delay_unless_a_request_waits_for_followers() {
        let mut notice = DelayedNotice::default();
        let waiters = Arc::new(FollowerWaiters::default());

        let start = Instant::now();
        notice.delay(pb::AppendRequest::default());
        wait_until_sent(&mut notice, &waiters).await;
        assert!(start.elapsed() >= APPEND_DELAY);

        // During the delay, a request begins to wait for followers to apply entries. So the commit
        // index is announced at once.
        notice.delay(pb::AppendRequest::default());
        let start = Instant::now();
        let shared_waiters = Arc::clone(&waiters);
        tokio::spawn(async move { shared_waiters.record_waiter() });
        wait_until_sent(&mut notice, &waiters).await;
        assert_eq!(start.elapsed(), Duration::ZERO);

        // The next announcement of the commit index is not delayed either, because it may announce
        // the entry that the request is waiting for.
        notice.delay(pb::AppendRequest::default());
        wait_until_sent(&mut notice, &waiters).await;
        assert_eq!(start.elapsed(), Duration::ZERO);
    }
}
