//! Sums of numbers with fractions, and random choices.

use bytes::Bytes;

use super::draft::{Draft, KeySource, Stop};
use crate::budget::Work;
use crate::command::{RedisError, float};
use crate::limits;

/// Adds to the number in a text, which may have any number of digits. Without a text, it is 0.
pub(super) fn add_float<S: KeySource>(
    keys: &Draft<S>,
    text: Option<&Bytes>,
    by: f64,
    no_number: RedisError,
) -> Result<Bytes, Stop> {
    keys.pay(Work::visited(text.map_or(0, Bytes::len)))?;
    let old = text.map_or(Some(0.0), |text| float(text)).ok_or(no_number)?;
    // Printing is slow for numbers like 1e-300.
    keys.pay(Work::built(old.to_string().len() + by.to_string().len()))?;
    Ok(sum(old, by).ok_or(RedisError::NotFinite)?.into())
}

/// Adds two numbers as one does with pencil and paper: 0.1 and 0.2 are 0.3. `None`: the sum is not
/// a finite number.
fn sum(one: f64, other: f64) -> Option<String> {
    let sum = Some(one + other).filter(|sum| sum.is_finite())?;
    let places = |number: f64| number.to_string().split_once('.').map_or(0, |(_, rest)| rest.len());
    // The exact sum has no more places than its parts.
    let text = format!("{sum:.*}", places(one).max(places(other)));
    let text = match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.'),
        false => &text,
    };
    Some(if text == "-0" { "0".to_owned() } else { text.to_owned() })
}

/// Numbers that follow from a random one (SplitMix64), so that all replicas choose alike.
pub(super) struct SeededRandom(pub(super) u64);

impl SeededRandom {
    /// A number below `sides`.
    pub(super) fn below(&mut self, sides: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        ((u128::from(mixed) * sides as u128) >> 64) as usize
    }

    /// Chooses up to `count` of them. A negative number chooses exactly as many, some of them more
    /// than once.
    pub(super) fn choose<T: Clone>(&mut self, mut from: Vec<T>, count: i64) -> Vec<T> {
        let many = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
        if from.is_empty() {
            return from;
        }
        if count < 0 {
            return (0..many.min(limits::KEY_CHOICES_MAX))
                .map(|_| from[self.below(from.len())].clone())
                .collect();
        }
        let many = many.min(from.len());
        for at in 0..many {
            let other = at + self.below(from.len() - at);
            from.swap(at, other);
        }
        from.truncate(many);
        from
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_have_no_more_places_than_their_parts() {
        for (one, other, is) in [
            (0.1, 0.2, "0.3"),
            (10.5, 0.1, "10.6"),
            (5000.0, 200.0, "5200"),
            (3.0, 1.1, "4.1"),
            (-1.5, 1.5, "0"),
            (1e20, 1.0, "100000000000000000000"),
            (1e-9, 1e-9, "0.000000002"),
        ] {
            assert_eq!(sum(one, other).as_deref(), Some(is), "{one} + {other}");
        }
        assert_eq!(sum(f64::MAX, f64::MAX), None);
        assert_eq!(sum(f64::INFINITY, 1.0), None);
    }

    #[test]
    fn a_choice_has_each_at_most_once_and_a_negative_one_as_many_as_wanted() {
        let all: Vec<u8> = (0..9).collect();
        for seed in 0..100 {
            let mut some = SeededRandom(seed).choose(all.clone(), 5);
            some.sort_unstable();
            some.dedup();
            assert_eq!(some.len(), 5);
            assert_eq!(SeededRandom(seed).choose(all.clone(), 99).len(), 9);
            assert_eq!(SeededRandom(seed).choose(all.clone(), -99).len(), 99);
        }
        assert!(SeededRandom(1).choose(Vec::<u8>::new(), -3).is_empty());
    }
}
