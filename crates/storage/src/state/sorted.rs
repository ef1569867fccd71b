//! The in-memory table (memtable): rows and removals in key order, each with its write number.
//!
//! It consists of small parts, which are changed in place. So a write costs at most the copy of
//! a few parts, however large the table is. A full part shares its rows with its neighbours before
//! it is split, which keeps the parts about five sixths full.

use std::sync::atomic::{AtomicBool, Ordering};

use super::directory::{Directory, Place};
use super::packed::{PIECE_BYTES_MAX, Packed, Replaced, Row, WriteNumber, common_prefix};

/// Fixed memory overhead of a part.
const PART_COST: usize = 144;
/// Number of adjacent parts that are rebalanced when the first of them is full.
const SHARING_PARTS: usize = 3;
/// Maximum average size of repacked parts, which leaves space for a few more writes in each.
const FILLED_BYTES: usize = PIECE_BYTES_MAX / 12 * 11;
/// The maximum numbers of parts that one step of [`SortedTable::trim`] scans and repacks.
const TRIM_PARTS: (usize, usize) = if cfg!(test) { (3, 2) } else { (256, 8) };

/// A key range: the inclusive start, and the exclusive end if it is bounded.
pub(super) type Span<'k> = (&'k [u8], Option<&'k [u8]>);

/// Rows and removals in order of key.
pub(super) struct Sorted {
    /// The first part begins at the empty key. No other part is empty.
    parts: Directory<Part>,
    bytes: usize,
}

#[derive(Default)]
struct Part {
    rows: Packed,
    /// A lower bound on the write numbers of the rows.
    oldest: WriteNumber,
    may_have_removals: bool,
    /// Whether a row was read recently. Repacked parts don't inherit the flag, or it would spread.
    used: AtomicBool,
}

/// Selects what [`SortedTable::trim`] drops: removals up to write `up_to`, and rows too if `rows`
/// is set.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dropped {
    pub(super) up_to: WriteNumber,
    pub(super) rows: bool,
}

impl Part {
    fn of(rows: &[Row<'_>]) -> Self {
        Self {
            rows: Packed::of(rows),
            oldest: rows.iter().map(|row| row.number).min().unwrap_or(0),
            may_have_removals: rows.iter().any(|row| row.value.is_none()),
            used: false.into(),
        }
    }

    fn bytes(&self) -> usize {
        PART_COST + self.rows.bytes()
    }

    fn note_use(&self) {
        // An unconditional store would invalidate the cache line on other cores.
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
    }

    /// The index of the first row at or after a key.
    fn seek(&self, key: &[u8]) -> usize {
        self.rows.find(key).unwrap_or_else(|at| at)
    }

    fn has_large_row(&self) -> bool {
        self.rows.len() == 1 && self.rows.bytes() > PIECE_BYTES_MAX
    }
}

impl Default for Sorted {
    fn default() -> Self {
        let mut parts = Directory::default();
        parts.insert(Box::default(), Part::default());
        Self { parts, bytes: PART_COST }
    }
}

impl Sorted {
    /// Returns the memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn place(&self, key: &[u8]) -> Place {
        self.parts.find(key).expect("the first part is never removed")
    }

