//! Decides when days are copied, which takes erased events and earlier keys out of their files.
//!
//! One pass serves all erasures before it. The pause after it grows with its length, so that any
//! number of erasures takes only a small part of the node's time.

use std::io;
use std::time::Duration;

use jeton_storage::history::History;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::warn;

use super::secrets::Secrets;

/// A pause is this many times as long as the pass before it, within these bounds.
const PAUSE_FACTOR: u32 = 9;
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// The shortest pause after a failure.
const FAILURE_PAUSE: Duration = Duration::from_secs(60);
/// How long days are copied before new events and questions have their turn.
const TURN: Duration = Duration::from_millis(200);

/// Receives the result of a pass.
pub(super) type Caller = oneshot::Sender<io::Result<()>>;

/// Runs the passes of one history.
pub(super) struct Compactor {
    /// Days may need a pass.
    is_due: bool,
    not_before: Instant,
    /// When the running pass began, and who waits for it.
    running: Option<(Instant, Vec<Caller>)>,
    /// They wait for the next pass, which needs no pause.
    callers: Vec<Caller>,
}

impl Compactor {
    /// The first pass begins at once: it does what the last process has left.
    pub(super) fn new() -> Self {
        Self { is_due: true, not_before: Instant::now(), running: None, callers: Vec::new() }
    }

    /// Asks for a pass that begins after this call.
    pub(super) fn request(&mut self, caller: Option<Caller>) {
        self.is_due = true;
        self.callers.retain(|caller| !caller.is_closed());
        self.callers.extend(caller);
    }

    /// Whether the next turn should follow at once.
    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some() || !self.callers.is_empty()
    }

    /// Copies for a short time, if there is anything to do now.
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
            (self.is_due, pause) = (true, pause.max(FAILURE_PAUSE));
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

/// Continues a pass until this time. Returns whether it needs another turn.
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
