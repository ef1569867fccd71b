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
pub(crate) fn from_offset_file(offset_file: &Path) -> Arc<dyn Clock> {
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

    /// Returns whether an offset file with this `content` shifts the clock by `offset_ms`.
    fn is_off_by(offset_ms: i64, content: Option<&str>) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("clock");
        if let Some(content) = content {
            std::fs::write(&file, content).unwrap();
        }
        let clock = from_offset_file(&file);

        let apply_offset = |time: UnixMs| UnixMs(time.0.saturating_add_signed(offset_ms));
        let earliest_expected = apply_offset(SystemClock.wall());
        let actual = clock.wall();
        (earliest_expected..=apply_offset(SystemClock.wall())).contains(&actual)
    }

    #[test]
    fn clock_applies_the_offset_from_the_file() {
        assert!(is_off_by(600_000, Some("600000\n")));
        assert!(is_off_by(-5_000, Some("-5000")));
    }

    #[test]
    fn missing_or_invalid_offset_is_ignored() {
        assert!(is_off_by(0, None));
        assert!(is_off_by(0, Some("soon")));
    }
}
