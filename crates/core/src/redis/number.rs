//! Decimal addition and deterministic random sampling.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::draft::{CommandAbort, Draft};
use crate::budget::Work;
use crate::command::{RedisError, float};

/// Parses `text` as a float, adds `increment`, and returns the formatted sum. `None` counts as 0.
/// The text may have any length, so parsing it is charged to the budget.
pub(super) fn add_float(
    draft: &Draft<'_>,
    text: Option<&Bytes>,
    increment: f64,
    parse_error: RedisError,
) -> Result<Bytes, CommandAbort> {
    draft.charge(Work::visited(text.map_or(0, Bytes::len)))?;
    let old = match text {
        Some(text) => float(text).ok_or(parse_error)?,
        None => 0.0,
    };

    // Charge for each digit, because formatting a number like 1e-300 is slow.
    draft.charge(Work::built(old.to_string().len() + increment.to_string().len()))?;
    Ok(sum(old, increment).ok_or(RedisError::NotFinite)?.into())
}

/// Adds two numbers with decimal rounding, so 0.1 + 0.2 is 0.3. Returns `None` if the sum is not
/// finite.
fn sum(left: f64, right: f64) -> Option<String> {
    let sum = left + right;
    if !sum.is_finite() {
        return None;
    }

    let decimal_places =
        |number: f64| number.to_string().split_once('.').map_or(0, |(_, rest)| rest.len());
    // The exact sum has no more decimal places than its operands.
    let text = format!("{sum:.*}", decimal_places(left).max(decimal_places(right)));

    let text =
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { &text };
    Some(if text == "-0" { "0".to_owned() } else { text.to_owned() })
}

/// A seeded SplitMix64 generator, so that all replicas make the same random choices.
pub(super) struct SeededRandom(pub(super) u64);

impl SeededRandom {
    /// Returns a random number in `0..bound`.
    fn next_below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;

        // Scale the 64 random bits to `0..bound` with a multiplication and a shift, which avoids a
        // division.
        ((u128::from(mixed) * bound as u128) >> 64) as usize
    }

    /// Returns a random permutation of `0..len`, or endless random picks if `repeats` is set.
    pub(super) fn indexes(mut self, len: usize, repeats: bool) -> impl Iterator<Item = usize> {
        // A lazy Fisher-Yates shuffle that stores only the swapped indexes.
        let mut swapped_indexes = BTreeMap::new();
        let pick_count = if repeats { usize::MAX } else { len };
        (0..pick_count).map(move |index| {
            if repeats {
                return self.next_below(len);
            }

            let current = swapped_indexes.get(&index).copied().unwrap_or(index);
            let other = index + self.next_below(len - index);
            // Swap the two slots, and yield what `other` held. A slot without an entry holds its
            // own index. The slot `index` is never read again, so it needs no update.
            swapped_indexes.insert(other, current).unwrap_or(other)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_has_no_more_decimal_places_than_its_operands() {
        for (left, right, expected) in [
            (0.1, 0.2, "0.3"),
            (10.5, 0.1, "10.6"),
            (5000.0, 200.0, "5200"),
            (3.0, 1.1, "4.1"),
            (-1.5, 1.5, "0"),
            (1e20, 1.0, "100000000000000000000"),
            (1e-9, 1e-9, "0.000000002"),
        ] {
            assert_eq!(sum(left, right).as_deref(), Some(expected), "{left} + {right}");
        }

        assert_eq!(sum(f64::MAX, f64::MAX), None);
        assert_eq!(sum(f64::INFINITY, 1.0), None);
    }

    #[test]
    fn lazily_drawn_random_indexes_equal_a_full_fisher_yates_shuffle() {
        for seed in 0..100 {
            // Shuffle eagerly with the same seed, to get the expected order.
            let mut shuffled_indexes = Vec::from_iter(0..9);
            let mut random = SeededRandom(seed);
            (0..9).for_each(|index| {
                shuffled_indexes.swap(index, index + random.next_below(9 - index))
            });
            assert_eq!(Vec::from_iter(SeededRandom(seed).indexes(9, false)), shuffled_indexes);

            // With repeats, the iterator yields more indexes than the range has.
            assert!(SeededRandom(seed).indexes(9, true).nth(99).is_some_and(|index| index < 9));
        }
    }
}
