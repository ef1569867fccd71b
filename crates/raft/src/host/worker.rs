//! Threads for blocking work: applying, checkpoints, bases. Nothing that uses a disk for long may
//! run on the runtime that sends heartbeats.

use std::io;

use jeton_storage::background;
use tokio::sync::oneshot;

/// Runs `work` on its own thread, and waits for it without blocking.
///
/// # Errors
/// If the thread can't be started, or the work panicked.
pub(crate) async fn run<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = oneshot::channel();
    background::start(name, move || {
        // The caller may be gone, at shutdown.
        let _ = sender.send(work());
    })?;
    receiver.await.map_err(|_| io::Error::other("the worker thread panicked"))
}
