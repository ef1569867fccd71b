//! Human-readable formatting of durations.

use std::time::Duration;

/// Formats a duration in a single unit, rounded down, such as `3 h`.
#[must_use]
pub fn rounded_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    // Switch to a larger unit at 2 minutes, 2 hours and 2 days.
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}
