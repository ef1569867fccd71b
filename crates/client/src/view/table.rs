//! A hash table that one task writes while any number of others read. Readers never wait.
//!
//! The table consists of two arrays with one element per slot:
//!
//! - `tags` holds one byte of each key's hash. It is small enough for the CPU cache.
//! - `rows` holds the keys and values. A row takes half a cache line, and is written only once.
//!
//! As in a Swiss table, a lookup compares a group of eight tags at once, and reads only the rows
//! whose tag matches. A key's top 64 bits choose the first group, and its next byte gives the tag.
//!
//! Looking up an absent key causes no CPU cache miss, and looking up a present key causes one. An
//! update writes a new row later in the probe sequence, and then marks the old row as replaced. So
//! a concurrent reader always finds either the old or the new row. The slots of replaced rows are
//! reclaimed when the table is full and gets rebuilt.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use jeton_types::access::RevocationMark;
use jeton_types::ids::{Position, UnixMs};
use jeton_types::reply::RevocationCause;

/// The number of slots in a group. The one-byte hash tags of a group share one `u64`.
const GROUP_SIZE: usize = 8;
/// The denominator of the maximum load factor, which keeps probe sequences short.
const LOAD_FACTOR_DENOMINATOR: usize = 16;
/// The numerator of the maximum load factor.
const LOAD_FACTOR_NUMERATOR: usize = 13;
/// The tag of a free slot.
const FREE: u8 = 0;
/// The tag of a slot whose row was replaced.
const REPLACED: u8 = 1;

/// A table entry: the latest revocation for one key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Row {
    /// The key's hash, of which only the top 72 bits are stored.
    pub key: u128,
    /// The log position of the revocation. Of two rows for one key, the higher position wins.
    pub position: Position,
    /// The time of the revocation.
    pub at: UnixMs,
    /// When the entry expires. The stored value is rounded up to a second.
    pub expires_at: UnixMs,
    /// The cause of the revocation, or `None` if it was lifted.
    pub cause: Option<RevocationCause>,
}

impl Row {
    fn mark(&self) -> Option<RevocationMark> {
        self.cause.map(|cause| RevocationMark { cause, position: self.position, at: self.at })
    }
}

/// A [`Row`] packed into 28 bytes, so that more of the table fits into the CPU cache.
struct PackedRow {
    key: [u8; 9],
    cause: Option<RevocationCause>,
    /// The log position needs all 64 bits, because a restored cluster continues from a far higher
    /// position.
    position: [u8; 8],
    at: [u8; 6],
    expires_at: UnixSeconds,
}

impl PackedRow {
    fn pack(row: &Row) -> Self {
        Self {
            key: truncate_key(row.key),
            cause: row.cause,
            position: row.position.0.to_le_bytes(),
            at: pack_timestamp(row.at.0),
            expires_at: UnixSeconds::round_up(row.expires_at),
        }
    }

    fn unpack(&self) -> Row {
        let mut key = [0; 16];
        key[..self.key.len()].copy_from_slice(&self.key);
        Row {
            key: u128::from_be_bytes(key),
            position: Position(u64::from_le_bytes(self.position)),
            at: UnixMs(unpack_timestamp(self.at)),
            expires_at: self.expires_at.to_unix_ms(),
            cause: self.cause,
        }
    }
}

/// Returns the 72 bits of a key that are stored and compared.
fn truncate_key(key: u128) -> [u8; 9] {
    let [a, b, c, d, e, f, g, h, i, ..] = key.to_be_bytes();
    [a, b, c, d, e, f, g, h, i]
}

/// Truncates a timestamp to its low six bytes, which cover 8,900 years.
fn pack_timestamp(ms: u64) -> [u8; 6] {
    let [a, b, c, d, e, f, ..] = ms.to_le_bytes();
    [a, b, c, d, e, f]
}

fn unpack_timestamp([a, b, c, d, e, f]: [u8; 6]) -> u64 {
    u64::from_le_bytes([a, b, c, d, e, f, 0, 0])
}

/// A Unix time in seconds, which saturates in the year 2106.
struct UnixSeconds([u8; 4]);

impl UnixSeconds {
    fn round_up(at: UnixMs) -> Self {
        Self(u32::try_from(at.0.div_ceil(1_000)).unwrap_or(u32::MAX).to_le_bytes())
    }

    fn to_unix_ms(&self) -> UnixMs {
        match u32::from_le_bytes(self.0) {
            u32::MAX => UnixMs(u64::MAX),
            second => UnixMs(u64::from(second) * 1_000),
        }
    }
}

/// A row that is aligned within a cache line, so that reading it causes at most one cache miss.
#[derive(Default)]
#[repr(align(32))]
struct AlignedRow(OnceLock<PackedRow>);

const _: () = assert!(size_of::<AlignedRow>() == 32);

/// A hash table with one writer, whose readers never wait.
pub(super) struct Table {
    tags: Box<[AtomicU64]>,
    rows: Box<[AlignedRow]>,
    /// The number of occupied slots, including those of replaced rows.
    occupied_slots: AtomicU64,
    /// The number of revocations in force.
    len: AtomicU64,
}

