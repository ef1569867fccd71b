//! Examines the small files of a data directory, and changes nothing.
//!
//! The start, its rehearsal (`jeton config check`), `jeton inspect` and `jeton recover` all use
//! this examination, so they agree on what keeps a node from starting. The log and the state are
//! checked when they are opened.

use std::io;

use jeton_storage::data_dir::DataDir;
use jeton_storage::data_dir::files::DATA_FILES;

use super::skipped_commands::SkippedCommands;
use crate::types::errors::StartError;

/// A reason why no node starts in a directory.
pub(crate) struct Finding {
    pub(crate) error: io::Error,
    /// Whether the log can still be applied, so that the directory can serve for a recovery.
    pub(crate) is_recoverable: bool,
}

/// Returns all findings, in the order of [the table](DATA_FILES).
pub(crate) fn examine(dir: &DataDir) -> Vec<Finding> {
    let errors = DATA_FILES.iter().filter_map(|file| file.examine(dir).err());
    let mut findings: Vec<_> =
        errors.map(|error| Finding { error, is_recoverable: true }).collect();
    // Without this list, applying the log would undo a decision of the operator.
    let error = SkippedCommands::read(dir).err();
    findings.extend(error.map(|error| Finding { error, is_recoverable: false }));
    findings
}

/// Fails with the first finding.
pub(crate) fn require_startable(dir: &DataDir) -> Result<(), StartError> {
    match examine(dir).into_iter().next() {
        Some(finding) => Err(StartError::DataDir(finding.error.into())),
        None => Ok(()),
    }
}
