//! Checks the project's conventions: allowed imports and dependencies, source style, and references
//! in the documentation.

#![allow(clippy::disallowed_methods)] // this test reads the source tree itself

mod build;
mod documents;
mod imports;
mod layers;
mod problems;
mod sources;

use std::path::{Path, PathBuf};

/// Returns the root directory of the repository.
fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ has a parent").to_path_buf()
}

/// Returns the sorted files below `dir` with `extension`. Skips hidden folders, build output and
/// installed packages.
fn files(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut matching_files = Vec::new();
    let mut folders = vec![dir.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).expect("a readable folder") {
            let path = entry.expect("a readable entry").path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            if path.is_dir() {
                if !["target", "node_modules", "dist"].contains(&&*name) && !name.starts_with('.') {
                    folders.push(path);
                }
            } else if path.extension().is_some_and(|e| e == extension) {
                matching_files.push(path);
            }
        }
    }

    matching_files.sort();
    matching_files
}

/// Formats a path relative to the project root.
fn relative_path(path: &Path) -> String {
    path.strip_prefix(root()).unwrap_or(path).display().to_string()
}
