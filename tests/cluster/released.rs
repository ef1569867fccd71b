//! The binaries of earlier releases.
//!
//! `JETON_RELEASES` names a folder with one binary for each release, named after its version. Tests
//! that need such a binary are marked `#[ignore]`, so that without the folder they are reported as
//! skipped rather than passed. `scripts/test --all` runs them if the variable is set.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

/// The first release.
pub const OLDEST: &str = "0.1.0";
/// The latest release.
pub const LATEST: &str = "0.3.0";

/// Returns the binary of a release. Fails if it is missing.
pub fn binary(version: &str) -> Result<PathBuf> {
    let folder = std::env::var_os("JETON_RELEASES").context(
        "set JETON_RELEASES to a folder with the released binaries: see CONTRIBUTING.md",
    )?;
    let binary = PathBuf::from(folder).join(version);
    ensure!(binary.is_file(), "the binary of release {version} is missing: {}", binary.display());
    Ok(binary)
}
