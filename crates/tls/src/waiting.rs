//! Waits for external resources that may never respond: a name server, a command, a file on a lost
//! mount. A long [`Wait`] is logged, and [`run_detached`] keeps it from blocking other tasks.
//!
//! One thread logs all waits, so it works even while the waiting thread is stuck in a system call.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{Builder, sleep};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

/// Seconds before a wait is first logged.
const FIRST_LOG_DELAY_S: u64 = 5;
/// Seconds between further log messages about the same wait.
const LOG_INTERVAL_S: u64 = 30;
/// Threads that may be stuck in the same kind of work. A newer attempt may succeed while an older
/// one hangs.
const THREADS_MAX: usize = 4;

static WAITS: Mutex<Waits> = Mutex::new(Waits::new());
static PRINT: OnceLock<fn(&str)> = OnceLock::new();
/// Permits for the threads of each kind of work that is running.
static THREADS: Mutex<BTreeMap<String, Weak<Semaphore>>> = Mutex::new(BTreeMap::new());

/// A guard that logs a wait periodically until it is dropped.
#[must_use]
pub struct Wait(u64);

struct Waits {
    last_id: u64,
    /// The description, advice and elapsed seconds of each active wait.
    active: BTreeMap<u64, (String, &'static str, u64)>,
    has_thread: bool,
}

impl Wait {
    /// Begins to wait for `what`. `advice` is what an operator can do. Neither may hold a secret.
    pub fn begin(what: String, advice: &'static str) -> Self {
        let mut waits = WAITS.lock();
        if !waits.has_thread {
            // Without a thread this wait is not logged, and the next one tries again.
            waits.has_thread =
                Builder::new().name("jeton-waits".to_owned()).spawn(log_waits).is_ok();
        }
        Self(waits.begin(what, advice))
    }

    /// Begins to wait for a file.
    pub fn for_file(path: &Path) -> Self {
        let advice = "check that its disk or mount answers; if it is a pipe, check the program at \
                      its other end";
        Self::begin(format!("the file {}", path.display()), advice)
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        WAITS.lock().active.remove(&self.0);
    }
}

impl Waits {
    const fn new() -> Self {
        Self { last_id: 0, active: BTreeMap::new(), has_thread: false }
    }

    fn begin(&mut self, what: String, advice: &'static str) -> u64 {
        self.last_id += 1;
        self.active.insert(self.last_id, (what, advice, 0));
        self.last_id
    }

    /// Advances all waits by a second, and returns the log lines that are due. Among waits with the
    /// same description, only the oldest is logged.
    fn tick(&mut self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let mut lines = Vec::new();
        for (what, advice, seconds) in self.active.values_mut() {
            *seconds += 1;
            if seen.insert(what.clone()) && *seconds % LOG_INTERVAL_S == FIRST_LOG_DELAY_S {
                lines.push(format!("still waiting for {what} after {seconds} s: {advice}"));
            }
        }
        lines
    }
}

/// Sets the function that prints the messages if there is no tracing subscriber, as in most
/// commands.
pub fn print_with(print: fn(&str)) {
    // The first call wins.
    let _ = PRINT.set(print);
}

/// Logs the waits until none is left.
fn log_waits() {
    loop {
        sleep(Duration::from_secs(1));
        let mut waits = WAITS.lock();
        if waits.active.is_empty() {
            waits.has_thread = false;
            return;
        }
        let lines = waits.tick();
        drop(waits);
        for line in lines {
            match PRINT.get().filter(|_| !tracing::dispatcher::has_been_set()) {
                Some(print) => print(&line),
                None => tracing::warn!("{line}"),
            }
        }
    }
}

/// Runs work that may block forever on a detached thread, which delays neither runtime shutdown nor
/// process exit. If the caller cancels, the thread runs until the work returns. So the number of
/// threads per `kind` is limited, and further callers queue.
///
/// # Errors
/// If no thread can be started, or the work panicked.
pub async fn run_detached<T: Send + 'static>(
    kind: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = oneshot::channel();
    // The caller may have given up.
    start(kind, Box::new(move || drop(sender.send(work())))).await?;
    receiver.await.map_err(|_| io::Error::other(format!("the thread for {kind} ended early")))
}

async fn start(kind: &str, work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    let permit = thread_permits(kind).acquire_owned().await.map_err(io::Error::other)?;
    let thread = Builder::new().name("jeton-aside".to_owned()).spawn(move || {
        work();
        drop(permit);
    });
    thread.map(drop)
}

fn thread_permits(kind: &str) -> Arc<Semaphore> {
    let mut by_kind = THREADS.lock();
    by_kind.get(kind).and_then(Weak::upgrade).unwrap_or_else(|| {
        by_kind.retain(|_, threads| threads.strong_count() > 0);
        let threads = Arc::new(Semaphore::new(THREADS_MAX));
        by_kind.insert(kind.to_owned(), Arc::downgrade(&threads));
        threads
    })
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::time::timeout;

    use super::*;

    #[test]
    fn long_waits_are_logged_periodically_without_duplicates() {
        let mut waits = Waits::new();
        waits.begin("a key".to_owned(), "ask");
        waits.begin("a key".to_owned(), "ask");
        let lines: Vec<_> = (0..60).flat_map(|_| waits.tick()).collect();
        let line = |seconds| format!("still waiting for a key after {seconds} s: ask");
        assert_eq!(lines, [5, 35].map(line));
    }

    #[tokio::test]
    async fn stuck_work_uses_bounded_threads_and_does_not_block_other_kinds() {
        let mut stuck = Vec::new();
        for _ in 0..3 * THREADS_MAX {
            let (release, released) = mpsc::channel::<()>();
            let timed_out =
                timeout(Duration::ZERO, run_detached("stuck", move || released.recv())).await;
            assert!(timed_out.is_err());
            stuck.push(release);
        }
        assert_eq!(run_detached("other", || 7).await.unwrap(), 7);
        let running = stuck.iter().filter(|release| release.send(()).is_ok()).count();
        assert_eq!(running, THREADS_MAX);
        assert_eq!(run_detached("stuck", || 8).await.unwrap(), 8);
    }
}
