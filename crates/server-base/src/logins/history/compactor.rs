//! Schedules compaction, which copies each day's files without erased events and old keys.
//!
//! One pass covers all earlier erasures. The delay after a pass grows with its duration, so that
//! any number of erasures takes only a small part of the node's time.

use std::io;
use std::time::Duration;

use jeton_storage::history::History;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::warn;

use super::secrets::Secrets;

/// The delay after a pass, as a multiple of the pass's duration, within the bounds below.
const PAUSE_FACTOR: u32 = 9;
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// Minimum delay after a failed pass.
const FAILURE_PAUSE: Duration = Duration::from_secs(60);
/// How long compaction runs before it yields to new events and queries.
const TURN: Duration = Duration::from_millis(200);

/// Receives the result of a pass.
pub(super) type Caller = oneshot::Sender<io::Result<()>>;

/// Runs the passes of one history.
pub(super) struct Compactor {
    /// Whether a pass may be needed.
    is_due: bool,
    not_before: Instant,
    /// The start time and waiters of the running pass.
    running: Option<(Instant, Vec<Caller>)>,
    /// Waiters for the next pass. If there are any, it starts without delay.
    callers: Vec<Caller>,
}

impl Compactor {
    /// Creates a compactor whose first pass starts at once, to finish the previous process's work.
    pub(super) fn new() -> Self {
        Self { is_due: true, not_before: Instant::now(), running: None, callers: Vec::new() }
    }

    /// Asks for a pass that begins after this call.
    pub(super) fn request(&mut self, caller: Option<Caller>) {
        self.is_due = true;
        self.callers.retain(|caller| !caller.is_closed());
        self.callers.extend(caller);
    }

    /// Whether a pass is running or awaited, so that the next slice should follow at once.
    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some() || !self.callers.is_empty()
    }

    /// Compacts for one time slice, if a pass is running or due.
    pub(super) fn turn(&mut self, days: &mut History, secrets: &mut Secrets) {
        let now = Instant::now();
        let mut planned = Ok(true);
        if self.running.is_none() {
            if !self.is_due || (now < self.not_before && self.callers.is_empty()) {
                return;
            }
            self.is_due = false;
            planned = days.plan_compaction(secrets.are_changing());
            self.running = Some((now, std::mem::take(&mut self.callers)));
        }
        let has_work = !matches!(planned, Ok(false));
        let result = match planned.and_then(|_| copy(days, secrets, now + TURN)) {
            Ok(true) => return,
            other => other.map(drop),
        };
        let Some((began, callers)) = self.running.take() else { return };
        let mut pause = (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        if let Err(error) = &result {
            warn!(%error, "erased events or earlier keys are still in the history's files");
            self.is_due = true;
            pause = pause.max(FAILURE_PAUSE);
        }
        if has_work {
            self.not_before = Instant::now() + pause;
        }
        for caller in callers {
            let result = result.as_ref().copied();
            // The caller may have gone.
            let _ = caller.send(result.map_err(|it| io::Error::new(it.kind(), it.to_string())));
        }
    }
}

/// Continues a pass until the deadline. Returns whether work remains.
fn copy(days: &mut History, secrets: &mut Secrets, until: Instant) -> io::Result<bool> {
    while days.compact(|entry| secrets.recode(entry))? {
        if Instant::now() >= until {
            return Ok(true);
        }
    }
    if secrets.are_changing() {
        secrets.finish_change()?;
    }
    Ok(false)
}
