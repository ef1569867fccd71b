//! Ranges of keys that contain no row.
//!
//! The sweep of expired rows always scans from the same key and removes what it finds. Between two
//! bases it would pass over all earlier removals again and again. So a scan that passed many
//! removals records the gap, and a write into a gap shortens it.

use bytes::Bytes;

/// Maximum number of recorded gaps. A new gap evicts the oldest.
const GAPS_MAX: usize = 8;
/// A gap is recorded only if a scan passed at least this many removals.
const SKIPPED_MIN: usize = 32;

/// No row has a key with `from <= key < to`.
#[derive(Debug)]
struct Gap {
    from: Bytes,
    to: Bytes,
}

#[derive(Debug, Default)]
pub(super) struct Gaps {
    gaps: Vec<Gap>,
}

impl Gaps {
    /// Returns the key at which a scan of `from..to` may start, skipping a known gap.
    pub(super) fn skip(&self, from: &[u8], to: &[u8]) -> Bytes {
        let known = self.gaps.iter().find(|gap| gap.from <= from && from < gap.to);
        match known {
            Some(gap) if gap.to < to => gap.to.clone(),
            Some(_) => Bytes::copy_from_slice(to),
            None => Bytes::copy_from_slice(from),
        }
    }

    /// Records that a scan passed `skipped` removals and found no row with `from <= key < to`.
    pub(super) fn record_gap(&mut self, from: &[u8], to: &[u8], skipped: usize) {
        if skipped < SKIPPED_MIN || from >= to {
            return;
        }
        if let Some(gap) = self.gaps.iter_mut().find(|gap| gap.from <= from && from <= gap.to) {
            if gap.to < to {
                gap.to = Bytes::copy_from_slice(to);
            }
            return;
        }
        if self.gaps.len() == GAPS_MAX {
            self.gaps.remove(0);
        }
        self.gaps.push(Gap { from: Bytes::copy_from_slice(from), to: Bytes::copy_from_slice(to) });
    }

    /// Records that a row was written to `key`.
    pub(super) fn record_write(&mut self, key: &[u8]) {
        self.gaps.retain_mut(|gap| {
            if gap.from <= key && key < gap.to {
                gap.to = Bytes::copy_from_slice(key);
            }
            gap.from < gap.to
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_skipped_until_it_is_written_into() {
        let mut gaps = Gaps::default();
        gaps.record_gap(b"b", b"m", SKIPPED_MIN);
        assert_eq!(gaps.skip(b"b", b"z"), "m");
        assert_eq!(gaps.skip(b"c", b"z"), "m");
        assert_eq!(gaps.skip(b"c", b"d"), "d");
        assert_eq!(gaps.skip(b"a", b"z"), "a");
        assert_eq!(gaps.skip(b"m", b"z"), "m");
        gaps.record_write(b"f");
        assert_eq!(gaps.skip(b"b", b"z"), "f");
        assert_eq!(gaps.skip(b"g", b"z"), "g");
        gaps.record_write(b"b");
        assert_eq!(gaps.skip(b"b", b"z"), "b");
    }

    #[test]
    fn adjacent_gaps_are_merged() {
        let mut gaps = Gaps::default();
        gaps.record_gap(b"b", b"f", SKIPPED_MIN);
        gaps.record_gap(b"f", b"k", SKIPPED_MIN);
        assert_eq!(gaps.skip(b"b", b"z"), "k");
    }

    #[test]
    fn number_of_recorded_gaps_is_bounded() {
        let mut gaps = Gaps::default();
        for first in b'a'..=b'y' {
            gaps.record_gap(&[first], &[first, 1], SKIPPED_MIN);
        }
        assert_eq!(gaps.gaps.len(), GAPS_MAX);
    }
}
