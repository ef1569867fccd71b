//! A cache-friendly index over a large table that is split into key ranges, called *parts*. It
//! finds the part that contains a given key. A [`Directory`] exists only in memory, and is not a
//! directory of the file system.
//!
//! Parts are stored in groups, so an insertion shifts only its neighbours. A search compares
//! *hints*, which are a few bytes of each key stored as integers. It reads a full key only to break
//! a tie.

use std::ops::{Index, IndexMut};

use super::packed::{common_prefix, leading_bytes_as_u32};

/// The maximum number of key ranges in one group of a [`Directory`]. A larger group is split.
const GROUP_PARTS_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// The first 32 bytes of a key as big-endian integers, for fast comparison. That covers the row
/// kind, the tenant and the start of an id.
pub(super) type KeyStart = [u64; 4];

pub(super) fn key_start(key: &[u8]) -> KeyStart {
    let mut bytes = [0; 32];
    let len = key.len().min(bytes.len());
    bytes[..len].copy_from_slice(&key[..len]);
    std::array::from_fn(|index| u64::from_be_bytes(bytes.as_chunks().0[index]))
}

/// The location of a part (key range) in a [`Directory`], valid until the next insertion or
/// removal. The default is the first part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Slot {
    group: usize,
    index: usize,
}

/// Maps consecutive key ranges to values of type `T`, called parts. Each part covers the keys from
/// its lower bound up to the next part's lower bound. The first part also covers all smaller keys.
/// With the bounds `b` and `m`, the keys `a` and `k` belong to the first part, and `z` to the
/// second.
pub(super) struct Directory<T> {
    /// The first 32 bytes of the key at which each group starts. A lookup searches them to find the
    /// group of a key.
    group_start_keys: Vec<KeyStart>,
    groups: Vec<Group<T>>,
}

struct Group<T> {
    /// Length of the prefix that all keys in this group share.
    prefix_len: usize,
    /// For each lower bound, the first bytes after the shared prefix as an integer. A search
    /// compares these hints first, and needs the full keys only if they are equal.
    part_hints: Vec<u32>,
    lower_bounds: Vec<Box<[u8]>>,
    parts: Vec<T>,
}

impl<T> Default for Directory<T> {
    fn default() -> Self {
        Self { group_start_keys: Vec::new(), groups: Vec::new() }
    }
}

/// Binary-searches for the last item that is less than or equal to a key. Returns its index, or 0
/// if there is none.
///
/// `hints` and `hint` are order-preserving prefixes of the items and of the key. On a tie,
/// `is_at_or_before(index)` must compare the full item with the key.
fn find_floor_index<H: Ord>(
    hints: &[H],
    hint: &H,
    is_at_or_before: impl Fn(usize) -> bool,
) -> usize {
    let mut from = 0;
    let mut to = hints.len();
    while from < to {
        let middle = from.midpoint(to);
        let order = hints[middle].cmp(hint);
        if order.is_lt() || (order.is_eq() && is_at_or_before(middle)) {
            from = middle + 1;
        } else {
            to = middle;
        }
    }
    from.saturating_sub(1)
}

impl<T> Directory<T> {
    /// Returns the location of the key range that contains `key`, or `None` if there are no ranges.
    pub(super) fn find(&self, key: &[u8]) -> Option<Slot> {
        let group = find_floor_index(&self.group_start_keys, &key_start(key), |group_index| {
            *self.groups[group_index].lower_bounds[0] <= *key
        });
        let Group { prefix_len, part_hints, lower_bounds, .. } = self.groups.get(group)?;
        // Every key in a group's range starts with the group's prefix, so the slice can't panic.
        let index = find_floor_index(
            part_hints,
            &leading_bytes_as_u32(&key[*prefix_len..]),
            |part_index| *lower_bounds[part_index] <= *key,
        );
        Some(Slot { group, index })
    }

