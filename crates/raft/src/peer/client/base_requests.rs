//! Lets a snapshot transfer ask the compaction task for a recent base file, so that the receiver
//! doesn't have to apply a long log afterwards.

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

/// The transfers that wait for a recent base file.
#[derive(Default)]
pub(crate) struct BaseRequests {
    responders: Mutex<Vec<oneshot::Sender<u64>>>,
    has_request: Notify,
}

impl BaseRequests {
    /// Waits until the compaction task has built a base file, or has decided against it. Returns
    /// the log index of the newest base file, or `None` if there is none or the task has failed.
    pub(super) async fn request(&self) -> Option<u64> {
        let (responder, base_index) = oneshot::channel();
        self.responders.lock().push(responder);
        self.has_request.notify_one();
        base_index.await.ok()
    }

    /// Waits for the next request.
    pub(crate) async fn requested(&self) {
        self.has_request.notified().await;
    }

    /// Takes the responders of all transfers that still wait.
    pub(crate) fn take(&self) -> Vec<oneshot::Sender<u64>> {
        self.responders.lock().drain(..).filter(|responder| !responder.is_closed()).collect()
    }
}
