//! The Redis `TIME` command.

use std::sync::atomic::{AtomicU64, Ordering};

use jeton_core::ids::UnixMs;
use jeton_core::reply::RedisAnswer;

/// The latest time that this process has returned, in microseconds.
static LATEST: AtomicU64 = AtomicU64::new(0);
/// Maximum lead of the returned time over the cluster clock, in microseconds.
const AHEAD_MAX: u64 = 1_000_000;

/// Returns an increasing timestamp in microseconds. Rate limiters use it as a request id, since
/// Redis never returns the same time to two scripts.
pub(crate) fn unique_micros(now: UnixMs) -> u64 {
    let now = now.0 * 1_000;
    let next = |latest: u64| match latest {
        // A larger lead means that the clock was set back.
        ahead if (now..now + AHEAD_MAX).contains(&ahead) => ahead + 1,
        _ => now,
    };
    let before = LATEST.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |it| Some(next(it)));
    next(before.unwrap_or_default())
}

/// Builds the reply to `TIME`.
pub(crate) fn time_answer(micros: u64) -> RedisAnswer {
    let parts = [micros / 1_000_000, micros % 1_000_000];
    RedisAnswer::List(parts.map(|it| RedisAnswer::Text(it.to_string().into())).to_vec())
}
