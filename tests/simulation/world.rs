//! The simulation's global state: time, random generator and event trace. It is thread-local,
//! because one thread runs the whole simulation.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// The environment variable that names a file for a readable trace, to find where two runs diverge.
const TRACE_FILE_ENV: &str = "JETON_SIMULATION_TRACE";

thread_local! {
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static RNG: RefCell<StdRng> = RefCell::new(StdRng::seed_from_u64(0));
    static TRACE_HASHER: RefCell<DefaultHasher> = RefCell::new(DefaultHasher::new());
    static TRACE_FILE: RefCell<Option<std::fs::File>> = const { RefCell::new(None) };
}

/// Begins the simulation of a seed on this thread.
pub fn init(seed: u64) {
    RNG.set(StdRng::seed_from_u64(seed));
    let file = std::env::var_os(TRACE_FILE_ENV);
    TRACE_FILE.set(file.map(|file| std::fs::File::create(file).expect("trace file is writable")));
}

/// Returns the time since the simulation started, which is equal on all nodes.
pub fn now() -> Duration {
    NOW.get()
}

pub fn set_now(now: Duration) {
    NOW.set(now);
}

/// Runs `choice` with the seeded random generator.
pub fn choose<T>(choice: impl FnOnce(&mut StdRng) -> T) -> T {
    RNG.with_borrow_mut(choice)
}

/// Returns one of `values` at random.
pub fn pick<T: Copy>(values: &[T]) -> T {
    values[choose(|rng| rng.random_range(0..values.len()))]
}

/// Returns true with a probability of `percent` percent.
pub fn chance(percent: u32) -> bool {
    choose(|rng| rng.random_range(0..100) < percent)
}

/// Adds an event to the trace.
pub fn trace(event: &dyn Display, bytes: &[u8]) {
    TRACE_HASHER.with_borrow_mut(|hasher| {
        hasher.write(bytes);
        hasher.write_u128(now().as_nanos());
    });

    TRACE_FILE.with_borrow_mut(|trace_file| {
        use std::io::Write as _;
        if let Some(file) = trace_file {
            let mut event_hasher = DefaultHasher::new();
            event_hasher.write(bytes);
            let now = now().as_millis();
            let len = bytes.len();
            let digest = event_hasher.finish();
            writeln!(file, "{now:>7} {event} {len} {digest:016x}").expect("the trace is writable");
        }
    });
}

/// Returns the hash of all events traced so far.
pub fn trace_hash() -> u64 {
    TRACE_HASHER.with_borrow(Hasher::finish)
}
