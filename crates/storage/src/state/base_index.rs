//! Index files cache a base file's frame summaries, so that startup need not read the whole base.
//!
//! An index is a [file of rows](super::row_file) with one row for each frame of its base:
//!
//! ```text
//!   head    the base's index and digest, and its last frame, which has a checksum of all others
//!   row     first key → offset u64 ‖ stored u32 ‖ raw u32 ‖ rows u64 ‖ digest u128 ‖ filter
//! ```
//!
//! An index holds no data of its own. If it is missing, corrupt or belongs to another base, startup
//! reads the whole base. So it is written after its base, and may be removed at any time:
//!
//! | after the step | a crash leaves | opening then |
//! |---|---|---|
//! | publish `base-i` | the index of an earlier base | removes that, and reads the base |
//! | write the index, sync | an unfinished file | removes it, and reads the base |
//! | rename it, sync the directory | the index | uses it |
//!
//! After starting from an index, the node verifies the base's frames incrementally. Any reader that
//! finds corruption removes the index, so that the next start finds it too and rebuilds the state.

use std::sync::Arc;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::base::BaseInfo;
use super::directory::Directory;
use super::error::{RowsError, StateError};
use super::files::{base_path, index_path};
use super::filter::Filter;
use super::frame::{Frame, FrameSummary};
use super::frames::Frames;
use super::marker::Marker;
use super::row_file::{FramePlace, Head, Kind, Reader, Writer, disk_error};
use super::{Location, State};
use crate::disk::check_room;

/// Bytes of a row's value before its filter.
const FIXED_BYTES: usize = 8 + 4 + 4 + 8 + 16;
/// Bytes of a base file that one maintenance step verifies.
const CHECKED_BYTES: usize = 32 << 20;

impl State {
    /// Returns whether [`State::maintain_base`] has work to do.
    #[must_use]
    pub fn base_needs_tending(&self) -> bool {
        let base = self.layers().base();
        base.is_unchecked() || self.lacks_index(&base) || self.uses_sled()
    }

    /// Runs one maintenance step: writes the index of a large base, or verifies the next part of a
    /// base that startup skipped. Also advances the rebuild of the sled database. Does nothing
    /// while a base is being built.
    ///
    /// # Errors
    /// Corruption and I/O errors stop the store. A full disk does not.
    pub fn tend_base(&self) -> Result<(), StateError> {
        let Some(_building) = self.inner.building.try_lock() else { return Ok(()) };
        let base = self.layers().base();
        let tended = match base.info() {
            Some(info) if self.lacks_index(&base) => write(&self.inner.place, &base, info),
            Some(info) => base.check_next(CHECKED_BYTES).map_err(|error| match error {
                RowsError::Damaged(why) => {
                    StateError::Damaged { path: info.path.clone(), why: why.into() }
                }
                other => other.into(),
            }),
            None => Ok(()),
        };
        self.tend_sled().and(tended).map_err(|error| self.stopped_by(error))
    }

    fn lacks_index(&self, base: &Frames) -> bool {
        let sizes = base.info().zip(self.inner.options.indexed_bytes_min);
        sizes.is_some_and(|(info, least)| info.bytes >= least) && base.may_get_index()
    }
}

/// Returns the index header that identifies exactly this base file.
fn head_for(base: &Reader) -> Result<Head, StateError> {
    let marker = Marker { opaque: base.last_frame()?, ..base.head().marker };
    Ok(Head { marker, previous: None })
}

fn write(place: &Location, base: &Frames, info: &BaseInfo) -> Result<(), StateError> {
    let disk = place.disk.as_ref();
    let path = index_path(&place.dir, info.marker.index);
    // An index has about a fifteenth of its base's size. The next base must still fit.
    check_room(disk, &place.dir, info.bytes / 8 * 9).map_err(disk_error("write", &path))?;
    let head = head_for(&Reader::open(disk, &info.path, Kind::Base)?)?;
    let mut writer = Writer::create(disk, &path, Kind::Index, &head)?;
    let frames = base.frames();
    for at in frames.from(b"") {
        let value = encode(&frames[at].summary);
        if let Err(error) = writer.push((frames.edge(at), Some(&value))) {
            return writer.abandon().and(Err(error));
        }
    }
    writer.finish()?;
    base.note_index(Arc::clone(&place.disk), path);
    Ok(())
}

/// Opens the base at `index` by its index file, without reading its rows.
pub(super) fn read(place: &Location, index: u64) -> Result<Frames, StateError> {
    let disk = place.disk.as_ref();
    let path = index_path(&place.dir, index);
    let base = Reader::open(disk, &base_path(&place.dir, index), Kind::Base)?;
    let mut reader = Reader::open(disk, &path, Kind::Index)?;
    if *reader.head() != head_for(&base)? {
        return Err(StateError::Damaged { path, why: "it belongs to another base file".into() });
    }
    let mut frames = Directory::default();
    while let Some(page) = reader.next_page()? {
        for (edge, value) in page {
            let summary = decode(value).ok_or(RowsError::Damaged("a row of an index is short"))?;
            frames.insert(edge[..].into(), Frame::new(summary));
        }
    }
    let frames = Frames::of_file(&base, frames)?.unchecked();
    frames.note_index(Arc::clone(&place.disk), path);
    Ok(frames)
}

fn encode(FrameSummary { place, rows, digest, keys }: &FrameSummary) -> Vec<u8> {
    let mut value = Vec::with_capacity(FIXED_BYTES + size_of_val(keys.words()));
    value.put_u64(place.at);
    value.put_u32(place.stored as u32);
    value.put_u32(place.raw as u32);
    value.put_u64(*rows);
    value.put_u128(*digest);
    keys.words().iter().for_each(|word| value.put_u64(*word));
    value
}

fn decode(mut value: Bytes) -> Option<FrameSummary> {
    let (words @ [_, ..], []) = value.get(FIXED_BYTES..)?.as_chunks() else { return None };
    let keys = Filter::from_words(words.iter().map(|word| u64::from_be_bytes(*word)).collect());
    let at = value.get_u64();
    let stored = value.get_u32() as usize;
    let raw = value.get_u32() as usize;
    let place = FramePlace { at, stored, raw };
    Some(FrameSummary { place, rows: value.get_u64(), digest: value.get_u128(), keys })
}

#[cfg(test)]
mod tests {
    use jeton_core::text::hex;

    use super::*;
    use crate::state::filter::hash;

    /// Golden bytes: if the meaning of a stored filter changed, existing rows would appear absent.
    #[test]
    fn stored_summaries_keep_their_meaning() {
        let hashes: Vec<_> = (0..6).map(|key| hash(&[key])).collect();
        let place = FramePlace { at: 1, stored: 2, raw: 3 };
        let summary = FrameSummary { place, rows: 6, digest: 5, keys: Filter::of(&hashes) };
        let golden = "\
            00000000000000010000000200000003000000000000000600000000000000000000000000000005\
            8104a0004a000000a808581e08080000";
        let encoded = Bytes::from(encode(&summary));
        assert_eq!(hex::encode(&encoded), golden);
        assert_eq!(decode(encoded.slice(..FIXED_BYTES)), None);
        assert_eq!(decode(encoded), Some(summary));
    }
}
