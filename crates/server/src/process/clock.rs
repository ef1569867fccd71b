//! Chooses the server's wall clock: the machine's, unless a chaos test sets an offset.
//!
//! The offset is in a file, so that a test can change it while the node runs. A node that is killed
//! restarts with the same offset.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jeton_core::ids::UnixMs;
use jeton_raft::{Clock, SystemClock};
use tracing::warn;

/// Returns the system clock, shifted by the offset in `offset_file` unless that path is empty.
pub(crate) fn of(offset_file: &Path) -> Arc<dyn Clock> {
    if offset_file.as_os_str().is_empty() {
        return Arc::new(SystemClock);
    }
    let file = offset_file.to_owned();
    warn!(file = %file.display(), "chaos_clock_offset_file can shift this node's clock: use it in \
                                   tests only");
    Arc::new(OffsetClock { file })
}

/// The machine's clock plus the offset in a file.
struct OffsetClock {
    file: PathBuf,
}

impl OffsetClock {
    fn offset_ms(&self) -> i64 {
        let text = std::fs::read_to_string(&self.file).unwrap_or_default();
        text.trim().parse().unwrap_or(0)
    }
}

impl Clock for OffsetClock {
    fn wall(&self) -> UnixMs {
        UnixMs(SystemClock.wall().0.saturating_add_signed(self.offset_ms()))
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)] // the file is the test's own
mod tests {
    use super::*;

    /// Whether a clock whose file has this content is off by `offset_ms`.
    fn is_off_by(offset_ms: i64, content: Option<&str>) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("clock");
        if let Some(content) = content {
            std::fs::write(&file, content).unwrap();
        }
        let clock = of(&file);
        let off = |at: UnixMs| UnixMs(at.0.saturating_add_signed(offset_ms));
        let before = off(SystemClock.wall());
        let seen = clock.wall();
        (before..=off(SystemClock.wall())).contains(&seen)
    }

    #[test]
    fn a_clock_is_off_by_what_the_file_says() {
        assert!(is_off_by(600_000, Some("600000\n")));
        assert!(is_off_by(-5_000, Some("-5000")));
    }

    #[test]
    fn without_a_number_a_clock_is_right() {
        assert!(is_off_by(0, None));
        assert!(is_off_by(0, Some("soon")));
    }
}
