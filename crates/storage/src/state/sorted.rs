//! The in-memory table (memtable): rows and removals in key order, each with its write number.
//!
//! The table is divided into leaf pages of a few kilobytes, as in a B-tree. They are the *parts* of
//! a [`Directory`]. Pages are updated in place, so a write copies at most a few pages, however
//! large the table is. A full page redistributes rows to its neighbours before it is split, which
//! keeps pages about five sixths full.

use std::sync::atomic::{AtomicBool, Ordering};

use super::directory::{Directory, Slot};
use super::packed::{PIECE_BYTES_MAX, PackedRows, ReplacedRow, Row, WriteNumber, common_prefix};

/// The fixed memory overhead of each leaf page of the in-memory table.
const PAGE_OVERHEAD_BYTES: usize = 144;
/// When a leaf page is full, its rows are redistributed among this many adjacent pages, including
/// the full one.
const REBALANCED_PAGES: usize = 3;
/// The target size of leaf pages when rows are redistributed. It is below the maximum, which leaves
/// space for a few more writes in each page.
const TARGET_FILL_BYTES: usize = PIECE_BYTES_MAX / 12 * 11;
/// How many leaf pages one call of [`SortedTable::trim`] may scan.
const SCANNED_PAGES_MAX: usize = if cfg!(test) { 3 } else { 256 };
/// How many leaf pages one call of [`SortedTable::trim`] may rewrite.
const REWRITTEN_PAGES_MAX: usize = if cfg!(test) { 2 } else { 8 };

/// A key range: the inclusive start, and the exclusive end if it is bounded.
pub(super) type Span<'k> = (&'k [u8], Option<&'k [u8]>);

/// An in-memory table of rows and tombstones, sorted by key.
pub(super) struct SortedTable {
    /// The table's leaf pages. The first page's key range starts at the zero-length key. Every
    /// other page contains at least one row or tombstone.
    parts: Directory<LeafPage>,
    bytes: usize,
}

#[derive(Default)]
struct LeafPage {
    rows: PackedRows,
    /// No row in this leaf page was written with a lower sequence number than this.
    oldest_write: WriteNumber,
    may_have_removals: bool,
    /// Whether a row in this leaf page was read recently. The flag is cleared when rows are
    /// redistributed among adjacent pages. Otherwise it would spread to pages whose rows were never
    /// read.
    was_recently_read: AtomicBool,
}

/// Selects what [`SortedTable::trim`] drops among the writes with a sequence number of at most
/// `up_to`. It always drops tombstones. If `rows` is true, it drops rows with a value, too.
#[derive(Clone, Copy, Debug)]
pub(super) struct TrimFilter {
    pub(super) up_to: WriteNumber,
    pub(super) rows: bool,
}

impl LeafPage {
    fn from_rows(rows: &[Row<'_>]) -> Self {
        Self {
            rows: PackedRows::from_rows(rows),
            oldest_write: rows.iter().map(|row| row.write_number).min().unwrap_or(0),
            may_have_removals: rows.iter().any(|row| row.value.is_none()),
            was_recently_read: false.into(),
        }
    }

    fn bytes(&self) -> usize {
        PAGE_OVERHEAD_BYTES + self.rows.bytes()
    }

    fn mark_used(&self) {
        // An unconditional store would invalidate the cache line on other cores.
        if !self.was_recently_read.load(Ordering::Relaxed) {
            self.was_recently_read.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the index of the first row whose key is not below `key`.
    fn seek(&self, key: &[u8]) -> usize {
        self.rows.find(key).unwrap_or_else(|index| index)
    }

    fn may_match(&self, filter: TrimFilter) -> bool {
        self.oldest_write <= filter.up_to && (filter.rows || self.may_have_removals)
    }

    fn has_large_row(&self) -> bool {
        self.rows.len() == 1 && self.rows.bytes() > PIECE_BYTES_MAX
    }
}

impl Default for SortedTable {
    fn default() -> Self {
        let mut parts = Directory::default();
        parts.insert(Box::default(), LeafPage::default());
        Self { parts, bytes: PAGE_OVERHEAD_BYTES }
    }
}

impl SortedTable {
    /// Returns the memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn find_page(&self, key: &[u8]) -> Slot {
        self.parts.find(key).expect("the first part is never removed")
    }

    /// Returns the leaf pages whose key ranges overlap `from..end`.
    fn overlapping_pages<'s>(&'s self, (from, end): Span<'s>) -> impl Iterator<Item = Slot> {
        self.parts
            .iter_from(from)
            .take_while(move |index| end.is_none_or(|end| self.parts.lower_bound(*index) < end))
    }

    /// Returns the row or tombstone with this key. If it exists, marks the leaf page that contains
    /// it as recently used.
    pub(super) fn get(&self, key: &[u8]) -> Option<Row<'_>> {
        let page = &self.parts[self.find_page(key)];
        page.rows.get(key).inspect(|_| page.mark_used())
    }

