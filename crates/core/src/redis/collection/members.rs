//! Reads and changes the members of a collection, and keeps its two trees consistent.
//!
//! An expired hash field stays in the trees until the sweep removes it. This module hides such
//! fields, so a million can expire at once without any command having to remove them.

use std::ops::Range;

use bytes::Bytes;

use super::tree::{Member, PageReader, Tree, Visit};
use super::{ABSOLUTE, Collection, bytes_of, digest_of, score_of};
use crate::budget::{Budget, Work};
use crate::ids::{Position, UnixMs};
use crate::limits;
use crate::redis::draft::{KeySource, Stop};
use crate::redis::number::SeededRandom;
use crate::redis::pattern::matches;
use crate::redis::row::{FieldEnds, KeyEnd, KeyType};

/// A step of a scan ends after about this many members or bytes.
const SCAN_MEMBERS: usize = 256;
const SCAN_BYTES: usize = 64 * 1024;

/// A view of a collection at a fixed time, which loads pages on demand.
pub(in crate::redis) struct Members<'a> {
    of: &'a mut Collection,
    reader: PageReader<'a>,
    now: UnixMs,
    is_changed: bool,
}

impl Collection {
    pub(in crate::redis) fn open<'a>(
        &'a mut self,
        source: &'a dyn KeySource,
        budget: &'a Budget,
        now: UnixMs,
    ) -> Members<'a> {
        let reader = PageReader { source, origin: self.origin.clone(), budget };
        Members { of: self, reader, now, is_changed: false }
    }
}