    /// Returns the parts that may contain keys of the span.
    fn places<'s>(&'s self, (from, end): Span<'s>) -> impl Iterator<Item = Place> {
        self.parts.from(from).take_while(move |at| end.is_none_or(|end| self.parts.edge(*at) < end))
    }

    /// The row or removal with this key.
    pub(super) fn get(&self, key: &[u8]) -> Option<Row<'_>> {
        let part = &self.parts[self.place(key)];
        part.rows.get(key).inspect(|_| part.note_use())
    }

    /// The rows and removals of a span, in order.
    pub(super) fn range<'s>(&'s self, span: Span<'s>) -> impl Iterator<Item = Row<'s>> {
        let rows = self.places(span).enumerate().flat_map(move |(nth, place)| {
            let part = &self.parts[place];
            part.note_use();
            part.rows.rows_from(if nth == 0 { part.seek(span.0) } else { 0 })
        });
        rows.take_while(move |row| row.is_before(span.1))
    }

    /// Returns whether the parts that overlap `span` were read recently, and clears their flags.
    pub(super) fn take_use(&self, span: Span<'_>) -> bool {
        let is_used = |at: &Place| self.parts[*at].used.swap(false, Ordering::Relaxed);
        self.places(span).take(TRIM_PARTS.0).filter(is_used).count() > 0
    }

    /// Writes a row or its removal, whose number is the highest so far.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        number: WriteNumber,
    ) -> Option<Replaced> {
        let place = self.place(key);
        let row = Row::new(key, value, number);
        let part = &mut self.parts[place];
        let before = part.bytes();
        if let Ok(replaced) = part.rows.put(key, &row) {
            part.may_have_removals |= value.is_none();
            self.bytes = self.bytes - before + part.bytes();
            return replaced;
        }
        let replaced = part.rows.get(key).map(|old| old.replaced());
        self.merge(&[row]);
        replaced
    }

    /// Adds sorted rows, skipping each row for which the table has a later write.
    pub(super) fn merge(&mut self, mut rows: &[Row<'_>]) {
        while let Some(first) = rows.first() {
            let mut places = self.parts.from(&first.key());
            let mut run = Vec::from_iter(places.next());
            run.extend(
                places.take(SHARING_PARTS - 1).take_while(|at| !self.parts[*at].has_large_row()),
            );
            let end = self.parts.end(run[run.len() - 1]);
            let (inside, later) = rows.split_at(rows.partition_point(|row| row.is_before(end)));
            let made = split(&merged(&self.rows_of(&run), inside));
            self.replace(&run, made);
            rows = later;
        }
    }

    /// Drops rows at the beginning of a span. Returns the key at which the next step must resume.
    pub(super) fn trim(&mut self, span: Span<'_>, dropped: Dropped) -> Option<Vec<u8>> {
        let mut run = Vec::new();
        let mut next = None;
        for (nth, place) in self.places(span).enumerate() {
            let part = &self.parts[place];
            let is_affected =
                part.oldest <= dropped.up_to && (dropped.rows || part.may_have_removals);
            if nth == TRIM_PARTS.0 || run.len() == TRIM_PARTS.1 || !is_affected && !run.is_empty() {
                next = Some(self.parts.edge(place).to_vec());
                break;
            }
            run.extend(is_affected.then_some(place));
        }
        let mut rows = self.rows_of(&run);
        let [from, end] =
            [Some(span.0), span.1].map(|key| rows.partition_point(|row| row.is_before(key)));
        let goes = |row: &mut Row<'_>| {
            row.number <= dropped.up_to && (dropped.rows || row.value.is_none())
        };
        if rows.extract_if(from.min(end)..end, goes).count() > 0 {
            let made = split(&rows);
            self.replace(&run, made);
        }
        next
    }

    fn rows_of(&self, run: &[Place]) -> Vec<Row<'_>> {
        let mut rows = Vec::with_capacity(run.iter().map(|at| self.parts[*at].rows.len()).sum());
        run.iter().for_each(|at| rows.extend(self.parts[*at].rows.rows_from(0)));
        rows
    }

    /// Replaces a run of adjacent parts. The first new part keeps the run's start key.
    fn replace(&mut self, run: &[Place], mut made: Vec<(Vec<u8>, Part)>) {
        if made.is_empty() && run[0] == Place::default() {
            made.push(Default::default());
        }
        // Remove in reverse order, so that the remaining indexes stay valid.
        for place in run[usize::from(!made.is_empty())..].iter().rev() {
            self.bytes -= self.parts.remove(*place).bytes();
        }
        for (nth, (edge, part)) in made.into_iter().enumerate() {
            self.bytes += part.bytes();
            match nth {
                0 => self.bytes -= std::mem::replace(&mut self.parts[run[0]], part).bytes(),
                _ => self.parts.insert(edge[..].into(), part),
            }
        }
    }
}

