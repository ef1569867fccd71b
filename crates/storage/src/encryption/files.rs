//! Finds the files of a data directory that are in plaintext or use outdated encryption.

use std::io;
use std::path::{Path, PathBuf};

use super::error::{EncryptionError, io_error};
use super::keyring::{HEAD_BYTES, Keyring, finish_head, id_of};
use crate::data_dir::{AUDIT, DataDir};
use crate::disk::Disk;

/// The magic bytes of unencrypted state files.
const CLEAR_STATE: [&[u8]; 2] = [b"jetonbas", b"jetonred"];

/// Returns the log and state directories that exist.
pub(super) fn parts(dir: &DataDir) -> Result<Vec<PathBuf>, EncryptionError> {
    let mut parts = Vec::new();
    for part in ["log", "state"].map(|part| dir.path().join(part)) {
        if dir.disk().exists(&part).map_err(io_error("look for", &part))? {
            parts.push(part);
        }
    }
    Ok(parts)
}

/// Returns a plaintext file that the node would read at startup, if there is one. An encrypted file
/// with a corrupt header doesn't count: the log and the state handle corruption.
///
/// # Errors
/// [`EncryptionError::Io`].
pub fn clear_file(dir: &DataDir) -> Result<Option<PathBuf>, EncryptionError> {
    let disk = dir.disk().as_ref();
    for part in parts(dir)? {
        for name in disk.list(&part).map_err(io_error("list", &part))? {
            let path = part.join(&name);
            let head = || head(disk, &path).map_err(io_error("read", &path));
            let is_clear = match name.split_once('-').filter(|_| !name.contains('.')) {
                Some(("rows", _)) => true,
                Some(("log", _)) => head()?.is_some_and(|head| {
                    let mut clear = head;
                    finish_head(&mut clear, None);
                    clear == head
                }),
                Some(("base" | "redo", _)) => {
                    head()?.is_some_and(|head| CLEAR_STATE.contains(&&head[..8]))
                }
                _ => false,
            };
            if is_clear {
                return Ok(Some(path));
            }
        }
    }
    let audit = dir.path().join(AUDIT);
    let head = head(disk, &audit).map_err(io_error("read", &audit))?;
    Ok(head.is_some_and(|head| head.is_ascii()).then_some(audit))
}

/// Returns the data files in `subdir` that don't use the current encryption.
pub(crate) fn outdated_files(
    below: &dyn Disk,
    part: &Path,
    keyring: &Keyring,
) -> io::Result<Vec<PathBuf>> {
    const PREFIXES: [&str; 5] = ["log-", "base-", "redo-", "incoming-", "rows-"];
    let mut outdated = Vec::new();
    for name in below.list(part)? {
        let is_data = PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || [".part", ".tmp"].iter().any(|suffix| name.ends_with(suffix));
        if is_data && is_outdated(below, &part.join(&name), keyring)? {
            outdated.push(part.join(name));
        }
    }
    Ok(outdated)
}

pub(super) fn is_outdated(below: &dyn Disk, path: &Path, keyring: &Keyring) -> io::Result<bool> {
    // Early releases stored rows in a directory, which the state migrates when it opens.
    if path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"rows-")) {
        return Ok(keyring.encrypts);
    }
    // A file shorter than a header has no id, and counts as plaintext.
    Ok(head(below, path)?.is_some_and(|head| keyring.is_outdated(id_of(&head).as_ref())))
}

/// Reads a file's header, padded with zeros. Returns `None` if the file is missing or empty.
fn head(below: &dyn Disk, path: &Path) -> io::Result<Option<[u8; HEAD_BYTES]>> {
    let file = match below.open_to_read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let mut head = [0; HEAD_BYTES];
    Ok((file.read_at(&mut head, 0)? > 0).then_some(head))
}
