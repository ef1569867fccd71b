//! Recent writes that are in the log, but not in any redo file yet.
//!
//! Most rows are read by key soon after they were written, and many more lookups find nothing. So
//! rows with a value are also in a hash map. Entries of indexes have no value besides their key and
//! are only scanned; for them, a filter answers lookups of missing keys.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, Hasher, RandomState};

use bytes::{Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::filter::{Filter, hash};
use super::first_keys::{Near, near};

/// Writes in order of key; `None` is a removal.
pub(super) type Writes = BTreeMap<Bytes, Option<Bytes>>;

/// A key in a large map. A search compares it with many others, each elsewhere in memory. So the
/// first bytes are stored here, and usually decide.
#[derive(Debug, PartialEq, Eq)]
struct Key {
    near: Near,
    whole: Bytes,
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.near.cmp(&other.near).then_with(|| self.whole.cmp(&other.whole))
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Keys have the same order as their bytes.
impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        &self.whole
    }
}

/// Memory of a row in addition to its key and value, in bytes.
const ROW_BYTES: usize = 280;
/// The same for an index entry or a removal.
const ENTRY_BYTES: usize = 140;
/// Capacity of the filter: this many index entries fit into the largest usual overlay.
const ENTRIES: usize = 500_000;

/// A value up to this size shares an allocation with its key. The maps keep a row's first key, so
/// such a value stays in memory after it was replaced or removed, and is no longer counted.
const SHARED_BYTES_MAX: usize = 1024;

/// The writes since the last checkpoint, for scans and for lookups by key.
#[derive(Debug, Default)]
pub(super) struct Overlay {
    /// All writes, for scans and files.
    writes: BTreeMap<Key, Option<Bytes>>,
    /// Writes of rows, for lookups by key.
    rows: HashMap<Bytes, Option<Bytes>, Seed>,
    /// Filter for the keys of all other writes.
    entries: Option<Filter>,
    /// Bytes of all keys and values.
    data_bytes: usize,
    /// Approximate memory in addition to that.
    costs: usize,
    /// Number of writes merged, including replaced ones.
    taken: usize,
}

/// Whether a write is an index entry or a removal, so that there is no value to look up.
fn is_entry(value: Option<&Bytes>) -> bool {
    value.is_none_or(|value| value.len() <= 1)
}

impl Overlay {
    /// Creates an empty overlay with the capacity that this one needed. Growing later would move
    /// all rows while entries wait to be applied.
    pub(super) fn next(&self) -> Self {
        let rows = HashMap::with_capacity_and_hasher(self.rows.len(), Seed::default());
        Self { rows, ..Self::default() }
    }

    /// All writes, in order of key.
    pub(super) fn writes(&self) -> impl Iterator<Item = (&Bytes, &Option<Bytes>)> {
        self.writes.iter().map(|(key, value)| (&key.whole, value))
    }

    /// Writes with `from <= key < to`, in order.
    pub(super) fn range(
        &self,
        from: &[u8],
        to: &[u8],
    ) -> impl Iterator<Item = (&Bytes, &Option<Bytes>)> {
        let found = self.writes.range::<[u8], _>(span(from, to));
        found.map(|(key, value)| (&key.whole, value))
    }