impl Members<'_> {
    pub fn len(&self) -> Result<usize, Stop> {
        Ok(self.of.members.len() - self.ended()?)
    }

    pub fn bytes(&self) -> usize {
        self.of.bytes
    }

    /// Returns the number of expired fields that have not been removed yet.
    pub fn ended(&self) -> Result<usize, Stop> {
        match self.of.field_ends {
            Some(ends) if ends.first <= self.now => self.rank(self.now.0 + 1, b""),
            _ => Ok(0),
        }
    }

    fn exists(&self, member: &Member) -> bool {
        self.of.kind != KeyType::Hash || !(1..=self.now.0).contains(&member.number)
    }

    fn order_of(&self, name: &[u8]) -> u64 {
        if self.of.origin.is_some() { digest_of(name) } else { 0 }
    }

    pub fn get(&self, name: &[u8]) -> Result<Option<&Member>, Stop> {
        let (_, found) = self.of.members.seek(&self.reader, (self.order_of(name), name))?;
        Ok(found.filter(|member| self.exists(member)))
    }

    pub fn has(&self, name: &[u8]) -> Result<bool, Stop> {
        Ok(self.get(name)?.is_some())
    }

    pub fn value(&self, field: &[u8]) -> Result<Option<&Bytes>, Stop> {
        Ok(self.get(field)?.map(|field| &field.value))
    }

    pub fn score(&self, name: &[u8]) -> Result<Option<f64>, Stop> {
        Ok(self.get(name)?.map(|member| score_of(member.number)))
    }

    /// Returns all members sorted by name, or in list order for a list.
    pub fn all(&self) -> Result<Vec<&Member>, Stop> {
        let mut all = self.range(0..self.of.members.len())?;
        all.retain(|member| self.exists(member));
        all.sort_by_key(|member| &member.name);
        Ok(all)
    }

    /// Returns the list elements at `indexes`.
    pub fn range(&self, indexes: Range<usize>) -> Result<Vec<&Member>, Stop> {
        self.of.members.range(&self.reader, indexes)
    }

    /// Visits the elements of a list from one end.
    pub fn walk<'m>(&'m self, reverse: bool, visit: Visit<'_, 'm>) -> Result<(), Stop> {
        self.of.members.walk(&self.reader, 0..usize::MAX, reverse, visit)
    }

    /// Returns the number of members that sort before `(order, name)` in the `ordered` tree.
    pub fn rank(&self, order: u64, name: &[u8]) -> Result<usize, Stop> {
        Ok(self.of.ordered.seek(&self.reader, (order, name))?.0)
    }

    /// Returns the members at `ranks` in the `ordered` tree.
    pub fn ranked(&self, ranks: Range<usize>) -> Result<Vec<&Member>, Stop> {
        self.of.ordered.range(&self.reader, ranks)
    }

    /// Returns the lowest and the highest order in the `ordered` tree.
    pub fn extremes(&self) -> Result<Option<(u64, u64)>, Stop> {
        let Some(last) = self.of.ordered.len().checked_sub(1) else { return Ok(None) };
        Ok(Some((self.ranked(0..1)?[0].order, self.ranked(last..last + 1)?[0].order)))
    }

    /// Returns one batch of a scan and the next cursor. An inline collection is a single batch.
    pub fn scan(&self, cursor: u64, pattern: Option<&Bytes>) -> Result<(Vec<&Member>, u64), Stop> {
        let tree = &self.of.members;
        let reader = &self.reader;
        let from = if reader.origin.is_some() { tree.seek(reader, (cursor, b""))?.0 } else { 0 };
        let mut found = Vec::<&Member>::new();
        let mut bytes = 0;
        let mut next = 0;
        tree.walk(reader, from..usize::MAX, false, &mut |_, member| {
            let is_full = found.len() >= SCAN_MEMBERS || bytes >= SCAN_BYTES;
            // A cursor can't point between names with the same digest.
            if is_full && found.last().is_some_and(|last| last.order < member.order) {
                next = member.order;
                return false;
            }
            bytes += bytes_of(self.of.kind, member);
            found.push(member);
            true
        })?;
        let fits = |name| pattern.is_none_or(|pattern| matches(pattern, name, reader.budget));
        found.retain(|member| self.exists(member) && fits(&member.name));
        reader.pay(Work::built(found.len()))?;
        Ok((found, next))
    }

    /// Picks up to `count` random members. A negative `count` picks exactly `-count`, with repeats.
    pub fn choose(&self, seed: u64, count: i64) -> Result<Vec<&Member>, Stop> {
        let len = self.len()?;
        let most = if count < 0 && len > 0 { limits::KEY_CHOICES_MAX } else { len };
        let wanted = most.min(count.unsigned_abs() as usize);
        if count < 0 && self.ended()? > len && wanted > len {
            // Most random picks would hit an expired field.
            let all = self.all()?;
            let indexes = SeededRandom(seed).indexes(len, true);
            return Ok(indexes.take(wanted).filter_map(|at| all.get(at).copied()).collect());
        }
        let mut indexes = SeededRandom(seed).indexes(self.of.members.len(), count < 0);
        let mut chosen = Vec::new();
        while chosen.len() < wanted
            && let Some(at) = indexes.next()
        {
            chosen.extend(self.range(at..at + 1)?.into_iter().filter(|it| self.exists(it)));
        }
        Ok(chosen)
    }

    /// Returns a deep copy that shares no pages with this collection.
    pub fn copy(&self) -> Result<Collection, Stop> {
        let members = self.range(0..self.of.members.len())?.into_iter().cloned();
        let twins = self.ranked(0..self.of.ordered.len())?.into_iter().cloned();
        let ordered = Tree::of(twins.collect());
        let field_ends = self.of.field_ends;
        Ok(Collection { ordered, field_ends, ..Collection::of(self.of.kind, members) })
    }

    /// Adds or replaces a member, and returns whether it is new.
    pub fn put(&mut self, member: Member) -> Result<bool, Stop> {
        self.put_with(member.twin(), member)
    }

    /// Adds or replaces a field whose expiry was set at the position `set`.
    pub fn put_field(
        &mut self,
        field: (Bytes, Bytes),
        end: KeyEnd,
        set: Position,
    ) -> Result<bool, Stop> {
        let field = Member { number: end.at.0, ..Member::field(field) };
        let value = if end.set == set { Bytes::new() } else { ABSOLUTE };
        self.put_with(field.twin().map(|twin| Member { value, number: set.0, ..twin }), field)
    }

    fn put_with(&mut self, twin: Option<Member>, mut new: Member) -> Result<bool, Stop> {
new.order = self.order_of(&new.name);
self.is_changed = true;
        self.of.bytes += bytes_of(self.of.kind, &new);
        let number = new.number;
        let old = self.of.members.put(&self.reader, None, new)?;
        let keeps_twin = old.as_ref().is_some_and(|old| old.number == number);
        if let Some(old) = &old {
            self.forget(old, keeps_twin)?;
        }
        if let Some(twin) = twin.filter(|_| !keeps_twin) {
            self.of.ordered.put(&self.reader, None, twin)?;
        }
        Ok(old.is_none_or(|old| !self.exists(&old)))
    }

    /// Removes a member, and returns whether it existed. Also removes an expired field, which would
    /// otherwise reappear if the clock were set back.
    pub fn remove(&mut self, name: &[u8]) -> Result<bool, Stop> {
        let key = (self.order_of(name), name);
        let Some(old) = self.of.members.take(&self.reader, key)? else { return Ok(false) };
        self.forget(&old, false)?;
        Ok(self.exists(&old))
    }

    /// Removes members, and returns how many of them existed.
    pub fn remove_all<'n>(
        &mut self,
        names: impl IntoIterator<Item = &'n Bytes>,
    ) -> Result<usize, Stop> {
        names.into_iter().map(|name| self.remove(name).map(usize::from)).sum()
    }

    /// Updates the size and the `ordered` tree after a member was removed from `members`.
    fn forget(&mut self, old: &Member, keeps_twin: bool) -> Result<(), Stop> {
        self.is_changed = true;
        self.of.bytes -= bytes_of(self.of.kind, old);
        if old.number > 0 && !keeps_twin {
            self.of.ordered.take(&self.reader, (old.number, &old.name))?;
        }
        Ok(())
    }

    /// Inserts an element into a list.
    pub fn insert(&mut self, index: usize, value: &Bytes) -> Result<(), Stop> {
        let new = Member::element(value.clone());
        self.is_changed = true;
        self.of.bytes += bytes_of(self.of.kind, &new);
        self.of.members.put(&self.reader, Some(index), new).map(drop)
    }

    /// Removes elements of a list, and returns them.
    pub fn drain(&mut self, indexes: Range<usize>) -> Result<Vec<Bytes>, Stop> {
        let removed = self.of.members.remove(&self.reader, indexes)?;
        removed.into_iter().map(|old| self.forget(&old, false).map(|()| old.value)).collect()
    }

    /// Replaces all members. The old ones cost nothing, because the sweep removes their pages.
    pub fn replace(&mut self, members: Vec<Member>) {
        *self.of = Collection::of(self.of.kind, members);
self.reader.origin = None;
self.is_changed = true;
    }

    /// Updates the field expiry bounds, and returns whether anything changed. Call it after all
    /// changes.
    pub fn finish(&mut self) -> Result<bool, Stop> {
        if self.is_changed && self.of.kind == KeyType::Hash {
            let all_end = self.of.ordered.len() == self.of.members.len();
            self.of.field_ends = self.extremes()?.map(|(first, last)| FieldEnds {
                first: UnixMs(first),
                last: all_end.then_some(UnixMs(last)),
            });
        }
        Ok(self.is_changed)
    }
}