    /// Returns the rows and tombstones in a key range, in key order.
    pub(super) fn range<'s>(&'s self, span: Span<'s>) -> impl Iterator<Item = Row<'s>> {
        let (start_key, end_key) = span;
        let rows =
            self.overlapping_pages(span).enumerate().flat_map(move |(ordinal, page_slot)| {
                let page = &self.parts[page_slot];
                page.mark_used();
                page.rows.rows_from(if ordinal == 0 { page.seek(start_key) } else { 0 })
            });
        rows.take_while(move |row| row.is_before(end_key))
    }

    /// Returns whether a leaf page in the key range `span` was read recently, and clears the
    /// `was_recently_read` flags of the pages that it checks.
    pub(super) fn take_used_flag(&self, span: Span<'_>) -> bool {
        let mut was_read = false;
        for index in self.overlapping_pages(span).take(SCANNED_PAGES_MAX) {
            was_read |= self.parts[index].was_recently_read.swap(false, Ordering::Relaxed);
        }
        was_read
    }

    /// Writes a row, or a tombstone if `value` is `None`, and returns the metadata of the replaced
    /// row. `number` is the write's sequence number, and must be the highest so far.
    pub(super) fn put(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        number: WriteNumber,
    ) -> Option<ReplacedRow> {
        let page_slot = self.find_page(key);
        let row = Row::new(key, value, number);
        let page = &mut self.parts[page_slot];

        let old_bytes = page.bytes();
        if let Ok(replaced) = page.rows.put(key, &row) {
            page.may_have_removals |= value.is_none();
            self.bytes = self.bytes - old_bytes + page.bytes();
            return replaced;
        }

        // The row doesn't fit into its leaf page, so redistribute the rows of that page and its
        // neighbours.
        let replaced_row = page.rows.get(key).map(|old| old.as_replaced_row());
        self.merge(&[row]);
        replaced_row
    }

    /// Adds sorted rows, skipping each row for which the table has a later write.
    pub(super) fn merge(&mut self, mut rows: &[Row<'_>]) {
        while let Some(first) = rows.first() {
            // Choose a few adjacent leaf pages to rewrite, starting with the page in which the
            // first new row belongs. Stop before a page with a very large row, which would be
            // expensive to copy.
            let mut page_slots = self.parts.iter_from(&first.key());
            let mut run = Vec::from_iter(page_slots.next());
            run.extend(
                page_slots
                    .take(REBALANCED_PAGES - 1)
                    .take_while(|index| !self.parts[*index].has_large_row()),
            );

            // Rewrite the chosen pages, merging in the new rows that fall into their key range.
            let end = self.parts.end(run[run.len() - 1]);
            let (inside, later) = rows.split_at(rows.partition_point(|row| row.is_before(end)));
            let new_pages = split(&merge_rows(&self.collect_rows(&run), inside));
            self.replace(&run, new_pages);
            rows = later;
        }
    }

    /// Returns whether the key range `span` may have rows that `filter` selects.
    pub(super) fn needs_trim(&self, span: Span<'_>, filter: TrimFilter) -> bool {
        self.overlapping_pages(span).any(|page_slot| self.parts[page_slot].may_match(filter))
    }

    /// Drops the rows that `filter` selects from the beginning of the key range `span`, with a
    /// limited amount of work. Returns the key at which the next call must resume, or `None` if the
    /// whole range is done.
    pub(super) fn trim(&mut self, span: Span<'_>, filter: TrimFilter) -> Option<Vec<u8>> {
        // Find the first sequence of adjacent leaf pages that may contain rows to drop.
        let mut run = Vec::new();
        let mut resume_key = None;
        for (ordinal, page_slot) in self.overlapping_pages(span).enumerate() {
            let is_affected = self.parts[page_slot].may_match(filter);
            let is_at_limit = ordinal == SCANNED_PAGES_MAX || run.len() == REWRITTEN_PAGES_MAX;
            let run_has_ended = !is_affected && !run.is_empty();
            if is_at_limit || run_has_ended {
                resume_key = Some(self.parts.lower_bound(page_slot).to_vec());
                break;
            }
            if is_affected {
                run.push(page_slot);
            }
        }

        // Rewrite the selected pages without the dropped rows. The first and last page may also
        // contain rows outside `span`, which must be kept.
        let mut rows = self.collect_rows(&run);
        // Convert the bounds of `span` to indexes into `rows`.
        let (start_key, end_key) = span;
        let from = rows.partition_point(|row| row.is_before(Some(start_key)));
        let end = rows.partition_point(|row| row.is_before(end_key));
        let should_drop = |row: &mut Row<'_>| {
            row.write_number <= filter.up_to && (filter.rows || row.value.is_none())
        };
        if rows.extract_if(from.min(end)..end, should_drop).count() > 0 {
            let new_pages = split(&rows);
            self.replace(&run, new_pages);
        }

        resume_key
    }