/// Merges two sorted lists of rows. For equal keys, the later write wins.
fn merged<'r>(mut own: &[Row<'r>], others: &[Row<'r>]) -> Vec<Row<'r>> {
    let mut merged = Vec::with_capacity(own.len() + others.len());
    let mut key = Vec::new();
    for other in others {
        let key = other.key_in(&mut key);
        let found = if own.first().is_some_and(|row| row.cmp_key(key).is_le()) {
            own.binary_search_by(|row| row.cmp_key(key))
        } else {
            Err(0)
        };
        let at = found.unwrap_or_else(|at| at);
        merged.extend_from_slice(&own[..at]);
        merged.push(if found.is_ok() && own[at].number > other.number { own[at] } else { *other });
        own = &own[at + usize::from(found.is_ok())..];
    }
    merged.extend_from_slice(own);
    merged
}

/// Packs rows into parts of similar size, each with its start key. A very large row gets a
/// dedicated part.
fn split(rows: &[Row<'_>]) -> Vec<(Vec<u8>, Part)> {
    let (Some(first), Some(last)) = (rows.first(), rows.last()) else { return Vec::new() };
    let prefix = common_prefix(&first.key(), &last.key());
    let mut left: usize = rows.iter().map(|row| row.cost() - prefix).sum();
    let share_of = |left: usize| left / left.div_ceil(FILLED_BYTES).max(1);
    let mut parts = Vec::new();
    let mut edge = Vec::new();
    let mut from = 0;
    let mut bytes = 0;
    let mut share = share_of(left);
    for (at, row) in rows.iter().enumerate() {
        bytes += row.cost() - prefix;
        let next = rows.get(at + 1);
        if bytes >= share || next.is_none_or(|next| bytes + next.cost() > PIECE_BYTES_MAX) {
            parts.push((edge, Part::of(&rows[from..=at])));
            edge = next.map(|next| edge_between(row, next)).unwrap_or_default();
            from = at + 1;
            left -= bytes;
            bytes = 0;
            share = share_of(left);
        }
    }
    parts
}

/// Returns a short separator key between two rows. Keys between the rows are kept out of the part
/// of a very large row, because each insert there would copy that row.
fn edge_between(before: &Row<'_>, after: &Row<'_>) -> Vec<u8> {
    let below = before.key();
    let mut edge = after.key();
    if before.cost() > PIECE_BYTES_MAX {
        return [&below[..], &[0]].concat();
    }
    if after.cost() <= PIECE_BYTES_MAX {
        edge.truncate(common_prefix(&below, &edge) + 1);
    }
    edge
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        (0_u16..600).prop_map(|key| key.to_string().into_bytes())
    }

    fn writes() -> impl Strategy<Value = BTreeMap<Vec<u8>, Option<Vec<u8>>>> {
        let value = prop_oneof![
            20 => Just(None),
            40 => (0_usize..2_000).prop_map(|len| Some(vec![len as u8; len])),
            1 => Just(Some(vec![1; 2 * PIECE_BYTES_MAX])),
        ];
        proptest::collection::btree_map(key(), value, 0..200)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn the_table_has_the_latest_writes_that_were_not_dropped(
            steps in proptest::collection::vec(
                (writes(), writes(), key(), proptest::option::of(key()), 0_u64..6, any::<bool>()),
                1..6,
            ),
        ) {
            let mut sorted = Sorted::default();
            let mut model = BTreeMap::new();
            for ((written, loaded, from, end, up_to, rows), number) in steps.into_iter().zip(1..) {
                for (key, value) in written.into_iter().rev() {
                    let replaced = sorted.put(&key, value.as_deref(), number).map(|old| old.number);
                    prop_assert_eq!(replaced, model.insert(key, (value, number)).map(|old| old.1));
                }
                let older = loaded.iter().map(|(key, value)| Row::new(key, value.as_deref(), 0));
                sorted.merge(&older.collect::<Vec<_>>());
                for (key, value) in loaded {
                    if model.get(&key).is_none_or(|(_, number)| *number == 0) {
                        model.insert(key, (value, 0));
                    }
                }
                let end = end.as_deref();
                let mut next = Some(from.clone());
                let is_inside = |key: &[u8]| *key >= *from && end.is_none_or(|end| key < end);
                let keys = sorted.range((&from, end)).map(|row| row.key());
                prop_assert!(keys.eq(model.keys().filter(|key| is_inside(key)).cloned()));
                while let Some(from) = next {
                    next = sorted.trim((&from, end), Dropped { up_to, rows });
                }
                model.retain(|key, (value, number)| {
                    !is_inside(key) || *number > up_to || value.is_some() && !rows
                });
                for key in (0..600).map(|key| key.to_string().into_bytes()) {
                    let found = sorted.get(&key).map(|row| (row.value, row.number));
                    prop_assert_eq!(found, model.get(&key).map(|row| (row.0.as_deref(), row.1)));
                }
                let parts = || sorted.parts.parts();
                prop_assert_eq!(sorted.bytes(), parts().map(Part::bytes).sum::<usize>());
                prop_assert!(parts().skip(1).all(|part| part.rows.len() > 0));
            }
        }
    }
}
