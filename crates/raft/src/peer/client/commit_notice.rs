//! Decides when followers learn that entries were committed.
//!
//! openraft announces a commit with an empty append to each follower, and awaits the response. The
//! next append with entries carries the commit index, too, so the empty append is delayed briefly
//! in case one follows. It is sent immediately while anything waits for a follower to apply: a
//! linearizable read on the follower, a caller that waits for all nodes, a lock waiter, or
//! receivers of revocations. A follower read that waits for a position doesn't contact the leader,
//! so it may incur the delay.
//!
//! If a stream breaks, its delayed notice is lost. Heartbeats contain the same information.

use std::pin::Pin;
use std::task::Context;

use tokio::time::{Instant, Sleep, sleep};

use crate::peer::pb;
use crate::store::follower_waiters::{FollowerWaiters, HOLD};

/// The delayed commit notice of one replication stream.
#[derive(Default)]
pub(crate) struct HeldNotice {
    append: Option<pb::AppendRequest>,
    /// Fires when the notice must be sent. May outlive a notice that an append has replaced.
    leaves: Option<Pin<Box<Sleep>>>,
}

impl HeldNotice {
    /// Delays a notice, and replaces any pending notice.
    pub(crate) fn hold(&mut self, append: pb::AppendRequest) {
        let leaves = self.leaves.get_or_insert_with(|| Box::pin(sleep(HOLD)));
        if self.append.replace(append).is_none() {
            leaves.as_mut().reset(Instant::now() + HOLD);
        }
    }

    /// Takes the notice, whether it is due or not. An append with entries replaces it.
    pub(crate) fn take(&mut self) -> Option<pb::AppendRequest> {
        self.append.take()
    }

    /// Takes the notice if it is due.
    pub(crate) fn due(
        &mut self,
        waited: &FollowerWaiters,
        cx: &mut Context<'_>,
    ) -> Option<pb::AppendRequest> {
        let late = self.leaves.as_mut().is_some_and(|at| at.as_mut().poll(cx).is_ready());
        if late {
            self.leaves = None;
        }
        self.append.as_ref()?;
        if late || waited.now(cx.waker()) { self.append.take() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::sync::Arc;
    use std::task::Poll;
    use std::time::Duration;

    use super::*;

    async fn sent(held: &mut HeldNotice, waited: &FollowerWaiters) -> pb::AppendRequest {
        poll_fn(|cx| held.due(waited, cx).map_or(Poll::Pending, Poll::Ready)).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_leaves_after_a_moment_and_at_once_if_a_request_waits() {
        let mut held = HeldNotice::default();
        let waited = Arc::new(FollowerWaiters::default());
        let began = Instant::now();
        held.hold(pb::AppendRequest::default());
        sent(&mut held, &waited).await;
        assert!(began.elapsed() >= HOLD);
        // Something begins to wait while the notice is delayed.
        held.hold(pb::AppendRequest::default());
        let began = Instant::now();
        let other = Arc::clone(&waited);
        tokio::spawn(async move { other.begin() });
        sent(&mut held, &waited).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        // The awaited entry is committed a little later.
        held.hold(pb::AppendRequest::default());
        sent(&mut held, &waited).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}
