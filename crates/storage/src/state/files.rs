//! Names of the files in the state's directory.
//!
//! ```text
//!   base-<index>         a snapshot; the newest is used, and the previous one is the fallback
//!   redo-<index>         the changes between two checkpoints; those since the older base are kept
//!   index-<index>.tmp    the frame index of the newest base, if the base is large
//!   incoming-<index>     a base that is being received
//!   other *.tmp          unfinished; removed at open
//!   rows-000001/         sled, of releases up to format 2: see `import`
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

/// The files in the state's directory, by kind. Each list is in ascending order, and most hold the
/// log index from the file's name.
#[derive(Debug, Default)]
pub(super) struct StateFiles {
    pub(super) redos: Vec<u64>,
    pub(super) bases: Vec<u64>,
    pub(super) indexes: Vec<u64>,
    pub(super) incoming: Vec<u64>,
    /// The numbers of the `rows-` directories that early releases wrote.
    pub(super) generations: Vec<u64>,
    pub(super) unfinished: Vec<String>,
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
pub(super) fn find(disk: &dyn Disk, dir: &Path) -> Result<StateFiles, StateError> {
    let mut files = StateFiles::default();
    for name in disk.list(dir).map_err(disk_error("list", dir))? {
        if let Some(stem) = name.strip_suffix(".tmp") {
            match stem.strip_prefix("index-").and_then(|number| number.parse().ok()) {
                Some(number) => files.indexes.push(number),
                None => files.unfinished.push(name),
            }
            continue;
        }

        let Some((kind, number)) = name.split_once('-') else { continue };
        let Ok(number) = number.parse() else { continue };
        match kind {
            "redo" => files.redos.push(number),
            "base" => files.bases.push(number),
            "incoming" => files.incoming.push(number),
            "rows" if name != SLED_DIR => files.generations.push(number),
            _ => {}
        }
    }

    for numbers in [&mut files.redos, &mut files.bases, &mut files.incoming, &mut files.generations]
    {
        numbers.sort_unstable();
    }
    Ok(files)
}

/// Removes the files that a new base file makes obsolete. These are the index files of earlier base
/// files, all base files except the newest two, and the redo files that the second-newest base file
/// already includes.
pub(super) fn remove_obsolete(disk: &dyn Disk, dir: &Path) -> Result<(), StateError> {
    let files = find(disk, dir)?;
    files.indexes.iter().try_for_each(|index| remove(disk, &index_path(dir, *index)))?;

    let Some(previous_base) = files.bases.len().checked_sub(2).map(|index| files.bases[index])
    else {
        return Ok(());
    };
    let bases =
        files.bases.iter().filter(|base| **base < previous_base).map(|base| base_path(dir, *base));
    let redos =
        files.redos.iter().filter(|redo| **redo <= previous_base).map(|redo| redo_path(dir, *redo));
    bases.chain(redos).for_each(|path| remove_best_effort(disk, &path));
    Ok(())
}

/// Returns the paths and sizes of the files from which the state can be rebuilt if the newest base
/// is corrupt: the previous base, and the redo files between the two bases.
pub(super) fn fallback_files(
    disk: &dyn Disk,
    dir: &Path,
    newest: u64,
) -> Result<Vec<(PathBuf, u64)>, StateError> {
    let files = find(disk, dir)?;
    let bases = files.bases.iter().filter(|base| **base < newest).map(|base| base_path(dir, *base));
    let redos = files.redos.iter().filter(|redo| **redo <= newest);
    let paths = bases.chain(redos.map(|redo| redo_path(dir, *redo)));
    paths.map(|path| file_len(disk, &path).map(|bytes| (path, bytes))).collect()
}

/// Returns the total size of the redo files after `base`.
pub(super) fn redo_bytes(
    disk: &dyn Disk,
    dir: &Path,
    base: Option<u64>,
) -> Result<u64, StateError> {
    let later = find(disk, dir)?.redos.into_iter().filter(|redo| Some(*redo) > base);
    later.map(|redo| file_len(disk, &redo_path(dir, redo))).sum()
}

fn file_len(disk: &dyn Disk, path: &Path) -> Result<u64, StateError> {
    disk.open(path).and_then(|file| file.len()).map_err(disk_error("measure", path))
}

/// Returns whether any state file doesn't use the current encryption. Partly received bases with
/// outdated encryption are removed and not counted: their transfers can't be resumed, and will
/// start over.
pub(super) fn has_outdated_encryption(disk: &dyn Disk, dir: &Path) -> Result<bool, StateError> {
    let Some(encrypted) = disk.encryption() else { return Ok(false) };
    let mut outdated = outdated_files(encrypted.inner(), dir, encrypted.keyring())
        .map_err(disk_error("read", dir))?;

    let is_incoming = |path: &mut PathBuf| {
        let name = path.file_name().unwrap_or_default().as_encoded_bytes();
        name.starts_with(b"incoming-") || name.ends_with(b".part")
    };
    for incoming in outdated.extract_if(.., is_incoming) {
        remove(disk, &incoming)?;
    }
    Ok(!outdated.is_empty())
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
