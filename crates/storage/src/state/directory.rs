//! A cache-friendly index that maps a key to the part (key range) of a large table that contains
//! it.
//!
//! Parts are stored in groups, so an insertion shifts only its neighbours. A search compares
//! integer key prefixes, and reads a full key only to break a tie.

use std::ops::{Index, IndexMut};

use super::packed::{common_prefix, sort_hint};

/// A group is split when it has more parts than this.
const GROUP_PARTS_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// The first 32 bytes of a key as integers: enough for the kind, the tenant and the start of an id.
pub(super) type KeyStart = [u64; 4];

pub(super) fn key_start(key: &[u8]) -> KeyStart {
    let mut bytes = [0; 32];
    let len = key.len().min(bytes.len());
    bytes[..len].copy_from_slice(&key[..len]);
    std::array::from_fn(|nth| u64::from_be_bytes(bytes.as_chunks().0[nth]))
}

/// The location of a part, valid until the next insertion or removal. Defaults to the first part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Place {
    group: usize,
    nth: usize,
}

/// Parts sorted by key. Each covers the keys from its lower bound up to the next part's. The first
/// part also covers all smaller keys.
pub(super) struct Directory<T> {
    /// The key prefix of each group's first lower bound.
    starts: Vec<KeyStart>,
    groups: Vec<Group<T>>,
}

struct Group<T> {
    /// Length of the prefix that all keys in this group share.
    shared: usize,
    /// The sort hint of each lower bound, taken after the shared prefix.
    hints: Vec<u32>,
    edges: Vec<Box<[u8]>>,
    parts: Vec<T>,
}

impl<T> Default for Directory<T> {
    fn default() -> Self {
        Self { starts: Vec::new(), groups: Vec::new() }
    }
}

/// Returns the index of the last item at or before a key, or 0 if there is none. `is_before` breaks
/// ties for items whose hint equals the key's.
fn last_before<H: Ord>(hints: &[H], hint: &H, is_before: impl Fn(usize) -> bool) -> usize {
    let mut from = 0;
    let mut to = hints.len();
    while from < to {
        let middle = from.midpoint(to);
        let order = hints[middle].cmp(hint);
        if order.is_lt() || order.is_eq() && is_before(middle) {
            from = middle + 1;
        } else {
            to = middle;
        }
    }
    from.saturating_sub(1)
}

impl<T> Directory<T> {
    /// Returns the slot of the part that covers `key`, or `None` if there are no parts.
    pub(super) fn find(&self, key: &[u8]) -> Option<Place> {
        let group =
            last_before(&self.starts, &key_start(key), |at| *self.groups[at].edges[0] <= *key);
        let Group { shared, hints, edges, .. } = self.groups.get(group)?;
        let nth = last_before(hints, &sort_hint(&key[*shared..]), |at| *edges[at] <= *key);
        Some(Place { group, nth })
    }