impl Table {
    /// Creates a table with capacity for `rows`, plus 25 % headroom.
    pub(super) fn with_capacity(rows: usize) -> Self {
        let rows = rows + rows / 4 + GROUP_SIZE;
        let groups = (rows * LOAD_FACTOR_DENOMINATOR / LOAD_FACTOR_NUMERATOR).div_ceil(GROUP_SIZE);
        Self {
            tags: (0..groups).map(|_| AtomicU64::new(0)).collect(),
            rows: (0..groups * GROUP_SIZE).map(|_| AlignedRow::default()).collect(),
            occupied_slots: AtomicU64::new(0),
            len: AtomicU64::new(0),
        }
    }

    /// Builds a new table with spare capacity for `additional` rows. It contains the rows for which
    /// `keep` returns true, except for lifted suspensions.
    pub(super) fn rebuild(&self, additional: usize, keep: impl Fn(&Row) -> bool) -> Self {
        let retained_rows = || self.rows().filter(|row| row.cause.is_some() && keep(row));
        let table = Self::with_capacity(retained_rows().count() + additional);
        retained_rows().for_each(|row| table.set(row));
        table
    }

    /// Returns the current row of each key. Skips the old rows that updates have left behind.
    pub(super) fn rows(&self) -> impl Iterator<Item = Row> {
        let slots = self.tags.iter().enumerate().flat_map(|(group, tags)| {
            let tags = tags.load(Ordering::Acquire).to_le_bytes();
            tags.into_iter()
                .enumerate()
                .map(move |(offset, tag)| (group * GROUP_SIZE + offset, tag))
        });
        // Skip the slots whose tag is `FREE` (0) or `REPLACED` (1).
        let rows = slots.filter(|(_, tag)| *tag > REPLACED);
        rows.filter_map(|(slot, _)| self.rows[slot].0.get()).map(PackedRow::unpack)
    }

    /// Returns whether `additional` rows fit.
    pub(super) fn has_capacity(&self, additional: usize) -> bool {
        let occupied_slots =
            usize::try_from(self.occupied_slots.load(Ordering::Relaxed)).unwrap_or(usize::MAX);
        occupied_slots.saturating_add(additional)
            <= self.rows.len() * LOAD_FACTOR_NUMERATOR / LOAD_FACTOR_DENOMINATOR
    }

