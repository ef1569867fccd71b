//! The Redis `TIME` command.

use std::sync::atomic::{AtomicU64, Ordering};

use jeton_core::ids::UnixMs;
use jeton_core::reply::RedisAnswer;

/// The latest time that this process has returned, in microseconds.
static LATEST_MICROS: AtomicU64 = AtomicU64::new(0);
/// How far the returned time may run ahead of the cluster clock, in microseconds.
const CLOCK_LEAD_MICROS_MAX: u64 = 1_000_000;

/// Returns an increasing timestamp in microseconds. Rate limiters use it as a request id, since
/// Redis never returns the same time to two scripts.
pub(crate) fn unique_micros(now: UnixMs) -> u64 {
    let now = now.0 * 1_000;
    let next = |latest: u64| match latest {
        // Add a microsecond to keep the result unique. If the latest result is too far ahead, the
        // clock was set back, so the next arm restarts from the clock.
        ahead if (now..now + CLOCK_LEAD_MICROS_MAX).contains(&ahead) => ahead + 1,
        _ => now,
    };

    // `fetch_update` returns the old value, so the stored value is computed once more.
    let previous = LATEST_MICROS
        .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |latest| Some(next(latest)));
    next(previous.unwrap_or_default())
}

/// Builds the reply to `TIME`.
pub(crate) fn time_reply(micros: u64) -> RedisAnswer {
    let parts = [micros / 1_000_000, micros % 1_000_000];
    RedisAnswer::List(parts.map(|part| RedisAnswer::Text(part.to_string().into())).to_vec())
}