    /// Iterates over the slots of the part that covers `key` and of all later parts.
    pub(super) fn from(&self, key: &[u8]) -> impl Iterator<Item = Place> + use<'_, T> {
        std::iter::successors(self.find(key), |place| self.after(*place))
    }

    fn after(&self, Place { group, nth }: Place) -> Option<Place> {
        if nth + 1 < self.groups[group].parts.len() {
            return Some(Place { group, nth: nth + 1 });
        }
        (group + 1 < self.groups.len()).then_some(Place { group: group + 1, nth: 0 })
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = &T> {
        self.groups.iter().flat_map(|group| &group.parts)
    }

    pub(super) fn edge(&self, place: Place) -> &[u8] {
        &self.groups[place.group].edges[place.nth]
    }

    /// Returns a part's exclusive upper bound, or `None` for the last part.
    pub(super) fn end(&self, place: Place) -> Option<&[u8]> {
        self.after(place).map(|next| self.edge(next))
    }

    /// Adds a part. Its lower bound must be unique, and greater than that of the first part.
    pub(super) fn insert(&mut self, edge: Box<[u8]>, part: T) {
        let Some(before) = self.find(&edge) else {
            return self.insert_group(0, vec![edge], vec![part]);
        };
        debug_assert!(*self.edge(before) < *edge);
        let group = &mut self.groups[before.group];
        let nth = before.nth + 1;
        if group.parts.len() == group.parts.capacity() {
            // Doubling would waste a third of the directory's memory.
            group.parts.reserve_exact(GROUP_PARTS_MAX / 8);
        }
        group.hints.insert(nth, sort_hint(&edge[group.shared..]));
        group.edges.insert(nth, edge);
        group.parts.insert(nth, part);
        if group.parts.len() > GROUP_PARTS_MAX {
            let half = group.parts.len() / 2;
            let edges = group.edges.split_off(half);
            let parts = group.parts.split_off(half);
            group.edges.shrink_to_fit();
            group.parts.shrink_to_fit();
            self.insert_group(before.group + 1, edges, parts);
            self.renew_hints(before.group);
        }
    }

    /// Removes a part, but not the first. Its keys then belong to the part before it.
    pub(super) fn remove(&mut self, Place { group: at, nth }: Place) -> T {
        let group = &mut self.groups[at];
        group.hints.remove(nth);
        group.edges.remove(nth);
        let part = group.parts.remove(nth);
        if nth > 0 {
            return part;
        }
        if let Some(edge) = group.edges.first() {
            self.starts[at] = key_start(edge);
        } else {
            self.starts.remove(at);
            self.groups.remove(at);
        }
        self.renew_hints(at - 1);
        part
    }

    fn insert_group(&mut self, at: usize, edges: Vec<Box<[u8]>>, parts: Vec<T>) {
        self.starts.insert(at, key_start(&edges[0]));
        self.groups.insert(at, Group { shared: 0, hints: Vec::new(), edges, parts });
        self.renew_hints(at);
    }

    fn renew_hints(&mut self, at: usize) {
        // The first and the last group are open at one end, so their keys share nothing.
        let shared = match &self.groups[at..] {
            [group, next, ..] if at > 0 => common_prefix(&group.edges[0], &next.edges[0]),
            _ => 0,
        };
        let group = &mut self.groups[at];
        if (group.shared, group.hints.len()) != (shared, group.edges.len()) {
            group.shared = shared;
            group.hints = group.edges.iter().map(|edge| sort_hint(&edge[shared..])).collect();
        }
    }
}

impl<T> Index<Place> for Directory<T> {
    type Output = T;

    fn index(&self, place: Place) -> &T {
        &self.groups[place.group].parts[place.nth]
    }
}

impl<T> IndexMut<Place> for Directory<T> {
    fn index_mut(&mut self, place: Place) -> &mut T {
        &mut self.groups[place.group].parts[place.nth]
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        let same = prop_oneof![Just(0_usize), Just(3), Just(31), Just(40)];
        (same, vec(0_u8..2, 0..9)).prop_map(|(same, rest)| [vec![1; same], rest].concat())
    }

    proptest! {
        #[test]
        fn a_key_belongs_to_the_last_part_that_begins_at_or_before_it(
            mut edges in btree_set(key(), 1..60).prop_map(Vec::from_iter).prop_shuffle(),
            queries in vec(key(), 30),
            removed in 0_usize..40,
        ) {
            let least = (0..edges.len()).min_by_key(|at| &edges[*at]).unwrap();
            edges.swap(0, least);
            let mut directory = Directory::default();
            edges.iter().for_each(|edge| directory.insert(edge[..].into(), edge.clone()));
            for edge in edges.split_off(edges.len().saturating_sub(removed).max(1)) {
                prop_assert_eq!(directory.remove(directory.find(&edge).unwrap()), edge);
            }
            edges.sort();
            for key in queries.iter().chain(&edges) {
                let first = edges.partition_point(|edge| edge <= key).saturating_sub(1);
                prop_assert!(directory.iter_from(key).map(|i| &directory[i]).eq(&edges[first..]));
            }
        }
    }
}
