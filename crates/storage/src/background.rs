//! Starts work that takes long: on threads of its own, so that nobody waits for it by accident.
//!
//! A simulation has no threads. It receives each piece of work instead, and does them one after the
//! other, in an order that it can repeat. There, work that would wait for other work must do that
//! itself: nobody else would.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// The `nice` value of background threads: on a busy processor they get about a third of an equal
/// share.
#[cfg(target_os = "linux")]
const NICE: i32 = 5;

/// Long work pauses after this many of its steps.
const STEPS_AT_ONCE: u32 = 4;
const PAUSE: Duration = Duration::from_micros(200);

/// A piece of work.
pub type Work = Box<dyn FnOnce() + Send>;

/// Receives each piece of work of a simulation, with its name.
type Later = Rc<dyn Fn(&str, Work)>;

thread_local! {
    static SIMULATION: RefCell<Option<Later>> = const { RefCell::new(None) };
    /// Counts the steps of a thread that lets others first.
    static STEPS: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Passes all work that this thread starts from now on to `later`, with its name, instead of
/// starting threads. `later` must return before the work is done.
pub fn simulate(later: impl Fn(&str, Work) + 'static) {
    SIMULATION.set(Some(Rc::new(later)));
}

/// Whether this thread simulates.
#[must_use]
pub fn is_simulated() -> bool {
    SIMULATION.with_borrow(Option::is_some)
}

/// Starts a piece of work that ends by itself.
///
/// # Errors
/// If the system can't start a thread.
pub fn start(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    start_on(Builder::new(), name, work)
}

/// Starts a piece of work that ends by itself, and may call functions in functions up to this
/// depth.
///
/// # Errors
/// If the system can't start a thread.
pub fn start_deep(
    name: &str,
    stack_bytes: usize,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    start_on(Builder::new().stack_size(stack_bytes), name, work)
}

fn start_on(thread: Builder, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    match SIMULATION.with_borrow(Clone::clone) {
        Some(later) => later(name, Box::new(work)),
        None => drop(thread.name(name.to_owned()).spawn(work)?),
    }
    Ok(())
}

/// Starts a thread that waits for work. Simulations must not come here.
///
/// # Errors
/// If the system can't start a thread.
pub fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    debug_assert!(!is_simulated(), "{name} would wait for ever");
    Builder::new().name(name.to_owned()).spawn(work)
}

/// Lowers the priority of the current thread from now on, if the system supports that for a single
/// thread. This is for long work, which revocations should not wait for.
pub fn let_others_first() {
    if is_simulated() {
        return;
    }
    STEPS.set(Some(0));
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(NICE) {
        tracing::debug!(%error, "this thread keeps its priority");
    }
}

/// Ends a step of about 0.1 ms. After a few of them, a thread that [lets others
/// first](let_others_first) pauses. Despite its priority, it could keep its core for milliseconds.
pub(crate) fn give_way() {
    STEPS.set(STEPS.get().map(|steps| (steps + 1) % STEPS_AT_ONCE));
    if STEPS.get() == Some(0) {
        std::thread::sleep(PAUSE);
    }
}
