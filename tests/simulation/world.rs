//! What a simulation has beside its nodes: the time, random choices, and a trace of all that
//! happened. One thread simulates everything, and these belong to it.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::hash::{DefaultHasher, Hasher};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Names a file for the trace in words, to find out where two runs part.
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

/// Time since the simulation began, the same for all nodes.
pub fn now() -> Duration {
    NOW.get()
}

pub fn set_now(now: Duration) {
    NOW.set(now);
}

/// A random choice that is part of the seed.
pub fn choose<T>(choice: impl FnOnce(&mut StdRng) -> T) -> T {
    CHOICES.with_borrow_mut(choice)
}

/// Makes choices that depend on the seed and `nth` only, not on what was chosen before. So they
/// stay the same when something else changes.
pub fn choose_apart(nth: u64, choices: impl FnOnce()) {
    let own = StdRng::seed_from_u64(SEED.get() ^ ((nth + 1) << 32));
    let others = CHOICES.replace(own);
    choices();
    CHOICES.set(others);
}

/// True in `percent` of all cases.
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

/// Identifies all that was traced so far.
pub fn traced() -> u64 {
    TRACED.with_borrow(Hasher::finish)
}
