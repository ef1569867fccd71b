//! Resource limits for one script, or for all scripts of a transaction together.
//!
//! Steps and bytes are counted. Some work of Lua can't be counted from outside, such as comparing
//! two long strings, so the thread's processor time is limited, too. Scripts never run in the state
//! machine, so nodes need not agree on where a script stops.
//!
//! Once a budget is exhausted, every later charge fails. So a script can't keep running by catching
//! the error.

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jeton_core::budget::Work;
use jeton_core::command::RedisError;
use jeton_storage::background;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

/// The maximum number of steps that a script may take. A step is one Lua instruction, or other work
/// of similar cost.
pub(super) const SCRIPT_STEPS_MAX: usize = 25_000_000;
/// Maximum CPU time.
const SCRIPT_TIME_MAX: Duration = Duration::from_millis(500);
/// Maximum memory of the Lua interpreter in bytes, including uncollected garbage.
pub(super) const SCRIPT_MEMORY_BYTES_MAX: usize = 16 << 20;
/// Maximum total bytes that are copied into and out of Lua.
const SCRIPT_COPIED_BYTES_MAX: usize = 32 << 20;
/// Maximum in-memory size of the replies.
const SCRIPT_ANSWER_BYTES_MAX: usize = 16 << 20;
/// The CPU time after which a script counts as slow. A slow script's thread gets a lower priority,
/// and the script is stopped if its client has disconnected. Typical scripts for locks and rate
/// limiters need less than a millisecond.
pub(crate) const SLOW_SCRIPT_THRESHOLD: Duration = Duration::from_millis(25);
/// Interval between checks of the thread's CPU time. Reading it needs a system call, so the cheap
/// monotonic clock decides when a check is due.
const CPU_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// The size of a script's budget.
///
/// Some libraries read all expired members of a collection before they remove them. If such a
/// script fails once, it fails for ever, because it removes nothing. So a script that exceeds the
/// ordinary budget after a large read runs again with the large budget. That is enough to loop over
/// the largest reply that a command can have, if its members are as long as random ids.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BudgetSize {
    Ordinary,
    Large,
    /// For a script that has failed while it removed many members by name. It may do more work on
    /// loaded keys, and its log entry lists the remaining members if that is shorter.
    CleanUp,
}

impl BudgetSize {
    /// Returns whether this budget relaxes the limit that caused `refusal` under `tried`.
    pub(crate) fn relaxes(self, tried: Self, refusal: &RedisError) -> bool {
        match refusal.limit() {
            Some("WORK_MAX") => self.work_max() > tried.work_max(),
            Some("SCRIPT_STEPS_MAX" | "SCRIPT_TIME_MAX" | "SCRIPT_MEMORY_BYTES_MAX") => {
                self.lua_factor() > tried.lua_factor()
            }
            Some("SCRIPT_WRITTEN_BYTES_MAX") => self == Self::CleanUp && tried != self,
            _ => false,
        }
    }

    /// Returns the limit on the work of the script's commands.
    pub(crate) fn work_max(self) -> Work {
        match self {
            Self::Ordinary => Work::COMMAND,
            Self::Large => Work(3 * Work::COMMAND.0),
            Self::CleanUp => Work(8 * Work::COMMAND.0),
        }
    }

    /// Returns the factor for the limits on Lua's steps and memory.
    fn lua_factor(self) -> usize {
        match self {
            Self::Ordinary => 1,
            Self::Large | Self::CleanUp => 6,
        }
    }

    fn steps_max(self) -> usize {
        SCRIPT_STEPS_MAX * self.lua_factor()
    }

    /// Returns the limit on CPU time. The large one has a margin, so that the counted limits decide
    /// on a slow processor, too.
    fn time_max(self) -> Duration {
        match self {
            Self::Ordinary => SCRIPT_TIME_MAX,
            Self::Large | Self::CleanUp => Duration::from_secs(6),
        }
    }
}

