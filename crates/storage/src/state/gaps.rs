//! Remembers key ranges that contain no rows (gaps), so that scans can skip them.
//!
//! The sweep of expired rows always scans from the same key, and removes the rows that it finds.
//! Each removal leaves a tombstone until the next base file is written, so every sweep would have
//! to step over the tombstones of all earlier sweeps. To avoid that, a scan that steps over many
//! tombstones records their range as a gap. A write into a gap shortens the gap.

use bytes::Bytes;

/// The maximum number of empty key ranges that are remembered. Recording another one evicts the
/// oldest.
const GAPS_MAX: usize = 8;
/// An empty key range is only remembered if a scan had to skip at least this many tombstones in it.
const GAP_TOMBSTONES_MIN: usize = 32;

/// A key range, `from <= key < end_key`, that is known to contain no rows.
#[derive(Debug)]
struct EmptyKeyRange {
    from: Bytes,
    end_key: Bytes,
}

#[derive(Debug, Default)]
pub(super) struct EmptyKeyRanges {
    empty_ranges: Vec<EmptyKeyRange>,
    /// Counts the commits. A scan must not record a gap if there was a commit since it began.
    pub(super) commit_count: u64,
}

impl EmptyKeyRanges {
    /// Returns the key at which a scan of `from..to` may start. This is after `from` if `from` lies
    /// in a range that is known to contain no rows.
    pub(super) fn skip_empty_range(&self, from: &[u8], to: &[u8]) -> Bytes {
        let enclosing_gap =
            self.empty_ranges.iter().find(|gap| gap.from <= from && from < gap.end_key);
        match enclosing_gap {
            Some(gap) if gap.end_key < to => gap.end_key.clone(),
            Some(_) => Bytes::copy_from_slice(to),
            None => Bytes::copy_from_slice(from),
        }
    }

    /// Records that the range `from <= key < to` contains no rows. `skipped` is the number of
    /// tombstones that the scan stepped over; a range with few tombstones is not worth recording.
    pub(super) fn record_gap(&mut self, from: &[u8], to: &[u8], skipped: usize) {
        if skipped < GAP_TOMBSTONES_MIN || from >= to {
            return;
        }

        // Extend an existing gap if the new range starts inside it or at its end.
        if let Some(gap) =
            self.empty_ranges.iter_mut().find(|gap| gap.from <= from && from <= gap.end_key)
        {
            if gap.end_key < to {
                gap.end_key = Bytes::copy_from_slice(to);
            }
            return;
        }

        if self.empty_ranges.len() == GAPS_MAX {
            self.empty_ranges.remove(0);
        }
        self.empty_ranges.push(EmptyKeyRange {
            from: Bytes::copy_from_slice(from),
            end_key: Bytes::copy_from_slice(to),
        });
    }

    /// Records that a row was written to `key`. If `key` lies in a range that is remembered as
    /// empty, that range is shortened to end just before `key`.
    pub(super) fn record_write(&mut self, key: &[u8]) {
        self.empty_ranges.retain_mut(|gap| {
            if gap.from <= key && key < gap.end_key {
                gap.end_key = Bytes::copy_from_slice(key);
            }
            gap.from < gap.end_key
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scans_skip_a_known_empty_key_range_until_a_row_is_written_into_it() {
        let mut empty_ranges = EmptyKeyRanges::default();
        empty_ranges.record_gap(b"b", b"m", GAP_TOMBSTONES_MIN);

        assert_eq!(empty_ranges.skip_empty_range(b"b", b"z"), "m");
        assert_eq!(empty_ranges.skip_empty_range(b"c", b"z"), "m");
        assert_eq!(empty_ranges.skip_empty_range(b"c", b"d"), "d");
        assert_eq!(empty_ranges.skip_empty_range(b"a", b"z"), "a");
        assert_eq!(empty_ranges.skip_empty_range(b"m", b"z"), "m");

        // A write into the gap shortens it.
        empty_ranges.record_write(b"f");
        assert_eq!(empty_ranges.skip_empty_range(b"b", b"z"), "f");
        assert_eq!(empty_ranges.skip_empty_range(b"g", b"z"), "g");

        // A write to the gap's first key removes the gap.
        empty_ranges.record_write(b"b");
        assert_eq!(empty_ranges.skip_empty_range(b"b", b"z"), "b");
    }

    #[test]
    fn adjacent_empty_key_ranges_are_merged() {
        let mut empty_ranges = EmptyKeyRanges::default();
        empty_ranges.record_gap(b"b", b"f", GAP_TOMBSTONES_MIN);
        empty_ranges.record_gap(b"f", b"k", GAP_TOMBSTONES_MIN);
        assert_eq!(empty_ranges.skip_empty_range(b"b", b"z"), "k");
    }

    #[test]
    fn only_a_limited_number_of_empty_key_ranges_is_remembered() {
        let mut empty_ranges = EmptyKeyRanges::default();
        for first in b'a'..=b'y' {
            empty_ranges.record_gap(&[first], &[first, 1], GAP_TOMBSTONES_MIN);
        }
        assert_eq!(empty_ranges.empty_ranges.len(), GAPS_MAX);
    }
}
