//! All changes since the last base file, packed in memory in order of key.
//!
//! A sorted batch of writes is merged part by part. Each affected part is packed again beside the
//! old one, and replaces it under a short lock. So readers don't wait for a merge, and at most one
//! part is in memory twice.

use bytes::Bytes;
use parking_lot::RwLock;

use super::first_keys::Edges;
use super::packed::{Packed, Row};

/// A part larger than this is split.
const PART_BYTES_MAX: usize = 24 << 10;
/// Size of the parts after a split, in bytes.
const PART_BYTES: usize = 14 << 10;
/// Memory of a part in addition to its bytes.
const PART_COST: usize = 128;

/// A row, or `None` for its removal.
pub(super) type Write = (Bytes, Option<Bytes>);

struct Part {
    /// The first key.
    edge: Box<[u8]>,
    rows: Packed,
}

/// Writes in order of key.
#[derive(Default)]
pub(super) struct Sorted {
    /// The first part also contains keys below its edge.
    parts: Vec<Part>,
    edges: Edges,
    bytes: usize,
}

impl Sorted {
    /// Bytes of memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The value of a key. `Some(None)`: it was removed. `None`: the changes don't contain the key.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.parts.get(self.part_of(key))?.rows.get(key)
    }

    fn part_of(&self, key: &[u8]) -> usize {
        self.edges.part_of(key, |at| &self.parts[at].edge)
    }

    /// All writes from a key on, in order.
    pub(super) fn from(&self, key: &[u8]) -> impl Iterator<Item = Row<'_>> {
        let first = self.part_of(key);
        let at =
            self.parts.get(first).map_or(0, |part| part.rows.find(key).unwrap_or_else(|at| at));
        let parts = self.parts.get(first..).unwrap_or_default().iter().enumerate();
        parts.flat_map(move |(nth, part)| part.rows.rows_from(if nth == 0 { at } else { 0 }))
    }

    /// Merges writes, which must be in ascending order of key, while others read. Only one merge
    /// may run at a time.
    pub(super) fn merge<'w>(
        this: &RwLock<Self>,
        writes: impl IntoIterator<Item = (&'w Bytes, &'w Option<Bytes>)>,
    ) {
        let rows = writes.into_iter().map(|(key, value)| Row::new(key, value.as_deref()));
        let mut rows = rows.peekable();
        let mut batch = Vec::new();
        while let Some(first) = rows.next() {
            let key = first.key();
            let (at, made) = {
                let sorted = this.read();
                let at = sorted.part_of(&key);
                let end = sorted.parts.get(at + 1).map(|next| &*next.edge);
                batch.clear();
                batch.push(first);
                while batch.len() < BATCH_ROWS_MAX
                    && let Some(row) =
                        rows.next_if(|row| end.is_none_or(|end| row.cmp_key(end).is_lt()))
                {
                    batch.push(row);
                }
                let old = sorted.parts.get(at).map(|part| &part.rows);
                (at, pack(old, &batch))
            };
            let replaced = this.write().replace(at, made);
            // Free the old parts outside the lock.
            drop(replaced);
        }
    }

    fn replace(&mut self, at: usize, made: Vec<Part>) -> Vec<Part> {
        let cost = |parts: &[Part]| -> usize {
            parts.iter().map(|part| PART_COST + part.rows.bytes()).sum()
        };
        self.bytes += cost(&made);
        let old = at..(at + 1).min(self.parts.len());
        self.bytes -= cost(&self.parts[old.clone()]);
        self.edges.replace(old.clone(), made.iter().map(|part| &*part.edge));
        self.parts.splice(old, made).collect()
    }
}

/// Number of writes merged into one part at once. There are only more while there are few parts.
const BATCH_ROWS_MAX: usize = 4_096;

/// Merges newer rows into those of a part, and returns one or more parts.
fn pack(old: Option<&Packed>, newer: &[Row<'_>]) -> Vec<Part> {
    let mut merged = Vec::with_capacity(old.map_or(0, Packed::len) + newer.len());
    let mut olds = old.into_iter().flat_map(|old| old.rows_from(0)).peekable();
    for row in newer {
        let key = row.key();
        while let Some(old) = olds.next_if(|old| old.cmp_key(&key).is_lt()) {
            merged.push(old);
        }
        olds.next_if(|old| old.cmp_key(&key).is_eq());
        merged.push(*row);
    }
    merged.extend(olds);
    let total: usize = merged.iter().map(Row::cost).sum();
    let most = if total > PART_BYTES_MAX { PART_BYTES } else { usize::MAX };
    let mut parts = Vec::new();
    let (mut from, mut bytes) = (0, 0);
    for (at, row) in merged.iter().enumerate() {
        if bytes >= most {
            parts.push(part(&merged[from..at]));
            (from, bytes) = (at, 0);
        }
        bytes += row.cost();
    }
    parts.push(part(&merged[from..]));
    parts
}

fn part(rows: &[Row<'_>]) -> Part {
    let edge = rows.first().map(Row::key).unwrap_or_default().into();
    Part { edge, rows: Packed::of(rows) }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    type Writes = BTreeMap<Bytes, Option<Bytes>>;

    fn writes() -> impl Strategy<Value = Writes> {
        let key = (0_u16..600).prop_map(|key| Bytes::copy_from_slice(&key.to_be_bytes()));
        let value = prop_oneof![
            Just(None),
            (0_usize..900).prop_map(|len| Some(Bytes::from(vec![1; len]))),
        ];
        proptest::collection::btree_map(key, value, 0..200)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn merged_writes_are_the_newest_in_order(
            batches in proptest::collection::vec(writes(), 1..8),
            from in 0_u16..600,
        ) {
            let sorted = RwLock::new(Sorted::default());
            let mut model = Writes::new();
            for batch in batches {
                Sorted::merge(&sorted, &batch);
                model.extend(batch);
                let sorted = sorted.read();
                let all: Vec<_> = sorted.from(b"").map(Row::to_write).collect();
                prop_assert_eq!(all, model.clone().into_iter().collect::<Vec<_>>());
                let from = from.to_be_bytes();
                let rest: Vec<_> = sorted.from(&from).map(Row::to_write).collect();
                let expected = model.range(Bytes::copy_from_slice(&from)..);
                let expected: Vec<_> = expected.map(|(k, v)| (k.clone(), v.clone())).collect();
                prop_assert_eq!(rest, expected);
                for key in 0_u16..600 {
                    let key = key.to_be_bytes();
                    let known = model.get(key.as_slice()).map(|value| value.as_deref());
                    prop_assert_eq!(sorted.get(&key), known);
                }
                let bytes: usize =
                    sorted.parts.iter().map(|part| PART_COST + part.rows.bytes()).sum();
                prop_assert_eq!(sorted.bytes(), bytes);
                prop_assert!(sorted.parts.iter().all(|part| part.rows.len() > 0));
            }
        }
    }
}
