//! Threads for blocking work, such as applying entries and writing checkpoints and base files. Slow
//! disk I/O must never run on the async runtime, where it would delay heartbeats.

use std::io;

use jeton_storage::background;
use tokio::sync::oneshot;

/// Runs `work` on its own thread, and waits for it without blocking.
///
/// # Errors
/// Fails if the thread can't be started, or if `work` panics.
pub(crate) async fn run<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = oneshot::channel();
    background::start(name, move || {
        // Sending fails only if the caller has stopped waiting, as it does at shutdown.
        let _ = sender.send(work());
    })?;
    receiver.await.map_err(|_| io::Error::other("the worker thread panicked"))
}
