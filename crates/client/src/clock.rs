//! The default for [`crate::Config::clock`]: a monotonic clock that keeps counting while the
//! machine is suspended.

use std::time::Duration;

/// Returns the time since the machine started.
#[cfg(target_os = "linux")]
pub(crate) fn now() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::try_from(now).expect("the time since boot is not negative")
}

/// Returns the monotonic time since the first call. Whether this includes time during which the
/// machine was suspended depends on the operating system.
#[cfg(not(target_os = "linux"))]
pub(crate) fn now() -> Duration {
    static START: std::sync::OnceLock<tokio::time::Instant> = std::sync::OnceLock::new();
    START.get_or_init(tokio::time::Instant::now).elapsed()
}
