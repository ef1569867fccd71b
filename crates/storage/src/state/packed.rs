//! A few kilobytes of rows, in order of key. All tables in memory consist of such pieces.
//!
//! ```text
//!   slots   for each row, in order of key: the first four bytes of its key's rest, and its offset
//!   bytes   the prefix of all keys ‖ rows in any order ‖ room for more
//!   row   = length of the key's rest u16 ‖ length of the value u32 ‖ rest ‖ value
//! ```
//!
//! A search compares slots, which lie side by side, and usually reads only the row that it finds.
//! Numbers have native byte order, because these bytes never leave the process.

use std::cmp::Ordering;

use bytes::Bytes;

/// Longest key, far longer than any key of the state machine.
pub(super) const KEY_BYTES_MAX: usize = (1 << 15) - 1;
/// In place of a value's length: the row was removed.
const REMOVED: u32 = u32::MAX;
/// Bytes of a row before its key's rest.
const LENGTHS_BYTES: usize = 2 + 4;

/// A row, or its removal if `value` is `None`. Its key is stored in two parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Row<'r> {
    head: &'r [u8],
    tail: &'r [u8],
    pub(super) value: Option<&'r [u8]>,
}

impl<'r> Row<'r> {
    pub(super) fn new(key: &'r [u8], value: Option<&'r [u8]>) -> Self {
        Self { head: key, tail: &[], value }
    }

    pub(super) fn key(&self) -> Vec<u8> {
        [self.head, self.tail].concat()
    }

    /// Its key in one piece, without a new allocation.
    pub(super) fn key_in<'b>(&self, buffer: &'b mut Vec<u8>) -> &'b [u8] {
        buffer.clear();
        self.push_rest(0, buffer);
        buffer
    }

    /// Whether its key is below `end`, if there is one.
    pub(super) fn is_before(&self, end: Option<&[u8]>) -> bool {
        end.is_none_or(|end| self.cmp_key(end).is_lt())
    }

    fn key_len(&self) -> usize {
        self.head.len() + self.tail.len()
    }

    /// Compares its key with another one.
    pub(super) fn cmp_key(&self, key: &[u8]) -> Ordering {
        let (head, tail) = key.split_at(self.head.len().min(key.len()));
        self.head.cmp(head).then_with(|| self.tail.cmp(tail))
    }

    /// Copies the row or removal.
    pub(super) fn to_write(self) -> (Bytes, Option<Bytes>) {
        (self.key().into(), self.value.map(Bytes::copy_from_slice))
    }

    /// Appends its key without the first `skipped` bytes.
    fn push_rest(&self, skipped: usize, to: &mut Vec<u8>) {
        let of_tail = skipped.saturating_sub(self.head.len());
        to.extend_from_slice(&self.head[skipped.min(self.head.len())..]);
        to.extend_from_slice(&self.tail[of_tail..]);
    }

    /// Appends the row in the format of `row_file`.
    pub(super) fn write_to(&self, file: &mut Vec<u8>) {
        let len = |bytes: usize| u32::try_from(bytes).expect("far below 4 GiB").to_be_bytes();
        file.extend_from_slice(&len(self.key_len()));
        self.push_rest(0, file);
        file.push(u8::from(self.value.is_some()));
        if let Some(value) = self.value {
            file.extend_from_slice(&len(value.len()));
            file.extend_from_slice(value);
        }
    }

    /// Bytes of the row in a piece whose keys share no prefix.
    pub(super) fn cost(&self) -> usize {
        LENGTHS_BYTES + self.key_len() + self.value.map_or(0, <[u8]>::len)
    }

    fn stored_value_len(&self) -> [u8; 4] {
        self.value.map_or(REMOVED, |value| value.len() as u32).to_ne_bytes()
    }
}

/// Some rows and removals in ascending order of key.
#[derive(Clone, Default)]
pub(super) struct Packed {
    slots: Vec<Slot>,
    bytes: Vec<u8>,
    /// The length of the prefix that all keys share.
    prefix: usize,
}

#[derive(Clone, Copy)]
struct Slot {
    hint: u32,
    at: u32,
}

impl Packed {
    /// Packs rows, and leaves room for this many more bytes.
    pub(super) fn of(rows: &[Row<'_>], room: usize) -> Self {
        debug_assert!(rows.windows(2).all(|pair| pair[0].cmp_key(&pair[1].key()).is_lt()));
        let first = rows.first().map(Row::key).unwrap_or_default();
        let prefix = match rows {
            [_, .., last] => common_prefix(&first, &last.key()),
            _ => 0,
        };
        let body: usize = rows.iter().map(|row| row.cost() - prefix).sum();
        let mut bytes = Vec::with_capacity(prefix + body + room);
        bytes.extend_from_slice(&first[..prefix]);
        let mut packed = Self { slots: Vec::new(), bytes, prefix };
        packed.slots = rows.iter().map(|row| packed.append(row)).collect();
        packed
    }

    /// # Panics
    /// If the key is longer than [`KEY_BYTES_MAX`]; the state machine has no such key.
    fn append(&mut self, row: &Row<'_>) -> Slot {
        assert!(row.key_len() <= KEY_BYTES_MAX, "a key of {} bytes", row.key_len());
        let at = self.bytes.len();
        self.bytes.extend_from_slice(&((row.key_len() - self.prefix) as u16).to_ne_bytes());
        self.bytes.extend_from_slice(&row.stored_value_len());
        row.push_rest(self.prefix, &mut self.bytes);
        let hint = sort_hint(&self.bytes[at + LENGTHS_BYTES..]);
        self.bytes.extend_from_slice(row.value.unwrap_or_default());
        Slot { hint, at: u32::try_from(at).expect("a piece is far below 4 GiB") }
    }

    /// Writes a row or its removal. Returns `false`, and changes nothing, if it doesn't fit.
    pub(super) fn try_put(&mut self, key: &[u8], value: Option<&[u8]>) -> bool {
        let (row, new, found) = (Row::new(key, value), value.unwrap_or_default(), self.find(key));
        if let Ok(nth) = found
            && let (rest, Some(old)) = self.stored(self.slots[nth])
            && new.len() <= old.len()
        {
            let value_at = LENGTHS_BYTES + rest.len();
            let stored = &mut self.bytes[self.slots[nth].at as usize..];
            stored[2..LENGTHS_BYTES].copy_from_slice(&row.stored_value_len());
            stored[value_at..][..new.len()].copy_from_slice(new);
            return true;
        }
        let room = self.bytes.capacity() - self.bytes.len();
        if !key.starts_with(&self.bytes[..self.prefix]) || row.cost() - self.prefix > room {
            return false;
        }
        let slot = self.append(&row);
        match found {
            Ok(nth) => self.slots[nth] = slot,
            Err(nth) => self.slots.insert(nth, slot),
        }
        true
    }

    /// Number of rows and removals.
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Bytes of memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.capacity() + self.slots.capacity() * size_of::<Slot>()
    }

