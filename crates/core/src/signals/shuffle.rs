//! The secret permutation of a status list's slots. Without it, the index in a token would reveal
//! how many tokens were issued before.
//!
//! A Feistel network permutes the 2^20 slots of a list. Tokens contain the result, so the algorithm
//! must never change.
//!
//! ```text
//!  slot │ upper half │ lower half │     each round:  upper, lower = lower, upper ^ mix(lower)
//! ```

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::ids::Position;
use crate::limits::STATUS_LIST_LEN;
use crate::signals::issuer::{Hidden, Issuer};

const ROUNDS: usize = 10;
/// The number of values that half of a slot number can have.
const HALF: usize = 1 << (STATUS_LIST_LEN.trailing_zeros() / 2);

/// The secret order of a tenant's lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Shuffle {
    /// The first list with this order. Older lists show tokens in the order of issue.
    pub(crate) from: u64,
    seed: Hidden,
}

impl Shuffle {
    /// Derives a permutation that can't be computed without the issuer's private keys or this row.
    pub(crate) fn new(from: u64, issuer: &Issuer, position: Position) -> Self {
        let mut seed = Sha256::new_with_prefix(b"jeton/shuffle/1");
        issuer.keys.iter().for_each(|key| seed.update(&key.private.0));
        seed.update(position.0.to_be_bytes());
        Self { from, seed: Hidden(seed.finalize().to_vec()) }
    }

    /// Returns the public index of a slot in a list.
    pub(crate) fn index(&self, list: u64, place: u32) -> u32 {
        permuted(place, |round, half| self.mix(list, round, half))
    }

    /// Precomputes the permutation of one list, for many lookups.
    pub(crate) fn of_list(&self, list: u64) -> ListOrder {
        let all = (0..ROUNDS).flat_map(|round| (0..HALF).map(move |half| (round, half)));
        ListOrder(all.map(|(round, half)| self.mix(list, round, half)).collect())
    }

    fn mix(&self, list: u64, round: usize, half: usize) -> u16 {
        let mut mixed = Sha256::new_with_prefix(&self.seed.0);
        mixed.update(list.to_be_bytes());
        mixed.update([round as u8]);
        mixed.update((half as u16).to_be_bytes());
        let mixed = mixed.finalize();
        u16::from_be_bytes([mixed[0], mixed[1]]) % HALF as u16
    }
}

/// The order of one list, computed in advance: 20 KiB.
#[derive(Debug)]
pub(crate) struct ListOrder(Vec<u16>);

impl ListOrder {
    /// Returns the public index of a slot, like [`Shuffle::index`].
    pub(crate) fn index(&self, place: u32) -> u32 {
        permuted(place, |round, half| self.0[round * HALF + half])
    }
}

fn permuted(place: u32, mix: impl Fn(usize, usize) -> u16) -> u32 {
    let mut upper = place as usize / HALF;
    let mut lower = place as usize % HALF;
    for round in 0..ROUNDS {
        (upper, lower) = (lower, upper ^ usize::from(mix(round, lower)));
    }
    (upper * HALF + lower) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_place_has_an_index_of_its_own() {
        let shuffle = Shuffle { from: 0, seed: Hidden(vec![7; 32]) };
        let order = shuffle.of_list(3);
        let mut seen = vec![false; STATUS_LIST_LEN as usize];
        for place in 0..STATUS_LIST_LEN as u32 {
            let index = order.index(place);
            assert!(!std::mem::replace(&mut seen[index as usize], true), "{index} twice");
            assert!(place % 4_099 != 0 || index == shuffle.index(3, place));
        }
    }
}
