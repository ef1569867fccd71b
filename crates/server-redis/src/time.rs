//! The Redis `TIME` command.

use std::sync::atomic::{AtomicU64, Ordering};

use jeton_core::ids::UnixMs;
use jeton_core::reply::RedisReply;

/// The latest time that this process has returned, in microseconds.
static LATEST_MICROS: AtomicU64 = AtomicU64::new(0);
/// How far the reply to `TIME` may run ahead of the cluster's clock in order to stay unique, in
/// microseconds.
const CLOCK_LEAD_MICROS_MAX: u64 = 1_000_000;

/// Returns the time in microseconds, adjusted so that successive calls return different values.
/// Rate-limiting scripts use the result of `TIME` as a unique id, because Redis never returns the
/// same time to two scripts.
pub(crate) fn unique_micros(now: UnixMs) -> u64 {
    let now = now.0 * 1_000;
    let next_timestamp = |latest: u64| {
        // If the clock has not passed the previous result, add a microsecond to that result. If the
        // previous result is far ahead, the clock must have been set back, so follow the clock.
        let is_slightly_ahead = (now..now + CLOCK_LEAD_MICROS_MAX).contains(&latest);
        if is_slightly_ahead { latest + 1 } else { now }
    };

    // `fetch_update` returns the old value, so the stored value is computed once more.
    let previous_micros =
        LATEST_MICROS.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |latest| {
            Some(next_timestamp(latest))
        });
    next_timestamp(previous_micros.unwrap_or_default())
}

/// Builds the reply to `TIME`.
pub(crate) fn time_reply(micros: u64) -> RedisReply {
    let seconds_and_micros = [micros / 1_000_000, micros % 1_000_000];
    RedisReply::List(
        seconds_and_micros.map(|part| RedisReply::Text(part.to_string().into())).to_vec(),
    )
}
