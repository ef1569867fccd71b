//! Reads the rows that early releases (up to format 2) stored in sled 0.34.7. This module never
//! writes rows.
//!
//! sled panics on corrupt files, so every call catches panics, and the binary must be built with
//! unwinding panics. sled may also lose rows without reporting an error. The import detects that by
//! comparing the rows' digest with the marker.
//!
//! Trees: `rows` (key → tag ‖ value), `chunks` (key ‖ number `u32` → part), `meta` (marker).

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use bytes::Bytes;

use super::error::RowsError;
use super::import::LegacyRows;

/// The maximum size of a chunk. Larger values were split into several chunks.
const CHUNK_BYTES_MAX: usize = 8 * 1024;
/// The tag byte of a row whose value is stored directly after the tag.
const INLINE_TAG: u8 = 0;
/// The tag byte of a row whose value is stored in the `chunks` tree. The tag is followed by the
/// value's length, a big-endian `u32`.
const CHUNKED_TAG: u8 = 1;
/// The size of sled's cache. It can be small, because each row is read once, in key order.
const CACHE_BYTES: u64 = 64 << 20;
/// The key in the `meta` tree that holds the rows' log index and digest.
const MARKER_KEY: &[u8] = b"marker";

/// The errno values for running out of file descriptors, system-wide and in this process.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

/// One open sled database.
pub(super) struct SledRows {
    /// `None` only while the `SledRows` is being dropped.
    trees: Option<SledTrees>,
}

struct SledTrees {
    _db: sled::Db,
    rows: sled::Tree,
    chunks: sled::Tree,
    meta: sled::Tree,
}

impl SledRows {
    /// Opens the database in `dir`.
    pub(super) fn open(dir: &Path) -> Result<Self, RowsError> {
        catch_panic(|| {
            let db = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).open()?;
            let trees = SledTrees {
                rows: db.open_tree("rows")?,
                chunks: db.open_tree("chunks")?,
                meta: db.open_tree("meta")?,
                _db: db,
            };
            Ok(Self { trees: Some(trees) })
        })
    }

    fn trees(&self) -> &SledTrees {
        self.trees.as_ref().expect("taken only in drop")
    }
}

impl LegacyRows for SledRows {
    fn marker(&self) -> Result<Option<Bytes>, RowsError> {
        catch_panic(|| {
            Ok(self.trees().meta.get(MARKER_KEY)?.map(|item| Bytes::copy_from_slice(&item)))
        })
    }

    fn page(&self, from: &[u8], rows_max: usize) -> Result<Vec<(Bytes, Bytes)>, RowsError> {
        catch_panic(|| {
            let trees = self.trees();
            let mut page = Vec::new();
            for item in trees.rows.range(from..).take(rows_max) {
                let (key, item) = item?;
                let value = assemble_value(&trees.chunks, &key, &item)?;
                page.push((Bytes::copy_from_slice(&key), value));
            }
            Ok(page)
        })
    }
}

impl Drop for SledRows {
    fn drop(&mut self) {
        // Dropping a damaged database may panic.
        let trees = self.trees.take();
        if let Err(error) = catch_panic(|| {
            drop(trees);
            Ok(())
        }) {
            tracing::warn!(%error, "closing the rows of an earlier release failed");
        }
    }
}

/// Returns a row's value, either from `item` itself or by concatenating its chunks.
fn assemble_value(chunks: &sled::Tree, key: &[u8], item: &[u8]) -> Result<Bytes, RowsError> {
    match item.split_first() {
        Some((&INLINE_TAG, value)) => Ok(Bytes::copy_from_slice(value)),
        Some((&CHUNKED_TAG, encoded_len)) => {
            let value_len = chunked_len(encoded_len)?;
            let mut value = Vec::with_capacity(value_len);
            for number in 0..chunk_count(value_len) {
                let chunk = chunks.get(chunk_key(key, number))?;
                value.extend_from_slice(&chunk.ok_or(RowsError::Damaged("a chunk is missing"))?);
            }

            if value.len() != value_len {
                return Err(RowsError::Damaged("its chunks don't add up to its stored length"));
            }
            Ok(value.into())
        }
        _ => Err(RowsError::Damaged("it has no known tag")),
    }
}

fn chunked_len(bytes: &[u8]) -> Result<usize, RowsError> {
    let bytes: [u8; 4] = bytes.try_into().map_err(|_| RowsError::Damaged("it has no length"))?;
    usize::try_from(u32::from_be_bytes(bytes)).map_err(|_| RowsError::Damaged("it is too long"))
}

fn chunk_count(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(CHUNK_BYTES_MAX)).expect("a u32 length has a u32 chunk count")
}

fn chunk_key(key: &[u8], number: u32) -> Vec<u8> {
    [key, &number.to_be_bytes()].concat()
}

impl From<sled::Error> for RowsError {
    fn from(error: sled::Error) -> Self {
        match error {
            sled::Error::Io(error) if is_environment_error(&error) => Self::Disk(error),
            error => Self::Engine(error.to_string()),
        }
    }
}

/// Returns whether an error comes from the environment, such as a full disk, rather than from
/// corruption.
fn is_environment_error(error: &std::io::Error) -> bool {
    use std::io::ErrorKind as Kind;
    let kinds = [
        Kind::StorageFull,
        Kind::QuotaExceeded,
        Kind::PermissionDenied,
        Kind::ReadOnlyFilesystem,
        Kind::OutOfMemory,
    ];

    // Two cases have no `ErrorKind`: running out of file descriptors, and sled's failure to lock
    // its file.
    kinds.contains(&error.kind())
        || matches!(error.raw_os_error(), Some(ENFILE | EMFILE))
        || error.to_string().contains("could not acquire lock")
}

/// Runs `call`, and converts a panic to an error.
fn catch_panic<T>(call: impl FnOnce() -> Result<T, RowsError>) -> Result<T, RowsError> {
    catch_unwind(AssertUnwindSafe(call))
        .unwrap_or_else(|panic| Err(RowsError::Engine(panic_text(panic.as_ref()))))
}

fn panic_text(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
}
