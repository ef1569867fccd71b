//! The row of a record, and its index entries.
//!
//! ```text
//!   record ──► one entry for each index key
//!          ──► one in the expiry index, for when it is no longer needed
//!          ──► one by its expiry, if it is then kept for collection
//!          ──► one in the index by subject for each of its subject, session and family
//! ```
//!
//! The entries depend only on the row. Code that changes the row must change them in the same
//! command. No other code changes them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::{Precondition, RecordRoots};
use crate::context::level::Level;
use crate::context::subject_index::NameDigest;
use crate::ids::{DurationMs, FamilyId, KeyDigest, Position, RecordKind, TenantId, UnixMs};
use crate::limits;
use crate::revocation::roots::{Roots, RootsOwner};
use crate::rows::keys;

/// The stored data of a record.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "RecordRow")]
pub(crate) struct RecordRow {
    /// Empty once the record is consumed: the winner's reply then contains the value.
    pub(crate) value: Bytes,
    /// The number of writes: 1 for a new record.
    pub(crate) version: u64,
    pub(crate) created: Position,
    pub(crate) created_at: UnixMs,
    /// The position that cutoffs are compared with: never after `created`.
    pub(crate) origin: Position,
    pub(crate) authenticated_at: Option<Position>,
    pub(crate) expires_at: Option<UnixMs>,
    /// Whether reads return it after its expiry.
    pub(crate) keep: bool,
    /// Its index keys, ascending.
    pub(crate) index: Vec<IndexKey>,
    pub(crate) roots: RecordRoots,
    /// The position since which it has these roots. A session or family that was created later with
    /// the same id is a different one.
    pub(crate) rooted: Position,
    /// The family that it belongs to, or that was created from it.
    pub(crate) family: Option<FamilyId>,
    /// Sorted by name.
    pub(crate) preconditions: Vec<Precondition>,
    /// When it was consumed. Since then it is a tombstone.
    pub(crate) consumed_at: Option<UnixMs>,
    /// Whether it was deleted, and is only kept because it was consumed.
    pub(crate) deleted: bool,
    /// Whether the consumer left the value for later reads.
    pub(crate) value_kept: bool,
    /// Its idle lifetime. `expires_at` is then the end without further use.
    pub(crate) idle: Option<DurationMs>,
    /// When it expires even if it is used. Only set with an idle lifetime.
    pub(crate) last: Option<UnixMs>,
    /// Position of the command that gave its end, if that was before `rooted`. This and the next
    /// two fields are only needed when the clock is set back.
    pub(crate) end_set: Option<Position>,
    /// Whether the caller gave the end as a time by its own clock, not as a lifetime.
    pub(crate) is_end_absolute: bool,
    /// When its idle lifetime was restarted, if `last` has cut that short. Otherwise the time
    /// follows from `expires_at`.
    pub(crate) renewed_at: Option<UnixMs>,
}

/// An additional key for finding a record.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct IndexKey {
    pub(crate) digest: KeyDigest,
    /// The position since which the record has it. Cuts on the key are compared with it.
    pub(crate) since: Position,
}

impl RecordRow {
    /// Asserts the invariants of the row.
    pub(crate) fn check(&self) {
        assert!(self.origin <= self.created, "an origin can't come after what it made");
        assert!(self.index.len() <= limits::INDEX_KEYS_MAX);
        assert!(self.index.is_sorted_by(|a, b| a.digest < b.digest), "index keys are unique");
        let handed_out = self.consumed_at.is_some() && !self.value_kept;
        assert!(!handed_out || self.value.is_empty(), "a value is handed out once");
        assert!(!self.deleted || self.consumed_at.is_some(), "only tombstones are kept deleted");
        let ends = self.roots.is_empty()
            || self.expires_at.is_some() && (self.idle.is_none() || self.last.is_some());
        assert!(ends, "cutoffs would be forgotten before it");
    }

