//! Names, lists and removes the files in the state's directory. `<index>` is the index of the last
//! log entry that a file includes.
//!
//! ```text
//!   base-<index>         a snapshot; the newest is used, and the previous one is the fallback
//!   redo-<index>         the changes between two checkpoints; those since the older base are kept
//!   index-<index>.tmp    the frame index of the newest base, if the base is large
//!   incoming-<index>     a base that is being received
//!   other *.tmp          unfinished; removed at open
//!   rows-000001/         the sled database of an early release: see `import`
//!   rows-999999/         the database of `sled_engine`
//! ```

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::error::StateError;
use super::row_file::disk_error;
use crate::disk::{Disk, remove_if_exists};
use crate::encryption::outdated_files;

/// The directory of the sled engine's database. Its name looks like that of an early release's
/// database, so releases without the sled engine remove it at startup. Otherwise a downgraded node
/// would keep those rows on disk, even after an erasure.
pub(super) const SLED_DIR: &str = "rows-999999";

/// The files in the state's directory, by kind. All lists except `indexes` and `unfinished_files`
/// are in ascending order. Most hold the log index from the file's name.
#[derive(Debug, Default)]
pub(super) struct StateFiles {
    pub(super) redo_indexes: Vec<u64>,
    pub(super) base_indexes: Vec<u64>,
    /// The log indexes in the names of the `index-…` files, each of which lists a base's frames.
    pub(super) indexes: Vec<u64>,
    pub(super) incoming_base_indexes: Vec<u64>,
    /// The numbers of the `rows-` directories that early releases wrote.
    pub(super) legacy_dir_numbers: Vec<u64>,
    pub(super) unfinished_files: Vec<String>,
}

impl StateFiles {
    /// Returns the paths of the base and redo files that the base at `base_index` supersedes.
    pub(super) fn superseded_by(&self, dir: &Path, base_index: u64) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for &index in &self.base_indexes {
            if index < base_index {
                paths.push(base_path(dir, index));
            }
        }
        for &index in &self.redo_indexes {
            if index <= base_index {
                paths.push(redo_path(dir, index));
            }
        }
        paths
    }
}

pub(super) fn redo_path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("redo-{index:020}"))
}

pub(super) fn base_path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("base-{index:020}"))
}

/// Returns the path of a base file's index file. The name ends in `.tmp` so that release 0.2.0,
/// which doesn't know index files, removes it at startup. Otherwise a downgraded node would keep
/// the row keys in that file even after an erasure or a change of the encryption key.
pub(super) fn index_path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("index-{index:020}.tmp"))
}

pub(super) fn incoming_path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("incoming-{index:020}"))
}

/// Lists the files in the state's directory by kind. Ignores unknown names.
pub(super) fn list_state_files(disk: &dyn Disk, dir: &Path) -> Result<StateFiles, StateError> {
    let mut files = StateFiles::default();
    for name in disk.list(dir).map_err(disk_error("list", dir))? {
        if let Some(stem) = name.strip_suffix(".tmp") {
            match stem.strip_prefix("index-").and_then(|number| number.parse().ok()) {
                Some(number) => files.indexes.push(number),
                None => files.unfinished_files.push(name),
            }
            continue;
        }

        let Some((kind, number)) = name.split_once('-') else { continue };
        let Ok(number) = number.parse() else { continue };
        match kind {
            "redo" => files.redo_indexes.push(number),
            "base" => files.base_indexes.push(number),
            "incoming" => files.incoming_base_indexes.push(number),
            "rows" if name != SLED_DIR => files.legacy_dir_numbers.push(number),
            _ => {}
        }
    }

    for numbers in [
        &mut files.redo_indexes,
        &mut files.base_indexes,
        &mut files.incoming_base_indexes,
        &mut files.legacy_dir_numbers,
    ] {
        numbers.sort_unstable();
    }
    Ok(files)
}

/// Removes the files that a new base file makes obsolete. Call this before the new base gets an
/// index file. It removes all index files, all base files except the newest two, and the redo files
/// that the second-newest base file already includes.
pub(super) fn remove_obsolete(disk: &dyn Disk, dir: &Path) -> Result<(), StateError> {
    let files = list_state_files(disk, dir)?;
    for index in &files.indexes {
        remove(disk, &index_path(dir, *index))?;
    }

    let [.., previous_base, _newest_base] = files.base_indexes[..] else { return Ok(()) };
    for path in files.superseded_by(dir, previous_base) {
        remove_best_effort(disk, &path);
    }
    Ok(())
}

/// Returns the paths and sizes of the files from which the state can be rebuilt if the newest base
/// is corrupt: the previous base, and the redo files between the two bases.
pub(super) fn fallback_files(
    disk: &dyn Disk,
    dir: &Path,
    newest_base: u64,
) -> Result<Vec<(PathBuf, u64)>, StateError> {
    let files = list_state_files(disk, dir)?;
    let mut fallback = Vec::new();
    for path in files.superseded_by(dir, newest_base) {
        let bytes = file_len(disk, &path)?;
        fallback.push((path, bytes));
    }
    Ok(fallback)
}

/// Returns the total size of the redo files after `base`.
pub(super) fn redo_bytes(
    disk: &dyn Disk,
    dir: &Path,
    base: Option<u64>,
) -> Result<u64, StateError> {
    let mut bytes = 0;
    for redo in list_state_files(disk, dir)?.redo_indexes {
        if base.is_none_or(|base| redo > base) {
            bytes += file_len(disk, &redo_path(dir, redo))?;
        }
    }
    Ok(bytes)
}

fn file_len(disk: &dyn Disk, path: &Path) -> Result<u64, StateError> {
    // Bypass the encryption, which would fail on a file whose header is damaged.
    let disk = disk.encryption().map_or(disk, |encrypted| encrypted.inner());
    disk.open(path).and_then(|file| file.len()).map_err(disk_error("measure", path))
}

/// Returns whether any state file doesn't use the current encryption. Partly received bases with
/// outdated encryption are removed and not counted: their transfers can't be resumed, and will
/// start over.
pub(super) fn has_outdated_encryption(disk: &dyn Disk, dir: &Path) -> Result<bool, StateError> {
    let Some(encrypted_disk) = disk.encryption() else { return Ok(false) };
    let mut outdated_paths = outdated_files(encrypted_disk.inner(), dir, encrypted_disk.keyring())
        .map_err(disk_error("read", dir))?;

    let is_incoming = |path: &mut PathBuf| {
        let name = path.file_name().unwrap_or_default().as_encoded_bytes();
        name.starts_with(b"incoming-") || name.ends_with(b".part")
    };
    for incoming in outdated_paths.extract_if(.., is_incoming) {
        remove(disk, &incoming)?;
    }
    Ok(!outdated_paths.is_empty())
}

/// Removes a file that is no longer needed, if it exists.
pub(super) fn remove(disk: &dyn Disk, path: &Path) -> Result<(), StateError> {
    remove_if_exists(disk, path).map_err(disk_error("remove", path))
}

/// Removes a file that is no longer needed. A failure is only logged, because the next start
/// removes the file.
pub(super) fn remove_best_effort(disk: &dyn Disk, path: &Path) {
    if let Err(error) = disk.discard(path)
        && error.kind() != ErrorKind::NotFound
    {
        let path = path.display();
        tracing::warn!(%path, %error, "a file that is no longer needed could not be removed");
    }
}
