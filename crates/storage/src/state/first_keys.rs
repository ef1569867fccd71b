//! The first keys of a table's parts, arranged so that a search touches little memory.

use std::ops::Range;

/// Number of words of a key that are compared without following a pointer. Kind, tenant and the
/// first bytes of an identifier fit into them.
const NEAR_WORDS: usize = 4;

/// The first bytes of a key as numbers, each compared in one step. Short keys are padded with
/// zeros, which sort first.
pub(super) type Near = [u64; NEAR_WORDS];

pub(super) fn near(key: &[u8]) -> Near {
    let mut near = [0; NEAR_WORDS];
    for (word, bytes) in near.iter_mut().zip(key.chunks(8)) {
        let mut whole = [0; 8];
        whole[..bytes.len()].copy_from_slice(bytes);
        *word = u64::from_be_bytes(whole);
    }
    near
}

/// The first bytes of each part's first key, in one array.
#[derive(Debug, Default)]
pub(super) struct Edges(Vec<Near>);

impl Edges {
    pub(super) fn of<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Self {
        Self(keys.map(near).collect())
    }

    /// Replaces some parts by others with these first keys.
    pub(super) fn replace<'k>(
        &mut self,
        parts: Range<usize>,
        keys: impl Iterator<Item = &'k [u8]>,
    ) {
        self.0.splice(parts, keys.map(near));
    }

    /// The index of the last part whose first key is at or before `key`; 0 if there is none.
    /// `first_key` returns a part's complete first key.
    pub(super) fn part_of<'k>(&self, key: &[u8], first_key: impl Fn(usize) -> &'k [u8]) -> usize {
        let wanted = near(key);
        let mut from = self.0.partition_point(|near| *near < wanted);
        let mut to = from;
        if self.0.get(from) == Some(&wanted) {
            to += self.0[from..].partition_point(|near| *near == wanted);
        }
        // These keys start with the same bytes, so compare the complete keys.
        while from < to {
            let middle = from.midpoint(to);
            if first_key(middle) <= key { from = middle + 1 } else { to = middle }
        }
        from.saturating_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_part_is_that_of_whole_keys(
            keys in btree_set(vec(0_u8..2, 0..40), 1..9),
            key in vec(0_u8..2, 0..40),
        ) {
            let keys: Vec<_> = keys.into_iter().collect();
            let edges = Edges::of(keys.iter().map(Vec::as_slice));
            let expected = keys.iter().filter(|first| **first <= key).count().saturating_sub(1);
            prop_assert_eq!(edges.part_of(&key, |at| &keys[at]), expected);
        }
    }
}