    /// Iterates over the locations of the key range that contains `key`, and of all later ranges.
    pub(super) fn iter_from(&self, key: &[u8]) -> impl Iterator<Item = Slot> + use<'_, T> {
        std::iter::successors(self.find(key), |slot| self.next_slot(*slot))
    }

    fn next_slot(&self, Slot { group, index }: Slot) -> Option<Slot> {
        if index + 1 < self.groups[group].parts.len() {
            return Some(Slot { group, index: index + 1 });
        }
        if group + 1 < self.groups.len() {
            return Some(Slot { group: group + 1, index: 0 });
        }
        None
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = &T> {
        self.groups.iter().flat_map(|group| &group.parts)
    }

    pub(super) fn lower_bound(&self, slot: Slot) -> &[u8] {
        &self.groups[slot.group].lower_bounds[slot.index]
    }

    /// Returns the exclusive upper bound of the key range at `slot`, or `None` for the last range.
    pub(super) fn end(&self, slot: Slot) -> Option<&[u8]> {
        self.next_slot(slot).map(|next| self.lower_bound(next))
    }

    /// Adds a key range that starts at `lower_bound`, with the value `part`. No other range may
    /// start at the same key, and the new range must come after the first one.
    pub(super) fn insert(&mut self, lower_bound: Box<[u8]>, part: T) {
        let Some(predecessor) = self.find(&lower_bound) else {
            return self.insert_group(0, vec![lower_bound], vec![part]);
        };
        debug_assert!(*self.lower_bound(predecessor) < *lower_bound);

        let group = &mut self.groups[predecessor.group];
        let index = predecessor.index + 1;
        if group.parts.len() == group.parts.capacity() {
            // Grow the vector in small steps. If it doubled its capacity as usual, a third of this
            // index's memory would be unused.
            group.parts.reserve_exact(GROUP_PARTS_MAX / 8);
        }
        group.part_hints.insert(index, leading_bytes_as_u32(&lower_bound[group.prefix_len..]));
        group.lower_bounds.insert(index, lower_bound);
        group.parts.insert(index, part);

        // Split an overfull group in half.
        if group.parts.len() > GROUP_PARTS_MAX {
            let half = group.parts.len() / 2;
            let lower_bounds = group.lower_bounds.split_off(half);
            let parts = group.parts.split_off(half);
            group.lower_bounds.shrink_to_fit();
            group.parts.shrink_to_fit();
            self.insert_group(predecessor.group + 1, lower_bounds, parts);
            self.rebuild_hints(predecessor.group);
        }
    }

    /// Removes a key range and returns its value. The preceding range grows to cover the removed
    /// keys, so the first range must not be removed.
    pub(super) fn remove(&mut self, Slot { group: group_index, index }: Slot) -> T {
        let group = &mut self.groups[group_index];
        group.part_hints.remove(index);
        group.lower_bounds.remove(index);
        let part = group.parts.remove(index);
        if index > 0 {
            return part;
        }

        // This group has lost its first key range, which the previous group now covers. The
        // previous group's keys may therefore share a shorter prefix, so its search hints must be
        // rebuilt.
        if let Some(lower_bound) = group.lower_bounds.first() {
            self.group_start_keys[group_index] = key_start(lower_bound);
        } else {
            self.group_start_keys.remove(group_index);
            self.groups.remove(group_index);
        }
        self.rebuild_hints(group_index - 1);
        part
    }

    fn insert_group(&mut self, group_index: usize, lower_bounds: Vec<Box<[u8]>>, parts: Vec<T>) {
        self.group_start_keys.insert(group_index, key_start(&lower_bounds[0]));
        self.groups.insert(
            group_index,
            Group { prefix_len: 0, part_hints: Vec::new(), lower_bounds, parts },
        );
        self.rebuild_hints(group_index);
    }

    fn rebuild_hints(&mut self, group_index: usize) {
        // The key ranges of the first and the last group are unbounded on one side, so their keys
        // have no common prefix.
        let prefix_len = match &self.groups[group_index..] {
            [group, next, ..] if group_index > 0 => {
                common_prefix(&group.lower_bounds[0], &next.lower_bounds[0])
            }
            _ => 0,
        };

        let group = &mut self.groups[group_index];
        // Recompute the hints only if the shared prefix or the number of parts has changed.
        if group.prefix_len != prefix_len || group.part_hints.len() != group.lower_bounds.len() {
            group.prefix_len = prefix_len;
            group.part_hints = group
                .lower_bounds
                .iter()
                .map(|lower_bound| leading_bytes_as_u32(&lower_bound[prefix_len..]))
                .collect();
        }
    }
}

impl<T> Index<Slot> for Directory<T> {
    type Output = T;

    fn index(&self, slot: Slot) -> &T {
        &self.groups[slot.group].parts[slot.index]
    }
}

impl<T> IndexMut<Slot> for Directory<T> {
    fn index_mut(&mut self, slot: Slot) -> &mut T {
        &mut self.groups[slot.group].parts[slot.index]
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        // Use common prefixes that are both shorter and longer than the 32 bytes of `KeyStart`.
        let prefix_len = prop_oneof![Just(0_usize), Just(3), Just(31), Just(40)];
        (prefix_len, vec(0_u8..2, 0..9))
            .prop_map(|(prefix_len, rest)| [vec![1; prefix_len], rest].concat())
    }

    proptest! {
        #[test]
        fn lookup_finds_the_last_key_range_that_starts_at_or_before_the_key(
            mut edges in btree_set(key(), 1..60).prop_map(Vec::from_iter).prop_shuffle(),
            queries in vec(key(), 30),
            removed in 0_usize..40,
        ) {
            // A `Directory` requires that the range with the smallest start key is inserted first,
            // and is never removed.
            let lowest_edge_index = (0..edges.len()).min_by_key(|at| &edges[*at]).unwrap();
            edges.swap(0, lowest_edge_index);
            let mut directory = Directory::default();
            edges.iter().for_each(|edge| directory.insert(edge[..].into(), edge.clone()));

            for edge in edges.split_off(edges.len().saturating_sub(removed).max(1)) {
                prop_assert_eq!(directory.remove(directory.find(&edge).unwrap()), edge);
            }

            // Compare each lookup with a search in the sorted list of the remaining bounds.
            edges.sort();
            for key in queries.iter().chain(&edges) {
                let first = edges.partition_point(|edge| edge <= key).saturating_sub(1);
                prop_assert!(directory.iter_from(key).map(|i| &directory[i]).eq(&edges[first..]));
            }
        }
    }
}
