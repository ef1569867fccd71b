//! Lets a call request a run of a background check, and wait for its result.

use std::time::Duration;

use tokio::sync::watch;

/// How long a call waits for a check, which may hang on a disk.
const RESULT_TIMEOUT: Duration = Duration::from_secs(2);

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

    /// Requests a run, and waits until its result is in the node's status, or until a timeout.
    pub async fn request_and_wait(&self) {
        self.request();
        let request = *self.requested.borrow();
        let mut published = self.published.subscribe();
        let result = async { published.wait_for(|number| *number >= request).await.is_ok() };
        let _ = tokio::time::timeout(RESULT_TIMEOUT, result).await;
    }

    /// Returns a receiver of the latest request's number.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.requested.subscribe()
    }

    /// Records that the node's status has the result for all requests up to `request`.
    pub fn mark_published(&self, request: u64) {
        self.published.send_replace(request);
    }
}