    /// The row's key without the prefix, and its value.
    fn stored(&self, slot: Slot) -> (&[u8], Option<&[u8]>) {
        let row = self.bytes[slot.at as usize..].split_first_chunk::<LENGTHS_BYTES>();
        let (&[a, b, value_len @ ..], row) = row.expect("a slot leads to a row");
        let (rest, value) = row.split_at(u16::from_ne_bytes([a, b]).into());
        let value_len = u32::from_ne_bytes(value_len);
        (rest, (value_len != REMOVED).then(|| &value[..value_len as usize]))
    }

    /// All rows and removals from index `at` on.
    pub(super) fn rows_from(&self, at: usize) -> impl Iterator<Item = Row<'_>> {
        self.slots[at..].iter().map(|slot| {
            let (tail, value) = self.stored(*slot);
            Row { head: &self.bytes[..self.prefix], tail, value }
        })
    }

    /// The index of a key, or the index where it would be inserted.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let (start, rest) = key.split_at(self.prefix.min(key.len()));
        match self.bytes[..self.prefix].cmp(start) {
            Ordering::Less => Err(self.len()),
            Ordering::Greater => Err(0),
            Ordering::Equal => self.find_rest(rest),
        }
    }

    fn find_rest(&self, rest: &[u8]) -> Result<usize, usize> {
        let hint = sort_hint(rest);
        self.slots.binary_search_by(|slot| {
            slot.hint.cmp(&hint).then_with(|| self.stored(*slot).0.cmp(rest))
        })
    }

    /// The value of a key. `Some(None)`: the piece contains its removal. `None`: the piece does not
    /// contain the key.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let (start, rest) = key.split_at_checked(self.prefix)?;
        // The prefix comes last: most searches find nothing, and then need not fetch it.
        let nth = self.find_rest(rest).ok().filter(|_| self.bytes.starts_with(start))?;
        Some(self.stored(self.slots[nth]).1)
    }
}

/// The first four bytes as a number. Where two hints differ, they have the order of their bytes.
pub(super) fn sort_hint(bytes: &[u8]) -> u32 {
    let padded = || std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0));
    u32::from_be_bytes(bytes.first_chunk().copied().unwrap_or_else(padded))
}

/// Length of the common prefix of two keys.
pub(super) fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    type Rows = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

    fn pack(rows: &Rows) -> Packed {
        let rows: Vec<_> = rows.iter().map(|(k, v)| Row::new(k, v.as_deref())).collect();
        Packed::of(&rows, 100)
    }

    fn rows() -> impl Strategy<Value = Rows> {
        let key = (0_usize..4, proptest::collection::vec(0_u8..2, 0..7))
            .prop_map(|(same, rest)| [vec![7; same], rest].concat());
        let value = prop_oneof![
            8 => proptest::collection::vec(any::<u8>(), 0..9).prop_map(Some),
            2 => Just(None),
            1 => Just(Some(vec![1; 40_000])),
        ];
        proptest::collection::btree_map(key, value, 0..20)
    }

    proptest! {
        #[test]
        fn rows_are_found_as_they_were_written(mut model in rows(), asked in rows()) {
            let mut packed = pack(&model);
            let shortened = model.keys().step_by(3).map(|key| (key.clone(), Some(vec![9; 4])));
            for (key, value) in shortened.chain(asked.clone()).collect::<Vec<_>>() {
                if packed.try_put(&key, value.as_deref()) {
                    model.insert(key, value);
                }
            }
            prop_assert_eq!(packed.len(), model.len());
            for (at, (key, value)) in model.iter().enumerate() {
                let row = packed.rows_from(at).next().unwrap();
                prop_assert_eq!((&row.key(), row.value), (key, value.as_deref()));
                prop_assert_eq!(packed.find(key), Ok(at));
            }
            for key in asked.keys() {
                let known = model.get(key).map(Option::as_deref);
                prop_assert_eq!(packed.get(key), known);
                prop_assert_eq!(
                    packed.find(key).unwrap_or_else(|at| at),
                    model.range(..key.clone()).count()
                );
            }
            // Packing the rows again, with their keys in two parts, gives the same piece.
            let again: Vec<_> = packed.rows_from(0).collect();
            prop_assert_eq!(Packed::of(&again, 0).bytes, pack(&model).bytes);
        }
    }
}