    /// Approximate memory, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.data_bytes + self.costs
    }

    /// Number of writes merged, including replaced ones.
    pub(super) fn taken(&self) -> usize {
        self.taken
    }

    /// Number of writes, and total length of their keys and values.
    pub(super) fn data(&self) -> (usize, usize) {
        (self.writes.len(), self.data_bytes)
    }

    /// The value of a key. `Some(None)`: it was removed. `None`: the overlay does not contain the
    /// key.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        if let Some(write) = self.rows.get(key) {
            return Some(write.clone());
        }
        let entries = self.entries.as_ref()?;
        if entries.may_have(hash(key)) { self.writes.get(key).cloned() } else { None }
    }

    /// Merges writes. They are copied into few allocations, because they will be shared, and freed
    /// by another thread.
    pub(super) fn merge(&mut self, writes: Writes) {
        self.taken += writes.len();
        let entries = writes.iter().filter(|(_, value)| is_entry(value.as_ref()));
        let mut keys = BytesMut::with_capacity(entries.map(|(key, _)| key.len()).sum());
        for (key, value) in writes {
            match value {
                Some(value) if value.len() > SHARED_BYTES_MAX => {
                    self.write_row(key, Some(Bytes::copy_from_slice(&value)));
                }
                Some(value) if !is_entry(Some(&value)) => {
                    let mut row = BytesMut::with_capacity(key.len() + value.len());
                    let mut moved = |bytes: &[u8]| {
                        row.extend_from_slice(bytes);
                        row.split().freeze()
                    };
                    self.write_row(moved(&key), Some(moved(&value)));
                }
                value => {
                    keys.extend_from_slice(&key);
                    let key = keys.split().freeze();
                    if self.rows.contains_key(&key) {
                        self.write_row(key, value);
                    } else {
                        self.write_entry(key, value);
                    }
                }
            }
        }
    }

    fn write_row(&mut self, key: Bytes, value: Option<Bytes>) {
        self.rows.insert(key.clone(), value.clone());
        self.write(key, value, ROW_BYTES);
    }

    fn write_entry(&mut self, key: Bytes, value: Option<Bytes>) {
        self.entries.get_or_insert_with(|| Filter::with_room(ENTRIES)).add(hash(&key));
        self.write(key, value, ENTRY_BYTES);
    }

    fn write(&mut self, key: Bytes, value: Option<Bytes>, cost: usize) {
        let key_len = key.len();
        self.data_bytes += value.as_ref().map_or(0, Bytes::len);
        match self.writes.insert(Key { near: near(&key), whole: key }, value) {
            None => {
                self.data_bytes += key_len;
                self.costs += cost;
            }
            Some(old) => self.data_bytes -= old.as_ref().map_or(0, Bytes::len),
        }
    }
}

pub(super) fn span<'k>(
    from: &'k [u8],
    to: &'k [u8],
) -> (std::ops::Bound<&'k [u8]>, std::ops::Bound<&'k [u8]>) {
    use std::ops::Bound::{Excluded, Included};
    // `BTreeMap::range` panics if the range is inverted.
    (Included(from), Excluded(to.max(from)))
}

/// Hashes keys quickly, with a random seed, so that clients can't choose keys that collide.
#[derive(Debug, Clone)]
struct Seed(u64);

impl Default for Seed {
    fn default() -> Self {
        Self(RandomState::new().hash_one(()))
    }
}

impl BuildHasher for Seed {
    type Hasher = KeyHasher;

    fn build_hasher(&self) -> KeyHasher {
        KeyHasher(self.0)
    }
}

struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    /// Ignores the length of a key, because its bytes imply it.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn writes() -> impl Strategy<Value = Writes> {
        let value = prop_oneof![
            Just(None),
            Just(Some(Bytes::from_static(&[1]))),
            Just(Some(Bytes::new())),
            (2_usize..9).prop_map(|len| Some(Bytes::from(vec![2; len]))),
        ];
        let key = (0_u8..20).prop_map(|key| Bytes::copy_from_slice(&[0x50, key]));
        proptest::collection::btree_map(key, value, 0..12)
    }

    proptest! {
        #[test]
        fn the_newest_write_is_found_whatever_was_there(
            batches in proptest::collection::vec(writes(), 1..8),
        ) {
            let (mut overlay, mut model) = (Overlay::default(), Writes::new());
            for batch in batches {
                model.extend(batch.clone());
                overlay.merge(batch);
                prop_assert!(overlay.writes().eq(&model));
                for key in 0_u8..20 {
                    let key = [0x50, key];
                    prop_assert_eq!(overlay.get(&key), model.get(key.as_slice()).cloned());
                }
            }
        }
    }
}
