//! Rows in one piece of memory, in order of key. Large tables consist of such pieces.
//!
//! ```text
//!   count u32 ‖ length of prefix u16 ‖ prefix ‖ tag of each row u8
//!         ‖ end of each row (u16; u32 in a large one) ‖ rows
//!   row = length of the key's rest u16 ‖ rest ‖ value      the length's top bit: a removal
//! ```
//!
//! A tag is one byte of the hash of a key's rest. All tags are next to each other. So finding a key
//! reads few cache lines, while a binary search would touch two lines at each step.
//!
//! A row costs five bytes in addition to its key's rest and its value. The piece is a single
//! allocation. Numbers have native byte order, because these bytes never leave the process. A piece
//! never changes.

use std::cmp::Ordering;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// Bit of the count: ends have four bytes.
const WIDE: u32 = 1 << 31;
/// Bit of the key length: the row was removed.
const REMOVED: u16 = 1 << 15;
/// Longest key, far longer than any key of the state machine.
pub(super) const KEY_BYTES_MAX: usize = (REMOVED - 1) as usize;
const HEAD_BYTES: usize = 4 + 2;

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

    pub(super) fn key_len(&self) -> usize {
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
    pub(super) fn push_rest(&self, skipped: usize, to: &mut Vec<u8>) {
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

    /// Approximate bytes of the row in a piece.
    pub(super) fn cost(&self) -> usize {
        4 + self.key_len() + self.value.map_or(0, <[u8]>::len)
    }
}

/// Some rows and removals in ascending order of key.
pub(super) struct Packed(Box<[u8]>);

/// The numbers at the beginning of [`Packed`] rows.
#[derive(Clone, Copy)]
struct Layout {
    count: usize,
    /// Whether the end of a row takes four bytes instead of two.
    wide: bool,
    /// The length of the prefix that all keys share.
    prefix: usize,
}

impl Packed {
    /// Packs rows.
    ///
    /// # Panics
    /// If a key is longer than [`KEY_BYTES_MAX`]; the state machine has no such key.
    pub(super) fn of(rows: &[Row<'_>]) -> Self {
        debug_assert!(rows.windows(2).all(|pair| pair[0].cmp_key(&pair[1].key()).is_lt()));
        let prefix = match rows {
            [first, .., last] => common(first, last),
            _ => 0,
        };
        let body: usize = rows.iter().map(|row| row.cost() - 2 - prefix).sum();
        let wide = body > usize::from(u16::MAX);
        let ends = rows.len() * if wide { 4 } else { 2 };
        let mut out = Vec::with_capacity(HEAD_BYTES + prefix + rows.len() + ends + body);
        let count = u32::try_from(rows.len()).expect("a piece has few rows");
        out.extend_from_slice(&(count | if wide { WIDE } else { 0 }).to_ne_bytes());
        out.extend_from_slice(&u16::try_from(prefix).expect("below a key's").to_ne_bytes());
        if let Some(first) = rows.first() {
            out.extend_from_slice(&first.key()[..prefix]);
        }
        let tags = out.len();
        out.resize(tags + rows.len(), 0);
        let mut end = 0;
        for row in rows {
            end += row.cost() - 2 - prefix;
            if wide {
                out.extend_from_slice(&u32::try_from(end).expect("below 4 GiB").to_ne_bytes());
            } else {
                out.extend_from_slice(&u16::try_from(end).expect("summed above").to_ne_bytes());
            }
        }
        for (nth, row) in rows.iter().enumerate() {
            assert!(row.key_len() <= KEY_BYTES_MAX, "a key of {} bytes", row.key_len());
            let rest = u16::try_from(row.key_len() - prefix).expect("below the limit");
            let removed = if row.value.is_none() { REMOVED } else { 0 };
            out.extend_from_slice(&(rest | removed).to_ne_bytes());
            let at = out.len();
            row.push_rest(prefix, &mut out);
            out[tags + nth] = tag(&out[at..]);
            out.extend_from_slice(row.value.unwrap_or_default());
        }
        Self(out.into_boxed_slice())
    }

    fn head(&self) -> Layout {
        let count = u32::from_ne_bytes(self.0[..4].try_into().expect("four bytes"));
        let prefix = u16::from_ne_bytes(self.0[4..6].try_into().expect("two bytes"));
        Layout { count: (count & !WIDE) as usize, wide: count & WIDE != 0, prefix: prefix.into() }
    }

    /// Number of rows and removals.
    pub(super) fn len(&self) -> usize {
        self.head().count
    }

    /// Bytes of memory.
    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Start and end of the row at index `at`.
    fn span(&self, head: Layout, at: usize) -> (usize, usize) {
        let Layout { count, wide, prefix } = head;
        let ends = HEAD_BYTES + prefix + count;
        let rows = ends + count * if wide { 4 } else { 2 };
        let end = |at: usize| {
            if wide {
                let end = &self.0[ends + 4 * at..ends + 4 * at + 4];
                u32::from_ne_bytes(end.try_into().expect("four bytes")) as usize
            } else {
                let end = &self.0[ends + 2 * at..ends + 2 * at + 2];
                usize::from(u16::from_ne_bytes(end.try_into().expect("two bytes")))
            }
        };
        (rows + if at == 0 { 0 } else { end(at - 1) }, rows + end(at))
    }

    /// The row at index `at`, which must be below [`Packed::len`].
    pub(super) fn row(&self, at: usize) -> Row<'_> {
        let head = self.head();
        let (tail, value) = self.rest(head, at);
        Row { head: &self.0[HEAD_BYTES..HEAD_BYTES + head.prefix], tail, value }
    }

    /// The row's key without the prefix, and its value.
    fn rest(&self, head: Layout, at: usize) -> (&[u8], Option<&[u8]>) {
        let (from, to) = self.span(head, at);
        let row = &self.0[from..to];
        let rest = u16::from_ne_bytes(row[..2].try_into().expect("two bytes"));
        let (tail, value) = row[2..].split_at(usize::from(rest & !REMOVED));
        (tail, (rest & REMOVED == 0).then_some(value))
    }

    /// All rows and removals from index `at` on.
    pub(super) fn rows_from(&self, at: usize) -> impl Iterator<Item = Row<'_>> {
        (at..self.len()).map(|at| self.row(at))
    }

    /// The index of a key, or the index where it would be inserted.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let head = self.head();
        let prefix = &self.0[HEAD_BYTES..HEAD_BYTES + head.prefix];
        let (start, rest) = key.split_at(prefix.len().min(key.len()));
        match prefix.cmp(start) {
            Ordering::Less => return Err(head.count),
            Ordering::Greater => return Err(0),
            Ordering::Equal => {}
        }
        let (mut low, mut high) = (0, head.count);
        while low < high {
            let middle = low.midpoint(high);
            match self.rest(head, middle).0.cmp(rest) {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }

    /// The value of a key. `Some(None)`: the piece contains its removal. `None`: the piece does not
    /// contain the key.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let head = self.head();
        let tags = HEAD_BYTES + head.prefix;
        let rest = key.strip_prefix(&self.0[HEAD_BYTES..tags])?;
        let alike = memchr::memchr_iter(tag(rest), &self.0[tags..tags + head.count]);
        let mut alike = alike.map(|at| self.rest(head, at));
        alike.find_map(|(tail, value)| (tail == rest).then_some(value))
    }
}

/// The tag of a key's rest.
fn tag(rest: &[u8]) -> u8 {
    xxh3_64(rest) as u8
}

/// Length of the common prefix of two keys.
fn common(first: &Row<'_>, last: &Row<'_>) -> usize {
    let (first, last) = (first.key(), last.key());
    first.iter().zip(&last).take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    type Rows = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

    fn pack(rows: &Rows) -> Packed {
        let rows: Vec<_> = rows.iter().map(|(k, v)| Row::new(k, v.as_deref())).collect();
        Packed::of(&rows)
    }

    fn rows() -> impl Strategy<Value = Rows> {
        let key = (0_usize..4, proptest::collection::vec(0_u8..3, 0..4))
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
        fn rows_are_found_as_they_were_packed(model in rows(), asked in rows()) {
            let packed = pack(&model);
            prop_assert_eq!(packed.len(), model.len());
            for (at, (key, value)) in model.iter().enumerate() {
                prop_assert_eq!(packed.row(at).key(), key.clone());
                prop_assert_eq!(packed.row(at).value, value.as_deref());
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
            prop_assert_eq!(&Packed::of(&again).0, &packed.0);
        }
    }
}