    /// Inserts or replaces a key's row, unless the stored row has a higher position. Only one task
    /// may call this, and the table must have free capacity.
    pub(super) fn set(&self, row: Row) {
        let existing = self.find_slot(row.key);
        if existing.is_some_and(|(_, existing)| existing.position > row.position) {
            return;
        }

        debug_assert!(self.has_capacity(1));
        let free_slot = self.groups_in_probe_order(row.key).find_map(|(group, tags)| {
            let offset = tags.to_le_bytes().into_iter().position(|tag| tag == FREE)?;
            Some(group * GROUP_SIZE + offset)
        });
        // The maximum load factor guarantees a free slot.
        let Some(free_slot) = free_slot else { return };

        // This can't fail: there is one writer, and each slot is written once.
        let _ = self.rows[free_slot].0.set(PackedRow::pack(&row));
        self.set_tag(free_slot, hash_tag(row.key));
        self.occupied_slots.fetch_add(1, Ordering::Relaxed);

        // Retire the old row only after the new row is visible, so that readers always find a row.
        let was_in_force = existing.is_some_and(|(_, existing)| existing.cause.is_some());
        if let Some((slot, _)) = existing {
            self.set_tag(slot, REPLACED);
        }

        let is_in_force = row.cause.is_some();
        if is_in_force && !was_in_force {
            self.len.fetch_add(1, Ordering::Relaxed);
        } else if was_in_force && !is_in_force {
            self.len.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn set_tag(&self, slot: usize, tag: u8) {
        let group = &self.tags[slot / GROUP_SIZE];
        let mut tags = group.load(Ordering::Relaxed).to_le_bytes();
        tags[slot % GROUP_SIZE] = tag;
        group.store(u64::from_le_bytes(tags), Ordering::Release);
    }

    /// Returns the revocation for `key`, unless it was lifted or has expired by the time `now`.
    pub(super) fn find(&self, key: u128, now: UnixMs) -> Option<RevocationMark> {
        self.find_slot(key).filter(|(_, row)| now < row.expires_at).and_then(|(_, row)| row.mark())
    }

    /// Returns the index and the tags of each group, in the linear probing order for `key`.
    fn groups_in_probe_order(&self, key: u128) -> impl Iterator<Item = (usize, u64)> {
        // Scale the key's upper 64 bits to a group index, which avoids a division.
        let group_count = self.tags.len();
        let first_group = (((key >> 64) * group_count as u128) >> 64) as usize;
        let groups = (first_group..group_count).chain(0..first_group);
        groups.map(|group| (group, self.tags[group].load(Ordering::Acquire)))
    }

    /// Returns a key's slot index and row.
    fn find_slot(&self, key: u128) -> Option<(usize, Row)> {
        let stored_key = truncate_key(key);
        // Repeat the key's tag in all eight bytes. XOR then turns every matching tag into zero.
        let repeated_tag = ONE_IN_EACH_BYTE * u64::from(hash_tag(key));

        for (group, tags) in self.groups_in_probe_order(key) {
            let mut candidates = zero_byte_mask(tags ^ repeated_tag);
            while candidates != 0 {
                // Each candidate sets the top bit of its byte: bit 23 means slot 2 of the group.
                let slot = group * GROUP_SIZE + candidates.trailing_zeros() as usize / 8;
                if let Some(row) = self.rows[slot].0.get()
                    && row.key == stored_key
                {
                    return Some((slot, row.unpack()));
                }
                // Clear the lowest set bit, to move on to the next candidate.
                candidates &= candidates - 1;
            }

            // This group has a free slot, so the key can't have overflowed into a later group.
            if zero_byte_mask(tags) != 0 {
                return None;
            }
        }
        None
    }

    /// Returns the number of revocations in force.
    pub(super) fn len(&self) -> u64 {
        self.len.load(Ordering::Relaxed)
    }

    /// Returns the table's size in bytes.
    pub(super) fn bytes(&self) -> u64 {
        (size_of_val(&*self.tags) + size_of_val(&*self.rows)) as u64
    }
}

/// A `u64` in which every byte has the value 1.
const ONE_IN_EACH_BYTE: u64 = u64::from_le_bytes([1; GROUP_SIZE]);

/// Returns a mask that has the top bit set for each zero byte of `word`. Bytes above a zero byte
/// can be false positives. So callers either verify each match, or test only whether the mask is
/// nonzero.
fn zero_byte_mask(word: u64) -> u64 {
    word.wrapping_sub(ONE_IN_EACH_BYTE) & !word & (ONE_IN_EACH_BYTE << 7)
}

/// Returns a key's tag, from bits that don't determine its slot. Its top bit is always set, so it
/// is never `FREE` or `REPLACED`.
fn hash_tag(key: u128) -> u8 {
    (key >> 56) as u8 | 0x80
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn row(key: u128, position: u64, in_force: bool) -> Row {
        let at = UnixMs(position);
        let position = Position(position);
        let cause = in_force.then_some(RevocationCause::Token);
        Row { key, position, at, expires_at: UnixMs(4_000_000_000_000), cause }
    }

    #[test]
    fn table_behaves_like_a_hash_map() {
        // Insert and remove keys with colliding slots and tags many times.
        let key = |n: u128| (n % 3) << 126 | n << 64 | (n % 5) << 56;
        let keys: Vec<u128> = (0..40).map(key).collect();
        let mut table = Table::with_capacity(0);
        let mut map = HashMap::new();
        let mut random = 7_u64;

        for position in 1..5_000 {
            // A linear congruential generator keeps the test deterministic.
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let key = keys[(random >> 33) as usize % keys.len()];
            let in_force = random >> 63 == 0;

            if !table.has_capacity(1) {
                table = table.rebuild(1, |_| true);
            }
            table.set(row(key, position, in_force));
            if in_force {
                map.insert(key, position)
            } else {
                map.remove(&key)
            };
            assert_eq!(table.len(), map.len() as u64);
        }

        for key in keys {
            let found_position = table.find(key, UnixMs(0)).map(|mark| mark.position.0);
            assert_eq!(found_position, map.get(&key).copied());
        }
    }

    #[test]
    fn row_round_trips_with_its_expiry_rounded_up() {
        let table = Table::with_capacity(0);
        // Positions can get this high in a cluster that has been restored a few times.
        let position = Position(u64::MAX - 1);
        let at = UnixMs(1_792_000_000_123);
        let cause = Some(RevocationCause::Cutoff);
        let exact_expiry = UnixMs(1_792_000_000_999);
        let rounded_expiry = UnixMs(1_792_000_001_000);

        for (key, expires_at, expected) in
            [(1 << 56, UnixMs(u64::MAX), UnixMs(u64::MAX)), (2 << 56, exact_expiry, rounded_expiry)]
        {
            table.set(Row { key, position, at, expires_at, cause });
            let row = table.rows().find(|row| row.key == key).unwrap();
            assert_eq!(
                (row.position, row.at, row.expires_at, row.cause),
                (position, at, expected, cause)
            );
        }
    }

    #[test]
    fn older_row_does_not_overwrite_a_newer_row() {
        let table = Table::with_capacity(0);
        let key = 1 << 56;
        table.set(row(key, 9, false));
        table.set(row(key, 8, true));
        assert!(table.find(key, UnixMs(0)).is_none());

        table.set(row(key, 10, true));
        table.set(row(key, 9, false));
        assert_eq!(table.find(key, UnixMs(0)).map(|mark| mark.position), Some(Position(10)));
        assert_eq!(table.len(), 1);
    }
}