    fn collect_rows(&self, run: &[Slot]) -> Vec<Row<'_>> {
        let mut rows =
            Vec::with_capacity(run.iter().map(|index| self.parts[*index].rows.len()).sum());
        for index in run {
            rows.extend(self.parts[*index].rows.rows_from(0));
        }
        rows
    }

    /// Replaces the adjacent leaf pages in `run` with `new_pages`. The first new page starts at the
    /// same key as the first old page.
    fn replace(&mut self, run: &[Slot], mut new_pages: Vec<(Vec<u8>, LeafPage)>) {
        // The table's first page must always exist, even if it is empty.
        if new_pages.is_empty() && run[0] == Slot::default() {
            new_pages.push(Default::default());
        }

        // Remove the old leaf pages in reverse order, so that the remaining indexes stay valid. If
        // there are new pages, keep the first old page: the loop below overwrites it.
        let removed_pages = if new_pages.is_empty() { run } else { &run[1..] };
        for page_slot in removed_pages.iter().rev() {
            self.bytes -= self.parts.remove(*page_slot).bytes();
        }

        for (ordinal, (start_key, page)) in new_pages.into_iter().enumerate() {
            self.bytes += page.bytes();
            if ordinal == 0 {
                self.bytes -= self.parts[run[0]].bytes();
                self.parts[run[0]] = page;
            } else {
                self.parts.insert(start_key[..].into(), page);
            }
        }
    }
}

