//! The set of active families and sessions, with a count for each *group*: a tenant for sessions, a
//! tenant's client for families, and a record kind for login records without a subject.
//!
//! There may be millions of rows, so the counts are updated incrementally. All rows are scanned
//! only once per [`RESCAN_INTERVAL_S`], to find the rows that will expire before the next scan.

use std::collections::BTreeMap;

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// The number of hash tables. Writes wait while a table is rehashed, so many small tables cause
/// shorter pauses than a single large table.
const SHARD_COUNT: usize = 1_024;
const RESCAN_INTERVAL_S: u32 = 600;
/// A bit in the stored hash of a login's row key. It is set if neither a session nor a parent
/// family limits the login's lifetime. Storing it in the hash keeps an entry at 16 bytes.
const INDEPENDENT_FLAG: u64 = 1 << 48;

/// A family or session that is neither revoked nor suspended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ActiveRow {
    /// The expiry in Unix seconds, rounded up.
    pub(super) ends_s: u32,
    /// The number of the group in which the login is counted.
    pub(super) group: u32,
}

/// The login counts of one group, such as the families of one OAuth client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct GroupCounts {
    /// The number of this group's logins, including the expired logins.
    pub(super) total: u64,
    /// The number of this group's logins that have not expired.
    pub(super) active: u64,
}

/// The families and sessions that are neither revoked nor suspended, indexed by the hash of their
/// row key. One bit of each stored hash is used for [`INDEPENDENT_FLAG`].
#[derive(Default)]
pub(super) struct ActiveRows {
    shards: Vec<HashTable<HashedRow>>,
    cached_counts: CachedCounts,
}

/// An entry of the hash tables.
#[derive(Clone, Copy)]
struct HashedRow {
    /// The hash of the login's row key, in which one bit is replaced by [`INDEPENDENT_FLAG`].
    flagged_hash: u64,
    row: ActiveRow,
}

/// The login counts as of the Unix second `as_of_s`, and the upcoming expiries that will reduce
/// them before `rescan_at_s`.
#[derive(Default)]
struct CachedCounts {
    as_of_s: u32,
    rescan_at_s: u32,
    groups: Vec<GroupCounts>,
    /// The number of logins that are about to expire, keyed by the Unix second of the expiry and by
    /// the number of the counted group.
    expiries: BTreeMap<(u32, u32), u64>,
}

impl ActiveRows {
    /// Stores a login under the hash of its row key, or removes the login if `None` is given.
    /// Returns the login's previous entry. `is_independent` allows [`Self::update_expiry`] for this
    /// login.
    pub(super) fn set(
        &mut self,
        hash: u64,
        new: Option<ActiveRow>,
        is_independent: bool,
    ) -> Option<ActiveRow> {
        let flagged_hash =
            if is_independent { hash | INDEPENDENT_FLAG } else { hash & !INDEPENDENT_FLAG };
        let old = match self.entry(hash) {
            Entry::Occupied(mut slot) => {
                let old = slot.get().row;
                if let Some(row) = new {
                    *slot.get_mut() = HashedRow { flagged_hash, row };
                } else {
                    slot.remove();
                }
                Some(old)
            }
            Entry::Vacant(slot) => {
                if let Some(row) = new {
                    slot.insert(HashedRow { flagged_hash, row });
                }
                None
            }
        };

        if let Some(old) = old {
            self.cached_counts.add(old, -1);
        }
        if let Some(new) = new {
            self.cached_counts.add(new, 1);
        }
        old
    }

    /// Updates the expiry of a row. Returns `false` without a change if the row is unknown, or if a
    /// session or parent family also limits its lifetime.
    pub(super) fn update_expiry(&mut self, hash: u64, ends_s: u32) -> bool {
        let Entry::Occupied(slot) = self.entry(hash) else { return false };
        let HashedRow { flagged_hash, row } = *slot.get();
        let is_independent = flagged_hash & INDEPENDENT_FLAG != 0;
        if is_independent {
            self.set(hash, Some(ActiveRow { ends_s, ..row }), is_independent);
        }
        is_independent
    }

