//! Index files cache a base file's frame summaries, so that startup need not read the whole base.
//!
//! A *frame* is a compressed block of rows. "Index" alone means the index file here, while a *log
//! index* is the number of a log entry.
//!
//! An index is a [file of rows](super::row_file) with one row for each frame of its base:
//!
//! ```text
//!   header  the base's log index and digest, and its end frame, which checksums the whole base
//!   row     first key → offset u64 ‖ stored u32 ‖ raw u32 ‖ rows u64 ‖ digest u128 ‖ filter
//! ```
//!
//! An index contains only data that is derived from its base. If it is missing, corrupt or belongs
//! to another base, startup reads the whole base instead. So the index is written after its base,
//! and may be removed at any time:
//!
//! | after the step | a crash leaves | opening then |
//! |---|---|---|
//! | publish `base-i` | the index of an earlier base | removes that, and reads the base |
//! | write the index, sync | an unfinished file | removes it, and reads the base |
//! | rename it, sync the directory | the index | uses it |
//!
//! After starting from an index, the node verifies the base's frames incrementally. Any reader that
//! detects corruption removes the index. If the node stops before it has repaired the base, the
//! next start therefore reads the whole base, and rebuilds the state.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::base::BaseInfo;
use super::directory::Directory;
use super::error::{RowsError, StateError};
use super::files::{base_path, index_path};
use super::filter::BloomFilter;
use super::frame::{Frame, FrameSummary};
use super::frames::Frames;
use super::marker::StateMarker;
use super::row_file::{FileHeader, FrameLocation, Reader, RowFileKind, Writer, disk_error};
use super::{Location, State};
use crate::disk::check_free_space;

/// Size of an index row's fixed fields, which precede the Bloom filter: offset, stored size, raw
/// size, row count and digest.
const FIXED_BYTES: usize = 8 + 4 + 4 + 8 + 16;
/// Bytes of a base file that one maintenance step verifies.
const VERIFY_STEP_BYTES: usize = 32 << 20;

impl State {
    /// Returns whether [`State::maintain_base`] has work to do.
    #[must_use]
    pub fn base_needs_maintenance(&self) -> bool {
        let base = self.layers().base();
        base.is_unchecked() || self.lacks_index(&base) || self.uses_sled()
    }

    /// Runs one maintenance step: writes the index of a large base, or verifies the next part of a
    /// base that startup skipped. Also advances the rebuild of the sled database. Does nothing
    /// while a base is being built.
    ///
    /// # Errors
    /// Every error stops the store, except a full disk and a damaged file
    /// ([`State::needs_repair`]).
    pub fn maintain_base(&self) -> Result<(), StateError> {
        let Some(_building) = self.inner.base_build_lock.try_lock() else { return Ok(()) };
        let base = self.layers().base();
        let result = match base.info() {
            Some(info) if self.lacks_index(&base) => write(&self.inner.location, &base, info),
            Some(info) => base.check_next(VERIFY_STEP_BYTES).map_err(|error| match error {
                RowsError::Damaged(reason) => {
                    StateError::Damaged { path: info.path.clone(), reason: reason.into() }
                }
                other => other.into(),
            }),
            None => Ok(()),
        };
        let result = result.or_else(|error| self.repair_base_after(error));
        let sled_result = self.maintain_sled().or_else(|error| self.repair_base_after(error));
        sled_result.and(result).map_err(|error| self.request_repair_or_stop(error))
    }

    fn lacks_index(&self, base: &Frames) -> bool {
        let Some(info) = base.info() else { return false };
        let Some(bytes_min) = self.inner.options.indexed_bytes_min else { return false };
        info.bytes >= bytes_min && base.can_write_index()
    }
}

/// Builds the header of the index file for `base`. The header includes the base file's last frame,
/// which contains a checksum of all preceding bytes. An index file therefore matches only the exact
/// base file that it was built from.
fn index_header(base: &Reader) -> Result<FileHeader, StateError> {
    let marker = StateMarker { opaque: base.last_frame()?, ..base.file_header().marker };
    Ok(FileHeader { marker, previous_index: None })
}

