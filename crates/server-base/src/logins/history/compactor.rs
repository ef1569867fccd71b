//! Schedules the compaction of the login history. A compaction pass rewrites the files of each day,
//! so that they contain no erased events and nothing that is encrypted with a retired key.
//!
//! One pass covers all earlier erasures. The delay after a pass grows with its duration, so that
//! any number of erasures takes only a small part of the node's time.

use std::io;
use std::time::Duration;

use jeton_storage::history::HistoryStore;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::warn;

use super::secrets::HistoryKeys;

/// The delay after a compaction pass, as a multiple of the time that the pass took. The delay is
/// clamped between `PASS_DELAY_MIN` and `PASS_DELAY_MAX`.
const PASS_DELAY_FACTOR: u32 = 9;
const PASS_DELAY_MIN: Duration = Duration::from_secs(10);
const PASS_DELAY_MAX: Duration = Duration::from_secs(3_600);
/// Minimum delay after a failed pass.
const FAILURE_BACKOFF: Duration = Duration::from_secs(60);
/// How long compaction runs before it yields to new events and queries.
const TIME_SLICE: Duration = Duration::from_millis(200);

/// The channel on which a caller waits for the result of a compaction pass.
pub(super) type CompactionWaiter = oneshot::Sender<io::Result<()>>;

/// Schedules and runs the compaction passes of the login history.
pub(super) struct Compactor {
    /// Whether a compaction pass has been requested, or the last pass has failed.
    is_due: bool,
    /// The earliest start of the next pass, unless a caller is waiting for it.
    not_before: Instant,
    running_compaction: Option<CompactionPass>,
    /// The callers that wait for the next compaction pass. If there are any, that pass starts
    /// without the usual delay.
    waiters: Vec<CompactionWaiter>,
}

struct CompactionPass {
    started_at: Instant,
    /// The callers that wait for the result of this pass.
    waiters: Vec<CompactionWaiter>,
}

/// The state of a pass at the end of a time slice.
enum PassProgress {
    Unfinished,
    Finished,
}

impl Compactor {
    /// Creates a compactor that runs its first compaction pass at once, in case the node's restart
    /// has interrupted an earlier pass.
    pub(super) fn new() -> Self {
        Self {
            is_due: true,
            not_before: Instant::now(),
            running_compaction: None,
            waiters: Vec::new(),
        }
    }

    /// Requests a new compaction pass. A pass that is already running doesn't satisfy the request.
    /// `waiter`, if given, receives the new pass's result.
    pub(super) fn request(&mut self, waiter: Option<CompactionWaiter>) {
        self.is_due = true;
        self.waiters.retain(|waiter| !waiter.is_closed());
        self.waiters.extend(waiter);
    }

    /// Returns whether a compaction pass is running, or a caller is waiting for the next pass. If
    /// so, `run_slice` should be called again soon.
    pub(super) fn is_busy(&self) -> bool {
        self.running_compaction.is_some() || !self.waiters.is_empty()
    }

    /// Compacts the history's files for about [`TIME_SLICE`], if a compaction pass is running or
    /// due.
    pub(super) fn run_slice(&mut self, store: &mut HistoryStore, history_keys: &mut HistoryKeys) {
        let now = Instant::now();

        // A pass that continues from an earlier slice always has files to compact.
        let mut has_work = true;
        if self.running_compaction.is_none() {
            let must_wait = now < self.not_before && self.waiters.is_empty();
            if !self.is_due || must_wait {
                return;
            }

            self.is_due = false;
            let waiters = std::mem::take(&mut self.waiters);
            self.running_compaction = Some(CompactionPass { started_at: now, waiters });
            match store.plan_compaction(history_keys.is_rekeying()) {
                Ok(has_files_to_compact) => has_work = has_files_to_compact,
                Err(error) => return self.finish_pass(Err(error), has_work),
            }
        }

        match compact_until(store, history_keys, now + TIME_SLICE) {
            Ok(PassProgress::Unfinished) => {}
            Ok(PassProgress::Finished) => self.finish_pass(Ok(()), has_work),
            Err(error) => self.finish_pass(Err(error), has_work),
        }
    }

    /// Ends the running pass, and notifies its waiters. Delays the next pass if this one had work.
    fn finish_pass(&mut self, result: io::Result<()>, has_work: bool) {
        let Some(CompactionPass { started_at, waiters }) = self.running_compaction.take() else {
            return;
        };
        let mut delay =
            (started_at.elapsed() * PASS_DELAY_FACTOR).clamp(PASS_DELAY_MIN, PASS_DELAY_MAX);
        if let Err(error) = &result {
            warn!(%error, "erased events or earlier keys are still in the history's files");
            self.is_due = true;
            delay = delay.max(FAILURE_BACKOFF);
        }
        if has_work {
            self.not_before = Instant::now() + delay;
        }

        for waiter in waiters {
            // Each waiter needs its own copy of the error, and `io::Error` can't be cloned.
            let result = match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            };
            // Ignore the error if the caller has stopped waiting.
            let _ = waiter.send(result);
        }
    }
}

/// Continues a pass until the deadline.
fn compact_until(
    store: &mut HistoryStore,
    history_keys: &mut HistoryKeys,
    deadline: Instant,
) -> io::Result<PassProgress> {
    while store.compact(|entry| history_keys.reencrypt(entry))? {
        if Instant::now() >= deadline {
            return Ok(PassProgress::Unfinished);
        }
    }

    if history_keys.is_rekeying() {
        history_keys.finish_rekeying()?;
    }
    Ok(PassProgress::Finished)
}
