//! The answer of `TIME`.

use std::sync::atomic::{AtomicU64, Ordering};

use jeton_core::ids::UnixMs;
use jeton_core::reply::RedisAnswer;

/// The latest time that this process has returned, in microseconds.
static LATEST: AtomicU64 = AtomicU64::new(0);
/// How far that may be ahead of the cluster's clock, in microseconds.
const AHEAD_MAX: u64 = 1_000_000;

/// The time in microseconds, later each time. Rate limiters use it to name a request, as Redis
/// never returns the same time to two scripts.
pub(crate) fn unique_micros(now: UnixMs) -> u64 {
    let now = now.0 * 1_000;
    let next = |latest: u64| match latest {
        // The clock was set back if it is further ahead.
        ahead if (now..now + AHEAD_MAX).contains(&ahead) => ahead + 1,
        _ => now,
    };
    let before = LATEST.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |it| Some(next(it)));
    next(before.unwrap_or_default())
}

/// The answer of `TIME`.
pub(crate) fn time_answer(micros: u64) -> RedisAnswer {
    let parts = [micros / 1_000_000, micros % 1_000_000];
    RedisAnswer::List(parts.map(|it| RedisAnswer::Text(it.to_string().into())).to_vec())
}
