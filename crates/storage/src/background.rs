//! Runs long tasks on dedicated threads, so that they never block a caller by accident.
//!
//! The simulation has no threads. It collects the tasks and runs them one at a time, in a
//! reproducible order. A simulated task must therefore never wait for another task: it has to do
//! that work itself.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// The `nice` value of background threads: on a busy processor they get about a third of an equal
/// share.
#[cfg(target_os = "linux")]
const NICE: i32 = 5;

/// A low-priority thread sleeps for [`YIELD_DELAY`] after this many steps.
const STEPS_PER_YIELD: u32 = 4;
const YIELD_DELAY: Duration = Duration::from_micros(200);

/// A background task.
pub type Work = Box<dyn FnOnce() + Send>;

/// The simulation's callback, which receives each task and its name.
type Scheduler = Rc<dyn Fn(&str, Work)>;

thread_local! {
    static SIMULATION: RefCell<Option<Scheduler>> = const { RefCell::new(None) };
    /// Steps since this thread last yielded; `None` unless the thread has low priority.
    static STEPS: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Passes every task that this thread starts from now on to `schedule` instead of spawning a
/// thread. `schedule` must defer the task, not run it inline.
pub fn simulate(schedule: impl Fn(&str, Work) + 'static) {
    SIMULATION.set(Some(Rc::new(schedule)));
}

/// Returns whether the current thread runs a simulation.
#[must_use]
pub fn is_simulated() -> bool {
    SIMULATION.with_borrow(Option::is_some)
}

/// Starts a background task that runs to completion.
///
/// # Errors
/// If the system can't start a thread.
pub fn start(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    start_on(Builder::new(), name, work)
}

/// Starts a background task that runs to completion, on a stack of `stack_bytes`.
///
/// # Errors
/// If the system can't start a thread.
pub fn start_with_stack(
    name: &str,
    stack_bytes: usize,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    start_on(Builder::new().stack_size(stack_bytes), name, work)
}

fn start_on(thread: Builder, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    match SIMULATION.with_borrow(Clone::clone) {
        Some(schedule) => schedule(name, Box::new(work)),
        None => drop(thread.name(name.to_owned()).spawn(work)?),
    }
    Ok(())
}

/// Spawns a long-lived worker thread. Must not be called in a simulation.
///
/// # Errors
/// If the system can't start a thread.
pub fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    debug_assert!(!is_simulated(), "{name} would wait for ever");
    Builder::new().name(name.to_owned()).spawn(work)
}

/// Lowers the current thread's priority, if the system supports per-thread priorities. Long tasks
/// call this so that they don't delay revocations.
pub fn lower_priority() {
    if is_simulated() {
        return;
    }
    STEPS.set(Some(0));
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(NICE) {
        tracing::debug!(%error, "this thread keeps its priority");
    }
}

/// Marks the end of a step of about 0.1 ms. A [low-priority](lower_priority) thread sleeps every
/// few steps, because the scheduler could otherwise leave it on its core for milliseconds.
pub(crate) fn maybe_yield() {
    STEPS.set(STEPS.get().map(|steps| (steps + 1) % STEPS_PER_YIELD));
    if STEPS.get() == Some(0) {
        std::thread::sleep(YIELD_DELAY);
    }
}
