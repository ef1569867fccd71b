//! Finds the files of a data directory that are in plaintext, or are *outdated*: not encrypted the
//! way new files are. A `raw_disk` returns the stored bytes without decrypting them.

use std::io;
use std::path::{Path, PathBuf};

use super::error::{EncryptionError, io_error};
use super::keyring::{FILE_HEADER_BYTES, Keyring, finish_header, parse_file_id};
use crate::data_dir::DataDir;
use crate::data_dir::files::{AUDIT, LOG, STATE};
use crate::disk::{Disk, is_device_error};

/// The magic bytes of unencrypted snapshot (`base-…`) and incremental (`redo-…`) files.
const PLAINTEXT_STATE_MAGICS: [&[u8]; 2] = [b"jetonbas", b"jetonred"];

/// Returns the log and state directories that exist.
pub(super) fn data_subdirs(dir: &DataDir) -> Result<Vec<PathBuf>, EncryptionError> {
    let mut subdirs = Vec::new();
    for subdir in [LOG, STATE].map(|subdir| dir.path().join(subdir)) {
        if dir.disk().exists(&subdir).map_err(io_error("look for", &subdir))? {
            subdirs.push(subdir);
        }
    }
    Ok(subdirs)
}

/// Returns a plaintext file that the node would read at startup, if there is one. An encrypted file
/// with a corrupt header is not returned, because the code that opens the log and the state handles
/// corruption.
///
/// # Errors
/// [`EncryptionError::Io`].
pub fn find_plaintext_file(dir: &DataDir) -> Result<Option<PathBuf>, EncryptionError> {
    let disk = dir.disk().as_ref();
    for subdir in data_subdirs(dir)? {
        for name in disk.list(&subdir).map_err(io_error("list", &subdir))? {
            let path = subdir.join(&name);
            if is_plaintext(disk, &path, &name).map_err(io_error("read", &path))? {
                return Ok(Some(path));
            }
        }
    }

    // An unencrypted audit key is stored as ASCII text.
    let audit_path = dir.path().join(AUDIT);
    let head = read_header(disk, &audit_path).map_err(io_error("read", &audit_path))?;
    match head {
        Some(head) if head.is_ascii() => Ok(Some(audit_path)),
        _ => Ok(None),
    }
}

/// Returns whether the file at `path`, which is called `name`, is an unencrypted log or state file.
fn is_plaintext(raw_disk: &dyn Disk, path: &Path, name: &str) -> io::Result<bool> {
    // Skip file names with an extension, such as the names of temporary files.
    if name.contains('.') {
        return Ok(false);
    }

    let Some((kind, _)) = name.split_once('-') else { return Ok(false) };
    match kind {
        // Early releases stored rows in a `rows-` directory, always unencrypted.
        "rows" => Ok(true),
        // A plaintext segment has no file id and a valid checksum. So its header stays the same
        // when the id is cleared and the checksum recomputed.
        "log" => {
            let Some(header) = read_header(raw_disk, path)? else { return Ok(false) };
            let mut plaintext_header = header;
            finish_header(&mut plaintext_header, None);
            Ok(header == plaintext_header)
        }
        "base" | "redo" => match read_header(raw_disk, path) {
            Ok(Some(header)) => {
                Ok(PLAINTEXT_STATE_MAGICS.iter().any(|magic| header.starts_with(magic)))
            }
            Err(error) if !is_device_error(&error) => Err(error),
            // A missing or empty file, or an unreadable sector, is left to recovery.
            Ok(None) | Err(_) => Ok(false),
        },
        _ => Ok(false),
    }
}

/// Returns a segment of the log whose data key is not in `keyring`.
pub(super) fn find_segment_without_key(dir: &DataDir, keyring: &Keyring) -> Option<PathBuf> {
    let disk = dir.disk().as_ref();
    let log_dir = dir.path().join(LOG);
    let lacks_key = |path: &PathBuf| {
        let file_id = read_header(disk, path).ok().flatten().and_then(|head| parse_file_id(&head));
        file_id.is_some_and(|id| keyring.cipher(&id).is_err())
    };
    let names = disk.list(&log_dir).ok()?.into_iter();
    let segments = names.filter(|name| name.starts_with("log-") && !name.contains('.'));
    segments.map(|name| log_dir.join(name)).find(lacks_key)
}

/// Returns the data files in `subdir` that don't use the current encryption.
pub(crate) fn outdated_files(
    raw_disk: &dyn Disk,
    subdir: &Path,
    keyring: &Keyring,
) -> io::Result<Vec<PathBuf>> {
    const PREFIXES: [&str; 5] = ["log-", "base-", "redo-", "incoming-", "rows-"];
    let mut outdated_paths = Vec::new();
    for name in raw_disk.list(subdir)? {
        let is_data = PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            || [".part", ".tmp"].iter().any(|suffix| name.ends_with(suffix));
        if is_data && is_outdated(raw_disk, &subdir.join(&name), keyring)? {
            outdated_paths.push(subdir.join(name));
        }
    }
    Ok(outdated_paths)
}

/// Returns whether the file at `path` is encrypted differently from new files.
pub(super) fn is_outdated(raw_disk: &dyn Disk, path: &Path, keyring: &Keyring) -> io::Result<bool> {
    // Early releases stored rows in an unencrypted directory named `rows-…`, which has no file
    // header to read. That directory is migrated when the node opens its state.
    if path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"rows-")) {
        return Ok(keyring.encrypts);
    }

    match read_header(raw_disk, path) {
        // A file shorter than a header has no id, and counts as plaintext.
        Ok(Some(header)) => Ok(keyring.is_outdated(parse_file_id(&header).as_ref())),
        Ok(None) => Ok(false),
        // The file may need an earlier key, so that key must stay until the file is replaced.
        Err(error) if is_device_error(&error) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Reads a file's header, padded with zeros. Returns `None` if the file is missing or empty.
fn read_header(raw_disk: &dyn Disk, path: &Path) -> io::Result<Option<[u8; FILE_HEADER_BYTES]>> {
    let file = match raw_disk.open_to_read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        other => other?,
    };
    let mut head = [0; FILE_HEADER_BYTES];
    let bytes_read = file.read_at(&mut head, 0)?;
    if bytes_read == 0 { Ok(None) } else { Ok(Some(head)) }
}