/// Signals that a client has disconnected. A half-closed connection counts as disconnected.
#[derive(Clone, Default)]
pub(crate) struct DisconnectFlag {
    is_disconnected: Arc<AtomicBool>,
    has_stopped_script: Arc<AtomicBool>,
}

impl DisconnectFlag {
    pub(crate) fn mark_disconnected(&self) {
        self.is_disconnected.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_disconnected(&self) -> bool {
        self.is_disconnected.load(Ordering::Relaxed)
    }

    /// Returns whether a script was aborted because its client had disconnected. If so, the
    /// commands that the client pipelined after that script must not run.
    pub(crate) fn has_stopped_script(&self) -> bool {
        self.has_stopped_script.load(Ordering::Relaxed)
    }
}

/// Returns this thread's CPU time.
pub(crate) fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// Tracks a script's steps, bytes and CPU time against their limits. It must stay on the thread
/// that created it, because it measures that thread's CPU time.
pub(crate) struct ScriptBudget {
    size: BudgetSize,
    steps_left: Cell<usize>,
    copied_bytes_left: Cell<usize>,
    reply_bytes_left: Cell<usize>,
    cpu_time_at_start: Duration,
    time_max: Duration,
    next_check: Cell<Instant>,
    disconnect: DisconnectFlag,
    refusal: OnceCell<RedisError>,
}

impl ScriptBudget {
    pub(crate) fn new(size: BudgetSize, disconnect: DisconnectFlag) -> Self {
        Self {
            size,
            steps_left: Cell::new(size.steps_max()),
            copied_bytes_left: Cell::new(SCRIPT_COPIED_BYTES_MAX),
            reply_bytes_left: Cell::new(SCRIPT_ANSWER_BYTES_MAX),
            cpu_time_at_start: thread_cpu_time(),
            time_max: size.time_max(),
            next_check: Cell::new(Instant::now() + CPU_CHECK_INTERVAL),
            disconnect,
            refusal: OnceCell::new(),
        }
    }

    /// Creates a budget with custom limits for steps and time.
    #[cfg(test)]
    pub(crate) fn with_limits(steps: usize, time_max: Duration) -> Self {
        let ordinary = Self::new(BudgetSize::Ordinary, DisconnectFlag::default());
        Self { steps_left: Cell::new(steps), time_max, ..ordinary }
    }

    /// Charges `steps` before the work is done, and periodically checks the CPU time. Fails if the
    /// budget is exhausted.
    pub(crate) fn spend(&self, steps: usize) -> mlua::Result<()> {
        if self.refusal.get().is_some() {
            return Err(stop_error());
        }
        if !try_deduct(&self.steps_left, steps) {
            let detail = format!("needs more than {} steps", self.size.steps_max());
            return Err(self.fail_with_exceeded_limit("SCRIPT_STEPS_MAX", &detail));
        }

        let now = Instant::now();
        if now < self.next_check.get() {
            return Ok(());
        }
        self.next_check.set(now + CPU_CHECK_INTERVAL);
        self.check_time()
    }

    /// Enforces the CPU time limit, and handles a script beyond [`SLOW_SCRIPT_THRESHOLD`].
    fn check_time(&self) -> mlua::Result<()> {
        thread_local!(static HAS_LOW_PRIORITY: Cell<bool> = const { Cell::new(false) });
        let cpu_time = self.cpu_time_used();
        if cpu_time >= self.time_max {
            let detail = format!("ran for more than {} s", self.time_max.as_secs_f32());
            return Err(self.fail_with_exceeded_limit("SCRIPT_TIME_MAX", &detail));
        }

        if cpu_time < SLOW_SCRIPT_THRESHOLD {
            return Ok(());
        }

        if self.disconnect.is_disconnected() {
            self.disconnect.has_stopped_script.store(true, Ordering::Relaxed);
            return Err(self.refuse(RedisError::new(
                "ERR the script was stopped, because its client has closed the connection. \
                 Nothing was changed: keep the connection open until a slow script has answered",
            )));
        }

        if !HAS_LOW_PRIORITY.replace(true) {
            background::lower_priority();
        }
        Ok(())
    }