/// Merges two sorted lists of rows. For equal keys, the later write wins.
fn merge_rows<'r>(mut existing: &[Row<'r>], others: &[Row<'r>]) -> Vec<Row<'r>> {
    let mut merged_rows = Vec::with_capacity(existing.len() + others.len());
    let mut key = Vec::new();
    for other in others {
        let key = other.key_in(&mut key);
        // Skip the binary search if the row sorts before all remaining existing rows.
        let search_result = if existing.first().is_some_and(|row| row.cmp_key(key).is_le()) {
            existing.binary_search_by(|row| row.cmp_key(key))
        } else {
            Err(0)
        };

        match search_result {
            Ok(index) => {
                merged_rows.extend_from_slice(&existing[..index]);
                let existing_is_newer = existing[index].write_number > other.write_number;
                merged_rows.push(if existing_is_newer { existing[index] } else { *other });
                existing = &existing[index + 1..];
            }
            Err(index) => {
                merged_rows.extend_from_slice(&existing[..index]);
                merged_rows.push(*other);
                existing = &existing[index..];
            }
        }
    }

    merged_rows.extend_from_slice(existing);
    merged_rows
}

/// Distributes rows over leaf pages of similar size, and returns each page with its start key. A
/// very large row gets a page to itself.
fn split(rows: &[Row<'_>]) -> Vec<(Vec<u8>, LeafPage)> {
    let (Some(first), Some(last)) = (rows.first(), rows.last()) else { return Vec::new() };
    let prefix_len = common_prefix(&first.key(), &last.key());
    let mut remaining_bytes: usize = rows.iter().map(|row| row.encoded_len() - prefix_len).sum();
    // Spread the remaining bytes evenly over as few pages as possible.
    let target_size = |remaining: usize| remaining / remaining.div_ceil(TARGET_FILL_BYTES).max(1);

    let mut parts = Vec::new();
    let mut start_key = Vec::new();
    let mut from = 0;
    let mut bytes = 0;
    let mut target_bytes = target_size(remaining_bytes);

    for (index, row) in rows.iter().enumerate() {
        bytes += row.encoded_len() - prefix_len;
        let next = rows.get(index + 1);
        let next_row_fits = next.is_some_and(|next| bytes + next.encoded_len() <= PIECE_BYTES_MAX);
        if bytes >= target_bytes || !next_row_fits {
            parts.push((start_key, LeafPage::from_rows(&rows[from..=index])));
            start_key = next.map(|next| separator_key(row, next)).unwrap_or_default();
            from = index + 1;
            remaining_bytes -= bytes;
            bytes = 0;
            target_bytes = target_size(remaining_bytes);
        }
    }

    parts
}

/// Returns a short key between two adjacent rows, to serve as the boundary between their leaf
/// pages. If one of the rows is very large, the boundary is placed directly next to that row. Rows
/// that are later inserted between the two then go to the other page, so the large row need not be
/// copied.
fn separator_key(before: &Row<'_>, after: &Row<'_>) -> Vec<u8> {
    let previous_key = before.key();
    let mut separator = after.key();

    if before.encoded_len() > PIECE_BYTES_MAX {
        return [&previous_key[..], &[0]].concat();
    }

    if after.encoded_len() <= PIECE_BYTES_MAX {
        separator.truncate(common_prefix(&previous_key, &separator) + 1);
    }
    separator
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
        fn table_matches_a_model_after_random_puts_merges_and_trims(
            steps in proptest::collection::vec(
                (writes(), writes(), key(), proptest::option::of(key()), 0_u64..6, any::<bool>()),
                1..6,
            ),
        ) {
            let mut table = SortedTable::default();
            let mut model = BTreeMap::new();
            for ((written, loaded, from, end, up_to, rows), number) in steps.into_iter().zip(1..) {
                for (key, value) in written.into_iter().rev() {
                    let replaced_write_number =
                        table.put(&key, value.as_deref(), number).map(|old| old.write_number);
                    prop_assert_eq!(
                        replaced_write_number,
                        model.insert(key, (value, number)).map(|old| old.1)
                    );
                }

                // Rows that are loaded from a base file have the sequence number 0, and must not
                // replace rows that were written later.
                let older_rows =
                    loaded.iter().map(|(key, value)| Row::new(key, value.as_deref(), 0));
                table.merge(&older_rows.collect::<Vec<_>>());
                for (key, value) in loaded {
                    if model.get(&key).is_none_or(|(_, number)| *number == 0) {
                        model.insert(key, (value, 0));
                    }
                }

                let end = end.as_deref();
                let mut next = Some(from.clone());
                let is_inside = |key: &[u8]| *key >= *from && end.is_none_or(|end| key < end);
                let keys = table.range((&from, end)).map(|row| row.key());
                prop_assert!(keys.eq(model.keys().filter(|key| is_inside(key)).cloned()));

                // Trim the range in both the table and the model.
                while let Some(from) = next {
                    next = table.trim((&from, end), TrimFilter { up_to, rows });
                }
                model.retain(|key, (value, number)| {
                    !is_inside(key) || *number > up_to || value.is_some() && !rows
                });

                for key in (0..600).map(|key| key.to_string().into_bytes()) {
                    let actual_row = table.get(&key).map(|row| (row.value, row.write_number));
                    prop_assert_eq!(
                        actual_row,
                        model.get(&key).map(|row| (row.0.as_deref(), row.1))
                    );
                }

                let parts = || table.parts.parts();
                prop_assert_eq!(table.bytes(), parts().map(LeafPage::bytes).sum::<usize>());
                prop_assert!(parts().skip(1).all(|page| page.rows.len() > 0));
            }
        }
    }
}
