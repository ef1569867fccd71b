//! Redo files: the changes between two checkpoints.
//!
//! Each checkpoint writes one. Its head names the index it starts from and the one it leads to. The
//! base and all redo files after it together make the state of the last checkpoint.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::path::Path;

use parking_lot::RwLock;

use super::error::StateError;
use super::files::{redo_path, remove_later};
use super::layers::Frozen;
use super::packed::Row;
use super::row_file::{Head, Kind, Reader, Writer};
use super::sorted::{Sorted, Write};
use crate::disk::{Disk, tmp_path};

/// Redo files that a start has open at once.
const FILES_AT_ONCE: usize = 64;
/// Bytes of their rows that are added to the changes at once.
const BATCH_BYTES: usize = 128 << 10;

/// Upper estimate for the size of a frozen overlay's file, in bytes.
pub(super) fn bytes(frozen: &Frozen) -> u64 {
    const ROW_BYTES: usize = 10;
    const REST_BYTES: usize = 4096;
    *frozen.file_bytes.get_or_init(|| {
        let rows: usize = frozen.overlay.from(b"").map(|row| row.cost() + ROW_BYTES).sum();
        (rows + frozen.marker.opaque.len() + REST_BYTES) as u64
    })
}

/// Makes a frozen overlay durable, as changes to the state at `previous`.
pub(super) fn write(
    disk: &dyn Disk,
    dir: &Path,
    previous: Option<u64>,
    frozen: &Frozen,
) -> Result<(), StateError> {
    let path = redo_path(dir, frozen.marker.index);
    let written = write_to(disk, &path, previous, frozen);
    if written.is_err() {
        // On a full disk, free the space that was used.
        remove_later(disk, &tmp_path(&path));
    }
    written
}

fn write_to(
    disk: &dyn Disk,
    path: &Path,
    previous: Option<u64>,
    frozen: &Frozen,
) -> Result<(), StateError> {
    let head = Head { marker: frozen.marker.clone(), previous };
    let mut writer = Writer::create(disk, path, Kind::Redo, &head)?;
    frozen.overlay.from(b"").try_for_each(|row| writer.push(&row))?;
    writer.finish()?;
    Ok(())
}

/// Reads the head of a redo file.
pub(super) fn head(disk: &dyn Disk, dir: &Path, index: u64) -> Result<Head, StateError> {
    let reader = Reader::open(disk, &redo_path(dir, index), Kind::Redo)?;
    Ok(reader.head().clone())
}

/// The index of a redo file that can't be read, and why not.
pub(super) type Unreadable = (u64, StateError);

/// Reads the changes of redo files, which are named from the oldest to the newest.
pub(super) fn read(disk: &dyn Disk, dir: &Path, indexes: &[u64]) -> Result<Sorted, Unreadable> {
    let changes = RwLock::default();
    for some in indexes.chunks(FILES_AT_ONCE) {
        let files = some.iter().map(|index| OpenRedo::open(disk, dir, *index));
        merge(&mut files.collect::<Result<Vec<_>, _>>()?, &changes)?;
    }
    Ok(changes.into_inner())
}

/// Reads files side by side, so that each part of the changes is packed only once.
fn merge(files: &mut [OpenRedo], changes: &RwLock<Sorted>) -> Result<(), Unreadable> {
    // The next write of each file. The least key comes first, and of equal keys the newest.
    let entry = |nth: usize, (key, value): Write| (Reverse(key), nth, value);
    let mut heads = BinaryHeap::new();
    for (nth, file) in files.iter_mut().enumerate() {
        heads.extend(file.next()?.map(|write| entry(nth, write)));
    }
    let add = |batch: &[Write]| {
        Sorted::merge(changes, batch.iter().map(|(key, value)| Row::new(key, value.as_deref())));
    };
    let (mut batch, mut bytes) = (Vec::<Write>::new(), 0);
    while let Some(mut head) = heads.peek_mut() {
        let nth = head.1;
        let (Reverse(key), _, value) = match files[nth].next()? {
            Some(write) => std::mem::replace(&mut *head, entry(nth, write)),
            None => PeekMut::pop(head),
        };
        if batch.last().is_some_and(|(last, _)| *last == key) {
            continue;
        }
        if bytes >= BATCH_BYTES {
            add(&batch);
            batch.clear();
            bytes = 0;
        }
        bytes += Row::new(&key, value.as_deref()).cost();
        batch.push((key, value));
    }
    add(&batch);
    Ok(())
}

/// A redo file that is read write by write.
struct OpenRedo {
    index: u64,
    reader: Reader,
    page: std::vec::IntoIter<Write>,
}

impl OpenRedo {
    fn open(disk: &dyn Disk, dir: &Path, index: u64) -> Result<Self, Unreadable> {
        let reader = Reader::open(disk, &redo_path(dir, index), Kind::Redo);
        Ok(Self {
            index,
            reader: reader.map_err(|error| (index, error))?,
            page: Vec::new().into_iter(),
        })
    }

    fn next(&mut self) -> Result<Option<Write>, Unreadable> {
        while self.page.as_slice().is_empty()
            && let Some(page) = self.reader.next_rows().map_err(|error| (self.index, error))?
        {
            self.page = page.into_iter();
        }
        Ok(self.page.next())
    }
}

/// Whether a redo file continues from the state at `index`. It may contain changes that the state
/// already has. That is harmless, because it contains the last change of each key.
pub(super) fn leads_on(head: &Head, index: Option<u64>) -> bool {
    head.previous <= index && index < Some(head.marker.index)
}
