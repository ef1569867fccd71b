//! Handles blocking calls that may never return, such as a DNS lookup, an external command, or a
//! read from a lost mount. A [`SlowCallGuard`] logs a warning if such a call takes long, and
//! [`run_detached`] keeps the call from blocking other tasks.
//!
//! A separate thread writes the warnings, so they appear even while the waiting thread is stuck in
//! a system call.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{Builder, sleep};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

/// How many seconds a blocking call may take before the first "still waiting" warning is logged.
const FIRST_LOG_DELAY_S: u64 = 5;
/// The seconds between repeated "still waiting" warnings about the same blocking call.
const LOG_INTERVAL_S: u64 = 30;
/// The maximum number of threads that [`run_detached`] runs at once for the same `kind` of task. It
/// is more than one, because a new attempt may succeed while an older attempt hangs.
const THREADS_PER_KIND_MAX: usize = 4;

static WAITS: Mutex<WaitRegistry> = Mutex::new(WaitRegistry::new());
static FALLBACK_PRINTER: OnceLock<fn(&str)> = OnceLock::new();
/// For each `kind` of blocking task that [`run_detached`] is currently running, the semaphore that
/// limits the number of its threads.
static THREAD_PERMITS: Mutex<BTreeMap<String, Weak<Semaphore>>> = Mutex::new(BTreeMap::new());

/// A guard to hold during a blocking call. A "still waiting" warning is logged periodically until
/// the guard is dropped.
#[must_use]
pub struct SlowCallGuard(u64);

struct WaitRegistry {
    last_id: u64,
    active_waits: BTreeMap<u64, ActiveWait>,
    /// Whether the thread that logs the warnings is running.
    has_thread: bool,
}

struct ActiveWait {
    description: String,
    advice: &'static str,
    /// The time since the wait began.
    seconds: u64,
}

impl SlowCallGuard {
    /// Starts to track a wait. `description` names the awaited resource, and `advice` explains what
    /// an operator can do about it. Both are logged, so neither may contain a secret.
    pub fn begin(description: String, advice: &'static str) -> Self {
        let mut waits = WAITS.lock();
        if !waits.has_thread {
            // If the logging thread can't be spawned, the next call tries again.
            waits.has_thread =
                Builder::new().name("jeton-waits".to_owned()).spawn(log_waits).is_ok();
        }
        Self(waits.begin(description, advice))
    }

    /// Starts tracking a blocking access to the file at `path`, so that a warning is logged if it
    /// takes long.
    pub fn for_file(path: &Path) -> Self {
        let advice = "check that its disk or mount responds; if it is a pipe, check the program at \
                      its other end";
        Self::begin(format!("the file {}", path.display()), advice)
    }
}

impl Drop for SlowCallGuard {
    fn drop(&mut self) {
        WAITS.lock().active_waits.remove(&self.0);
    }
}

impl WaitRegistry {
    const fn new() -> Self {
        Self { last_id: 0, active_waits: BTreeMap::new(), has_thread: false }
    }

    fn begin(&mut self, description: String, advice: &'static str) -> u64 {
        self.last_id += 1;
        self.active_waits.insert(self.last_id, ActiveWait { description, advice, seconds: 0 });
        self.last_id
    }

    /// Adds one second to the elapsed time of each tracked blocking call, and returns the warnings
    /// that are now due. If several calls have the same description, only the oldest gets a
    /// warning.
    fn tick(&mut self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let mut lines = Vec::new();
        for ActiveWait { description, advice, seconds } in self.active_waits.values_mut() {
            *seconds += 1;
            // The remainder matches after `FIRST_LOG_DELAY_S`, and then once per `LOG_INTERVAL_S`.
            if seen.insert(description.clone()) && *seconds % LOG_INTERVAL_S == FIRST_LOG_DELAY_S {
                lines.push(format!("still waiting for {description} after {seconds} s: {advice}"));
            }
        }
        lines
    }
}

/// Sets the function that prints the "still waiting" warnings if no tracing subscriber is
/// installed, which is the case in most CLI commands.
pub fn print_with(print: fn(&str)) {
    // Only the first call sets the function. Later calls are ignored.
    let _ = FALLBACK_PRINTER.set(print);
}

/// Runs the logging thread, which logs the due warnings once a second, and exits when no wait is
/// active.
fn log_waits() {
    loop {
        sleep(Duration::from_secs(1));

        let mut waits = WAITS.lock();
        if waits.active_waits.is_empty() {
            waits.has_thread = false;
            return;
        }

        let lines = waits.tick();
        drop(waits);

        for line in lines {
            match FALLBACK_PRINTER.get() {
                Some(print) if !tracing::dispatcher::has_been_set() => print(&line),
                _ => tracing::warn!("{line}"),
            }
        }
    }
}

/// Runs `work`, which may block forever, on a detached thread. The thread delays neither runtime
/// shutdown nor process exit.
///
/// Dropping the returned future doesn't stop the thread. To keep stuck threads from piling up, only
/// a few threads per `kind` run at once, and further calls queue.
///
/// # Errors
/// If no thread can be started, or the work panicked.
pub async fn run_detached<T: Send + 'static>(
    kind: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, receiver) = oneshot::channel();
    // Sending fails if the caller has dropped this future, and the result is then discarded.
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
    let mut by_kind = THREAD_PERMITS.lock();
    if let Some(permits) = by_kind.get(kind).and_then(Weak::upgrade) {
        return permits;
    }

    by_kind.retain(|_, permits| permits.strong_count() > 0);
    let permits = Arc::new(Semaphore::new(THREADS_PER_KIND_MAX));
    by_kind.insert(kind.to_owned(), Arc::downgrade(&permits));
    permits
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::time::timeout;

    use super::*;

    #[test]
    fn long_waits_with_the_same_description_log_one_warning_per_interval() {
        let mut waits = WaitRegistry::new();
        waits.begin("a key".to_owned(), "ask");
        waits.begin("a key".to_owned(), "ask");
        let lines: Vec<_> = (0..60).flat_map(|_| waits.tick()).collect();
        let expected_warning = |seconds| format!("still waiting for a key after {seconds} s: ask");
        assert_eq!(lines, [5, 35].map(expected_warning));
    }

    #[tokio::test]
    async fn hanging_tasks_occupy_a_limited_number_of_threads_and_unrelated_tasks_still_run() {
        let mut release_senders = Vec::new();
        for _ in 0..3 * THREADS_PER_KIND_MAX {
            let (release, released) = mpsc::channel::<()>();
            let timed_out =
                timeout(Duration::ZERO, run_detached("stuck", move || released.recv())).await;
            assert!(timed_out.is_err());
            release_senders.push(release);
        }

        assert_eq!(run_detached("other", || 7).await.unwrap(), 7);

        // Count the tasks that got a thread: only they still hold their channel's receiver, so only
        // sends to them succeed. The tasks that were still queued were dropped when they timed out.
        let running_count =
            release_senders.iter().filter(|release| release.send(()).is_ok()).count();
        assert_eq!(running_count, THREADS_PER_KIND_MAX);
        assert_eq!(run_detached("stuck", || 8).await.unwrap(), 8);
    }
}
