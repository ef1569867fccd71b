//! The binaries of earlier releases.
//!
//! `JETON_RELEASES` names a folder with one binary for each release, named after its version. Tests
//! that need such a binary are marked `#[ignore]`, so that without the folder they are reported as
//! skipped rather than passed. `scripts/test --all` runs them if the variable is set.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use jeton_core::level::Level;

/// The first release.
pub const OLDEST: &str = "0.1.0";
/// The latest release.
pub const LATEST: &str = "0.4.0";
/// The highest level that the latest release knows.
pub const LATEST_LEVEL: Level = Level::RELEASE_0_4;
/// All releases, the oldest first.
pub const ALL: [&str; 4] = [OLDEST, "0.2.0", "0.3.0", LATEST];

/// Returns the binary of a release. Fails if it is missing.
pub fn binary(version: &str) -> Result<PathBuf> {
    let folder = std::env::var_os("JETON_RELEASES").context(
        "set JETON_RELEASES to a folder with the released binaries: see CONTRIBUTING.md",
    )?;
    let binary = PathBuf::from(folder).join(version);
    ensure!(binary.is_file(), "the binary of release {version} is missing: {}", binary.display());
    Ok(binary)
}
