//! The secret permutation of a status list's slots. Access tokens get consecutive slots, so without
//! the permutation, the index in a token would reveal how many tokens were issued before it.
//!
//! A Feistel network permutes the 2^20 slots of a list. Issued tokens contain the permuted index,
//! so the algorithm must never change.
//!
//! ```text
//!  slot │ upper half │ lower half │     each round:  upper, lower = lower, upper ^ mix(lower)
//! ```

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::ids::Position;
use crate::limits::STATUS_LIST_LEN;
use crate::signals::issuer::{Issuer, SecretBytes};

const FEISTEL_ROUNDS: usize = 10;
/// The number of values in each 10-bit half of a slot number: 1,024.
const HALF_RANGE: usize = 1 << (STATUS_LIST_LEN.trailing_zeros() / 2);

/// The secret permutation that maps a token's slot to its public index in a tenant's status lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shuffle {
    /// The number of the first shuffled list. Older lists have their tokens in the order of issue.
    pub(crate) from: u64,
    seed: SecretBytes,
}

impl Shuffle {
    /// Derives a permutation that can't be computed without the issuer's private keys or this row.
    pub(crate) fn new(first_list: u64, issuer: &Issuer, position: Position) -> Self {
        let mut seed = Sha256::new_with_prefix(b"jeton/shuffle/1");
        issuer.keys.iter().for_each(|key| seed.update(&key.private.0));
        seed.update(position.0.to_be_bytes());
        Self { from: first_list, seed: SecretBytes(seed.finalize().to_vec()) }
    }

    /// Returns the public index of a slot in a list.
    pub(crate) fn index(&self, list: u64, slot: u32) -> u32 {
        permute(slot, |round, half| self.mix(list, round, half))
    }

    /// Precomputes the permutation of one list, for many lookups.
    pub(crate) fn list_order(&self, list: u64) -> ListPermutation {
        let inputs =
            (0..FEISTEL_ROUNDS).flat_map(|round| (0..HALF_RANGE).map(move |half| (round, half)));
        ListPermutation(inputs.map(|(round, half)| self.mix(list, round, half)).collect())
    }

    /// The Feistel round function: hashes half of a slot number with the secret seed.
    fn mix(&self, list: u64, round: usize, half: usize) -> u16 {
        let mut hasher = Sha256::new_with_prefix(&self.seed.0);
        hasher.update(list.to_be_bytes());
        hasher.update([round as u8]);
        hasher.update((half as u16).to_be_bytes());
        let digest = hasher.finalize();
        u16::from_be_bytes([digest[0], digest[1]]) % HALF_RANGE as u16
    }
}

/// A lookup table (20 KiB) of the Feistel round function for one status list. It maps slots to
/// public indexes without hashing.
#[derive(Debug)]
pub(crate) struct ListPermutation(Vec<u16>);

impl ListPermutation {
    /// Returns the public index of a slot, like [`Shuffle::index`].
    pub(crate) fn index(&self, slot: u32) -> u32 {
        permute(slot, |round, half| self.0[round * HALF_RANGE + half])
    }
}

fn permute(slot: u32, mix: impl Fn(usize, usize) -> u16) -> u32 {
    let mut upper = slot as usize / HALF_RANGE;
    let mut lower = slot as usize % HALF_RANGE;
    for round in 0..FEISTEL_ROUNDS {
        (upper, lower) = (lower, upper ^ usize::from(mix(round, lower)));
    }
    (upper * HALF_RANGE + lower) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shuffle_maps_each_status_list_slot_to_a_distinct_index() {
        let shuffle = Shuffle { from: 0, seed: SecretBytes(vec![7; 32]) };
        let order = shuffle.list_order(3);

        let mut is_index_used = vec![false; STATUS_LIST_LEN as usize];
        for slot in 0..STATUS_LIST_LEN as u32 {
            let index = order.index(slot);
            assert!(
                !std::mem::replace(&mut is_index_used[index as usize], true),
                "duplicate index {index}"
            );

            // Compare only a sample with the direct computation, which is slow.
            assert!(slot % 4_099 != 0 || index == shuffle.index(3, slot));
        }
    }
}
