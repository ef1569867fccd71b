//! Writes in memory, in order of key: an overlay, or all changes since the last base file.
//!
//! An overlay takes its writes one by one, into the room that its parts have left. The changes take
//! a sorted batch: each affected part is packed again beside the old one, without room, and
//! replaces it under a short lock. So readers don't wait for a merge. Either way, a write costs
//! at most the copy of one part, however large the table is.

use bytes::Bytes;
use parking_lot::RwLock;

use super::directory::{Directory, Place};
use super::packed::{Packed, Row};

/// A part whose rows take more is split.
const PART_BYTES_MAX: usize = 8 << 10;
/// Memory of a part in addition to its bytes.
const PART_COST: usize = 128;
/// Number of writes merged into one part at once.
const BATCH_ROWS_MAX: usize = 1_024;

/// A row, or `None` for its removal.
pub(super) type Write = (Bytes, Option<Bytes>);

/// Writes in order of key.
#[derive(Default)]
pub(super) struct Sorted {
    parts: Directory<Packed>,
    bytes: usize,
}

impl Sorted {
    /// Bytes of memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The value of a key. `Some(None)`: it was removed. `None`: the table doesn't contain the key.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.parts[self.parts.find(key)?].get(key)
    }

    /// All writes from a key on, in order.
    pub(super) fn from<'s>(&'s self, key: &'s [u8]) -> impl Iterator<Item = Row<'s>> {
        self.parts.from(key).enumerate().flat_map(move |(nth, place)| {
            let part = &self.parts[place];
            part.rows_from(if nth == 0 { part.find(key).unwrap_or_else(|at| at) } else { 0 })
        })
    }

    /// Writes a row, or its removal.
    pub(super) fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        let place = self.parts.find(key);
        if let Some(part) = place.map(|place| &mut self.parts[place]) {
            let before = part.bytes();
            if part.try_put(key, value) {
                self.bytes += part.bytes() - before;
                return;
            }
        }
        // The room grows with the part, so that small writes don't keep copying a large row.
        let room = |bytes: usize| bytes.min(PART_BYTES_MAX / 2).max(bytes / 8);
        let made = self.repack(place, &[Row::new(key, value)], room);
        self.replace(place, made);
    }

    /// Merges writes, which must be in ascending order of key, while others read. Only one merge
    /// may run at a time.
    pub(super) fn merge<'w>(this: &RwLock<Self>, rows: impl Iterator<Item = Row<'w>>) {
        let mut rows = rows.peekable();
        let (mut batch, mut key) = (Vec::new(), Vec::new());
        while let Some(first) = rows.peek() {
            let sorted = this.read();
            let place = sorted.parts.find(first.key_in(&mut key));
            let end = place.and_then(|place| sorted.parts.end(place));
            let inside = std::iter::from_fn(|| rows.next_if(|row| row.is_before(end)));
            batch.clear();
            batch.extend(inside.take(BATCH_ROWS_MAX));
            let made = sorted.repack(place, &batch, |_| 0);
            drop(sorted);
            let replaced = this.write().replace(place, made);
            // Free the old part outside the lock.
            drop(replaced);
        }
    }

    /// Merges newer rows into a copy of a part, which may become several. `room` says how much
    /// room a part of some size gets.
    fn repack(
        &self,
        place: Option<Place>,
        newer: &[Row<'_>],
        room: fn(usize) -> usize,
    ) -> Vec<Packed> {
        let Some(old) = place.map(|place| &self.parts[place]) else { return split(newer, room) };
        let mut merged = Vec::with_capacity(old.len() + newer.len());
        let (mut next, mut key) = (0, Vec::new());
        for row in newer {
            let found = old.find(row.key_in(&mut key));
            let at = found.unwrap_or_else(|at| at);
            merged.extend(old.rows_from(next).take(at - next));
            merged.push(*row);
            next = at + usize::from(found.is_ok());
        }
        merged.extend(old.rows_from(next));
        split(&merged, room)
    }

    /// Returns the part that was replaced. Only an empty table has none.
    fn replace(&mut self, place: Option<Place>, made: Vec<Packed>) -> Option<Packed> {
        let cost = |part: &Packed| PART_COST + part.bytes();
        self.bytes += made.iter().map(cost).sum::<usize>();
        let mut made = made.into_iter();
        let (first, mut old) = (made.next()?, None);
        match place {
            Some(place) => old = Some(std::mem::replace(&mut self.parts[place], first)),
            None => self.parts.insert(Box::default(), first),
        }
        for part in made {
            let edge = part.rows_from(0).next().expect("no part is empty").key();
            self.parts.insert(edge.into(), part);
        }
        old.inspect(|old| self.bytes -= cost(old))
    }
}

/// Packs rows into parts of similar size. A very large row gets a part of its own.
fn split(rows: &[Row<'_>], room: fn(usize) -> usize) -> Vec<Packed> {
    let total: usize = rows.iter().map(Row::cost).sum();
    let share = total.div_ceil(total.div_ceil(PART_BYTES_MAX).max(1));
    let (mut parts, mut from, mut bytes) = (Vec::new(), 0, 0);
    for (at, row) in rows.iter().enumerate() {
        bytes += row.cost();
        if bytes >= share || rows.get(at + 1).is_none_or(|next| next.cost() > PART_BYTES_MAX) {
            parts.push(Packed::of(&rows[from..=at], room(bytes)));
            (from, bytes) = (at + 1, 0);
        }
    }
    parts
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
            20 => Just(None),
            40 => (0_usize..900).prop_map(|len| Some(Bytes::from(vec![len as u8; len]))),
            1 => Just(Some(Bytes::from(vec![1; 2 * PART_BYTES_MAX]))),
        ];
        proptest::collection::btree_map(key, value, 0..200)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn merged_writes_are_the_newest_in_order(
            batches in proptest::collection::vec((writes(), any::<bool>()), 1..8),
            from in 0_u16..600,
        ) {
            let sorted = RwLock::new(Sorted::default());
            let mut model = Writes::new();
            for (batch, one_by_one) in batches {
                let rows = batch.iter().map(|(key, value)| Row::new(key, value.as_deref()));
                if one_by_one {
                    rows.rev().for_each(|row| sorted.write().put(&row.key(), row.value));
                } else {
                    Sorted::merge(&sorted, rows);
                }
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
                let bytes: usize = sorted.parts.parts().map(|part| PART_COST + part.bytes()).sum();
                prop_assert_eq!(sorted.bytes(), bytes);
                prop_assert!(sorted.parts.parts().all(|part| part.len() > 0));
            }
        }
    }
}
