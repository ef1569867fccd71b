//! Lets a call request a run of a background check, and wait for its result.

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Numbers the requests for a check. One run serves all requests that were made before it began.
#[derive(Default)]
pub struct CheckRequests {
    requested: watch::Sender<u64>,
    published: watch::Sender<u64>,
}

impl CheckRequests {
    /// Requests a run.
    pub fn request(&self) {
        self.requested.send_modify(|number| *number += 1);
    }

    /// Requests a run, and waits for its result. Returns `false` if `deadline` passes first.
    pub async fn request_and_wait(&self, deadline: Instant) -> bool {
        self.request();
        let request = *self.requested.borrow();
        let mut published = self.published.subscribe();
        let result = async { published.wait_for(|number| *number >= request).await.is_ok() };
        timeout_at(deadline, result).await.unwrap_or(false)
    }

    /// Returns a receiver of the latest request's number.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.requested.subscribe()
    }

    /// Records that the result is available for all requests up to `request`.
    pub fn mark_published(&self, request: u64) {
        self.published.send_replace(request);
    }
}