    /// Returns its roots as if it were a login. Use [`super::logins::stored_roots`] instead.
    pub(super) fn roots(&self) -> Roots<'_> {
        Roots {
            itself: RootsOwner::Record,
            subject: self.roots.subject.as_ref(),
            client: self.roots.client.as_ref(),
            device: self.roots.device.as_ref(),
            session: self.roots.session.as_ref(),
            family: self.roots.family,
            grant: self.roots.grant.as_ref(),
            origin: self.origin,
            created: self.rooted,
            authenticated_at: self.authenticated_at,
            cut_by_restore: false,
        }
    }

    /// Whether it lasts until it is deleted, like a registered client. A record with an end, a root
    /// or a family can stand for a login, so it never returns from a backup.
    pub(crate) fn is_lasting(&self) -> bool {
        self.expires_at.is_none() && self.roots.is_empty() && self.family.is_none()
    }

    /// When the row can be removed; `None`: never by itself.
    ///
    /// The store remembers that a record was consumed as long as the record would have existed, and
    /// one retention longer.
    pub(crate) fn forgotten_at(&self) -> Option<UnixMs> {
        let expires_at = self.expires_at;
        match self.consumed_at {
            Some(at) => {
                let life = expires_at.unwrap_or_else(|| at.plus(limits::RECORD_LIFETIME_MAX));
                Some(life.max(at).plus(limits::RETENTION))
            }
            None if !self.keep => expires_at.map(|at| at.plus(limits::RETENTION)),
            None if self.roots.is_empty() => None,
            None => expires_at.map(|at| at.plus(limits::RECORD_KEPT_MAX)),
        }
    }

    /// The idle lifetime and a quarter more, so that not every use needs a write.
    fn idle_span(&self) -> Option<DurationMs> {
        self.idle.map(|idle| DurationMs(idle.0 + idle.0 / 4))
    }

    /// Restarts the idle lifetime, if there is one.
    pub(crate) fn renew(&mut self, now: UnixMs, level: Level) {
        if let Some(span) = self.idle_span() {
            let idle_end = now.plus(span);
            self.expires_at = Some(self.last.map_or(idle_end, |last| idle_end.min(last)));
            let is_cut_short = self.expires_at == self.last;
            self.renewed_at =
                (is_cut_short && level >= Level::OF_EXACT_CLOCK_CORRECTION).then_some(now);
        }
    }

    /// When the idle lifetime was restarted, if there is one and the row shows it.
    pub(crate) fn last_renewal(&self) -> Option<UnixMs> {
        let idle_end = self.expires_at.filter(|_| self.expires_at != self.last);
        self.renewed_at.or(idle_end.zip(self.idle_span()).map(|(end, span)| end.minus(span)))
    }

    /// Whether a use at `now` must be written: otherwise the record might expire before its idle
    /// lifetime has passed.
    pub(crate) fn to_renew(&self, now: UnixMs) -> bool {
        let (Some(idle), Some(ends_at)) = (self.idle, self.expires_at) else { return false };
        now < ends_at && ends_at < now.plus(idle) && self.last.is_none_or(|last| ends_at < last)
    }

    pub(crate) fn expired(&self, now: UnixMs) -> bool {
        self.expires_at.is_some_and(|at| now >= at)
    }

    /// The family to whose subject it belongs: its root or, if no root leads to a subject, the
    /// family that it is about.
    pub(crate) fn owning_family(&self) -> Option<FamilyId> {
        let RecordRoots { subject, session, family, .. } = &self.roots;
        family.or(self.family.filter(|_| subject.is_none() && session.is_none()))
    }

    /// The names under which the index by subject lists it.
    pub(crate) fn names(&self) -> Vec<NameDigest> {
        let RecordRoots { subject, session, .. } = &self.roots;
        let names = [
            subject.as_ref().map(NameDigest::of_subject),
            session.as_ref().map(NameDigest::of_session),
            self.owning_family().map(NameDigest::of_family),
        ];
        names.into_iter().flatten().collect()
    }

    /// Returns the keys of its entries in all other indexes.
    pub(crate) fn entries(
        &self,
        id: &TenantId,
        kind: &RecordKind,
        key: &KeyDigest,
    ) -> Vec<Vec<u8>> {
        let index = self.index.iter();
        let mut entries: Vec<_> =
            index.map(|index| keys::record::indexed(id, kind, &index.digest, key)).collect();
        if let Some(at) = self.forgotten_at() {
            entries.push(keys::expiry(at, &keys::record(id, kind, key)));
        }
        if let (Some(at), true, None) = (self.expires_at, self.keep, self.consumed_at) {
            entries.push(keys::record::kept(id, kind, at, key));
        }
        entries
    }
}
