//! A blocked Bloom filter. All bits of a key are in one word, so looking up a missing key usually
//! costs one memory access instead of a search or a disk read. Index files store filters, so the
//! choice of bits must never change.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

/// Number of keys per 16 words (1,024 bits) of the filter, which gives each key about 12 bits. Each
/// key sets 4 bits, and the false positive rate is about 1 in 30.
const KEYS_PER_16_WORDS: usize = 85;

/// A Bloom filter of keys, with all bits of a key in one word.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct BloomFilter {
    words: Arc<[u64]>,
}

/// Hashes a key for the filter.
pub(super) fn hash(key: &[u8]) -> u64 {
    xxh3_64(key)
}

impl BloomFilter {
    /// Creates a filter of the keys with these hashes.
    pub(super) fn from_hashes(hashes: &[u64]) -> Self {
        let mut words = vec![0; hashes.len() * 16 / KEYS_PER_16_WORDS + 1];
        for hash in hashes {
            let (word, mask) = word_and_mask(*hash, words.len());
            words[word] |= mask;
        }
        Self::from_words(words.into())
    }

    pub(super) fn from_words(words: Arc<[u64]>) -> Self {
        Self { words }
    }

    pub(super) fn words(&self) -> &[u64] {
        &self.words
    }

    /// Returns whether the key with this hash may be in the filter. `false` is always correct,
    /// while `true` may be a false positive.
    pub(super) fn may_contain(&self, hash: u64) -> bool {
        let (word, mask) = word_and_mask(hash, self.words.len());
        self.words.get(word).is_some_and(|word| word & mask == mask)
    }
}

/// Returns the word index, from the upper half of `hash`, and the bit mask, from its lower half.
fn word_and_mask(hash: u64, word_count: usize) -> (usize, u64) {
    // Multiplying and shifting maps the hash to `0..word_count` without a division.
    let word = ((hash >> 32) as usize * word_count) >> 32;
    // Each of four 6-bit groups selects one bit of the word.
    let mut mask = 0_u64;
    for group in 0..4 {
        let bit = (hash >> (6 * group)) & 63;
        mask |= 1 << bit;
    }
    (word, mask)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_has_no_false_negatives_and_few_false_positives() {
        let hashes = |from: u64| (from..from + 10_000).map(|key| hash(&key.to_be_bytes()));
        let filter = BloomFilter::from_hashes(&hashes(0).collect::<Vec<_>>());
        assert!(hashes(0).all(|hash| filter.may_contain(hash)));
        let false_positives = hashes(10_000).filter(|hash| filter.may_contain(*hash)).count();
        assert!(false_positives < 500, "{false_positives} false positives in 10,000 lookups");
        assert!(!BloomFilter::default().may_contain(7));
    }
}
