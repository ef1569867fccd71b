//! The clock that all callers share. It orders their calls, and matches the times in the nodes'
//! logs.

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// A timestamp in microseconds since the Unix epoch. [`Tick::now`] returns strictly increasing
/// values.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Tick(pub u64);

impl Tick {
    /// The present moment.
    #[allow(clippy::disallowed_types)] // the order of ticks doesn't depend on the wall clock
    pub fn now() -> Self {
        static NEXT_TICK: AtomicU64 = AtomicU64::new(0);
        let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let unix_micros = since_epoch.unwrap_or_default().as_micros() as u64;
        // Follow the wall clock forwards, but never repeat a value or go backwards.
        NEXT_TICK.fetch_max(unix_micros, SeqCst);
        Self(NEXT_TICK.fetch_add(1, SeqCst))
    }

    /// Returns the time elapsed since `earlier`, saturating at zero.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

/// Formats the tick as the time of day in UTC.
impl fmt::Display for Tick {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0 / 1_000_000 % 86_400;
        let micros = self.0 % 1_000_000;
        write!(f, "{:02}:{:02}:{:02}.{micros:06}", seconds / 3_600, seconds / 60 % 60, seconds % 60)
    }
}

impl fmt::Debug for Tick {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
