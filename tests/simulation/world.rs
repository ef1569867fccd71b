//! The simulation's global state: time, random generator and event trace. It is thread-local,
//! because one thread runs the whole simulation.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// The environment variable that names a file for a readable trace, to find where two runs diverge.
const TRACE: &str = "JETON_SIMULATION_TRACE";

thread_local! {
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static SEED: Cell<u64> = const { Cell::new(0) };
    static CHOICES: RefCell<StdRng> = RefCell::new(StdRng::seed_from_u64(0));
    static TRACED: RefCell<DefaultHasher> = RefCell::new(DefaultHasher::new());
    static WORDS: RefCell<Option<std::fs::File>> = const { RefCell::new(None) };
}

/// Begins the simulation of a seed on this thread.
pub fn begin(seed: u64) {
    SEED.set(seed);
    CHOICES.set(StdRng::seed_from_u64(seed));
    let file = std::env::var_os(TRACE);
    WORDS.set(file.map(|file| std::fs::File::create(file).expect("a file for the trace")));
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
    CHOICES.with_borrow_mut(choice)
}

/// Runs `choices` with a generator that depends only on the seed and `nth`, so that unrelated
/// changes don't alter its results.
pub fn choose_apart(nth: u64, choices: impl FnOnce()) {
    let own = StdRng::seed_from_u64(SEED.get() ^ ((nth + 1) << 32));
    let others = CHOICES.replace(own);
    choices();
    CHOICES.set(others);
}

/// Returns true with a probability of `percent` percent.
pub fn chance(percent: u32) -> bool {
    choose(|rng| rng.random_range(0..100) < percent)
}

/// Adds an event to the trace.
pub fn trace(what: &dyn Display, bytes: &[u8]) {
    TRACED.with_borrow_mut(|traced| {
        traced.write(bytes);
        traced.write_u128(now().as_nanos());
    });
    WORDS.with_borrow_mut(|words| {
        use std::io::Write as _;
        if let Some(file) = words {
            let mut one = DefaultHasher::new();
            one.write(bytes);
            let now = now().as_millis();
            let len = bytes.len();
            let digest = one.finish();
            writeln!(file, "{now:>7} {what} {len} {digest:016x}").expect("written");
        }
    });
}

/// Returns the hash of all events traced so far.
pub fn traced() -> u64 {
    TRACED.with_borrow(Hasher::finish)
}