    /// Returns the CPU time used so far.
    pub(crate) fn cpu_time_used(&self) -> Duration {
        thread_cpu_time().saturating_sub(self.cpu_time_at_start)
    }

    /// Charges bytes before they are copied into Lua or out of it.
    pub(super) fn charge_copy(&self, bytes: usize) -> mlua::Result<()> {
        if try_deduct(&self.copied_bytes_left, bytes) {
            return Ok(());
        }
        let detail = format!(
            "passes more than {SCRIPT_COPIED_BYTES_MAX} bytes to and from commands, cjson and \
             patterns"
        );
        Err(self.fail_with_exceeded_limit("SCRIPT_COPIED_BYTES_MAX", &detail))
    }

    /// Appends to a string that is being built for Lua, and charges for the bytes.
    pub(super) fn append(&self, text: &mut Vec<u8>, more: &[u8]) -> mlua::Result<()> {
        if text.len() + more.len() > self.memory_bytes_max() {
            return Err(self.exceed_memory());
        }
        self.charge_copy(more.len())?;
        text.extend_from_slice(more);
        Ok(())
    }

    /// Counts `bytes` towards the script's limit on reply size. Call this before allocating that
    /// part of the reply.
    pub(crate) fn charge_reply(&self, bytes: usize) -> mlua::Result<()> {
        if try_deduct(&self.reply_bytes_left, bytes) {
            return Ok(());
        }
        let detail = format!("returns more than {SCRIPT_ANSWER_BYTES_MAX} bytes");
        Err(self.fail_with_exceeded_limit("SCRIPT_ANSWER_BYTES_MAX", &detail))
    }

    /// Returns the reply bytes charged so far.
    pub(crate) fn reply_bytes(&self) -> usize {
        SCRIPT_ANSWER_BYTES_MAX - self.reply_bytes_left.get()
    }

    pub(super) fn memory_bytes_max(&self) -> usize {
        SCRIPT_MEMORY_BYTES_MAX * self.size.lua_factor()
    }

    pub(super) fn exceed_memory(&self) -> mlua::Error {
        let detail = format!("needs more than {} bytes of memory", self.memory_bytes_max());
        self.fail_with_exceeded_limit("SCRIPT_MEMORY_BYTES_MAX", &detail)
    }

    /// Exhausts the budget because of `limit`. `detail` completes the sentence "the script …".
    pub(crate) fn fail_with_exceeded_limit(
        &self,
        limit: &'static str,
        detail: &str,
    ) -> mlua::Error {
        let message = format!(
            "ERR the script {detail} ({limit}; all scripts of a transaction count together). \
             Nothing was changed: divide the work among several calls"
        );
        self.refuse(RedisError::over_limit(limit, &message))
    }

    /// Marks the script's budget as exhausted, with `refusal` as the error for the client unless an
    /// error was already recorded. Returns the internal error that stops Lua.
    pub(crate) fn refuse(&self, refusal: RedisError) -> mlua::Error {
        self.refusal.get_or_init(|| refusal);
        stop_error()
    }

    /// Returns the error to send to the client if the script has been stopped, for example for
    /// exceeding a limit.
    pub(crate) fn refusal(&self) -> Option<&RedisError> {
        self.refusal.get()
    }
}

fn try_deduct(left: &Cell<usize>, amount: usize) -> bool {
    let Some(rest) = left.get().checked_sub(amount) else { return false };
    left.set(rest);
    true
}

/// Returns the internal error that unwinds Lua. Neither scripts nor clients see it.
fn stop_error() -> mlua::Error {
    mlua::Error::runtime("the budget of the script is spent")
}