fn write(location: &Location, base: &Frames, info: &BaseInfo) -> Result<(), StateError> {
    let disk = location.disk.as_ref();
    let path = index_path(&location.dir, info.marker.index);

    // Leave room for the next base file, plus 1/8 of its size for the index file, which typically
    // takes 1/15.
    check_free_space(disk, &location.dir, info.bytes / 8 * 9)
        .map_err(disk_error("write", &path))?;

    let file_header = index_header(&Reader::open(disk, &info.path, RowFileKind::Base)?)?;
    let mut writer = Writer::create(disk, &path, RowFileKind::Index, &file_header)?;
    let frames = base.frames();
    for slot in frames.iter_from(b"") {
        let value = encode(&frames[slot].summary);
        if let Err(error) = writer.push((frames.lower_bound(slot), Some(&value))) {
            writer.abandon()?;
            return Err(error);
        }
    }
    writer.finish()?;

    base.set_index_file(Arc::clone(&location.disk), path);
    Ok(())
}

/// Opens the base file at log index `index` using its index file, without reading its rows.
pub(super) fn read(location: &Location, index: u64) -> Result<Frames, StateError> {
    let disk = location.disk.as_ref();
    let path = index_path(&location.dir, index);
    let base = Reader::open(disk, &base_path(&location.dir, index), RowFileKind::Base)?;
    let mut reader = Reader::open(disk, &path, RowFileKind::Index)?;
    if *reader.file_header() != index_header(&base)? {
        return Err(StateError::Damaged { path, reason: "it belongs to another base file".into() });
    }

    let mut frames = Directory::default();
    while let Some(page) = reader.next_page()? {
        for (first_key, value) in page {
            let summary = decode(value).ok_or(RowsError::Damaged("an index row is truncated"))?;
            frames.insert(first_key[..].into(), Frame::new(summary));
        }
    }

    let frames = Frames::from_reader(&base, frames)?.into_unverified();
    frames.set_index_file(Arc::clone(&location.disk), path);
    Ok(frames)
}

fn encode(FrameSummary { location, rows, digest, key_filter }: &FrameSummary) -> Vec<u8> {
    let mut value = Vec::with_capacity(FIXED_BYTES + size_of_val(key_filter.words()));
    value.put_u64(location.offset);
    value.put_u32(location.stored_len as u32);
    value.put_u32(location.uncompressed_len as u32);
    value.put_u64(*rows);
    value.put_u128(*digest);
    for word in key_filter.words() {
        value.put_u64(*word);
    }
    value
}

fn decode(mut value: Bytes) -> Option<FrameSummary> {
    // The filter must consist of one or more whole 64-bit words.
    let (words, remainder) = value.get(FIXED_BYTES..)?.as_chunks::<8>();
    if words.is_empty() || !remainder.is_empty() {
        return None;
    }
    let key_filter =
        BloomFilter::from_words(words.iter().map(|word| u64::from_be_bytes(*word)).collect());

    let offset = value.get_u64();
    let stored_len = value.get_u32() as usize;
    let uncompressed_len = value.get_u32() as usize;
    let location = FrameLocation { offset, stored_len, uncompressed_len };
    Some(FrameSummary { location, rows: value.get_u64(), digest: value.get_u128(), key_filter })
}

#[cfg(test)]
mod tests {
    use jeton_core::text::hex;

    use super::*;
    use crate::state::filter::hash;

    /// The encoding in index files must never change. If a release interpreted the stored Bloom
    /// filters differently, lookups would miss rows that exist.
    #[test]
    fn frame_summary_encoding_is_stable() {
        let hashes: Vec<_> = (0..6).map(|key| hash(&[key])).collect();
        let location = FrameLocation { offset: 1, stored_len: 2, uncompressed_len: 3 };
        let summary = FrameSummary {
            location,
            rows: 6,
            digest: 5,
            key_filter: BloomFilter::from_hashes(&hashes),
        };
        let golden = "\
            00000000000000010000000200000003000000000000000600000000000000000000000000000005\
            8104a0004a000000a808581e08080000";

        let encoded = Bytes::from(encode(&summary));
        assert_eq!(hex::encode(&encoded), golden);
        assert_eq!(decode(encoded.slice(..FIXED_BYTES)), None);
        assert_eq!(decode(encoded), Some(summary));
    }
}