    fn entry(&mut self, hash: u64) -> Entry<'_, HashedRow> {
        // Create the shards on first use.
        self.shards.resize_with(SHARD_COUNT, HashTable::new);
        // Select the shard by the middle bits, because hashbrown uses the lowest and highest bits.
        let table = &mut self.shards[(hash >> 32) as usize % SHARD_COUNT];
        // The lookup must ignore `INDEPENDENT_FLAG`, so set that bit in both the requested and the
        // stored hash.
        let hash = hash | INDEPENDENT_FLAG;
        let stored_hash = |stored: &HashedRow| stored.flagged_hash | INDEPENDENT_FLAG;
        table.entry(hash, |stored| stored_hash(stored) == hash, stored_hash)
    }

    /// Returns the login counts of every group at the Unix second `now_s`, indexed by the group's
    /// number. `groups` is the number of groups.
    pub(super) fn count(&mut self, now_s: u32, groups: usize) -> &[GroupCounts] {
        if !(self.cached_counts.as_of_s..self.cached_counts.rescan_at_s).contains(&now_s) {
            self.rebuild_counts(now_s);
        }

        // Subtract the rows that have expired since the last count.
        let cached_counts = &mut self.cached_counts;
        while let Some(earliest) = cached_counts.expiries.first_entry() {
            let (ends_s, group) = *earliest.key();
            if ends_s > now_s {
                break;
            }
            let expired_count = earliest.remove();
            cached_counts.groups[group as usize].active -= expired_count;
        }

        cached_counts.as_of_s = now_s;
        cached_counts.groups.resize(groups, GroupCounts::default());
        &cached_counts.groups
    }

    /// Renumbers the groups in which logins are counted: group `n` becomes `numbers[n]`.
    pub(super) fn renumber_groups(&mut self, new_group_numbers: &[u32]) {
        for HashedRow { row, .. } in self.shards.iter_mut().flatten() {
            row.group = new_group_numbers[row.group as usize];
        }
        self.rebuild_counts(self.cached_counts.as_of_s);
    }

    fn rebuild_counts(&mut self, as_of_s: u32) {
        self.cached_counts = CachedCounts {
            as_of_s,
            rescan_at_s: as_of_s.saturating_add(RESCAN_INTERVAL_S),
            ..CachedCounts::default()
        };
        for stored in self.shards.iter().flatten() {
            self.cached_counts.add(stored.row, 1);
        }
    }
}

impl CachedCounts {
    /// Adds a login to the counts if `delta` is 1, and subtracts it if `delta` is -1.
    fn add(&mut self, ActiveRow { ends_s, group }: ActiveRow, delta: i64) {
        let add = |count: &mut u64| *count = count.wrapping_add_signed(delta);
        if self.groups.len() <= group as usize {
            self.groups.resize(group as usize + 1, GroupCounts::default());
        }

        add(&mut self.groups[group as usize].total);
        if ends_s > self.as_of_s {
            add(&mut self.groups[group as usize].active);
            if ends_s < self.rescan_at_s {
                add(self.expiries.entry((ends_s, group)).or_default());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn incremental_counts_equal_a_full_recount_when_the_clock_moves_forward_or_back(
            steps in proptest::collection::vec(
                (0_u64..8, proptest::option::of((0_u32..12, 0_u32..3)), 0_u32..12),
                1..40,
            ),
        ) {
            let mut rows = ActiveRows::default();
            let mut model = [None; 8];
            let quarter_intervals_to_seconds = |quarters| quarters * RESCAN_INTERVAL_S / 4;

            for (hash, new, now) in steps {
                let new = new.map(|(ends, group)| {
                    ActiveRow { ends_s: quarter_intervals_to_seconds(ends), group }
                });
                let old = std::mem::replace(&mut model[hash as usize], new);
                prop_assert_eq!(rows.set(hash, new, now % 2 == 0), old);

                let mut expected = [GroupCounts::default(); 3];
                for row in model.iter().flatten() {
                    expected[row.group as usize].total += 1;
                    expected[row.group as usize].active +=
                        u64::from(row.ends_s > quarter_intervals_to_seconds(now));
                }
                prop_assert_eq!(rows.count(quarter_intervals_to_seconds(now), 3), expected);
            }
        }
    }
}
