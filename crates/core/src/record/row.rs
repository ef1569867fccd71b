//! The row of a record, and its index entries.
//!
//! A record's *roots* are the subject, client, device, session, family and grant that it ends with.
//! The row stores three positions in the log:
//!
//! ```text
//!  position  event                            origin  created  last_write
//!  10        the user's password is checked
//!  20        put, with authenticated_at = 10  10      20       20
//!  30        another put under the same key   10      20       30
//! ```
//!
//! A revocation of the subject applies if it is later than `origin`. `created` distinguishes the
//! record from others that have used its key. `last_write` advances with each put, and with each
//! update that changes a field. The roots were active at that position.
//!
//! A record has an index entry for each of its index keys, and an entry in the expiry index for the
//! time when the sweep may remove it. If the record is kept after its expiry, another entry lets
//! `CollectExpired` find it. The subject index lists the record under its subject, session and
//! family.
//!
//! The entries depend only on the row. Code that changes the row must change them in the same
//! command. No other code changes them.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::{Precondition, RecordRoots};
use crate::context::level::Level;
use crate::context::subject_index::NameDigest;
use crate::ids::{DurationMs, FamilyId, KeyDigest, Position, RecordKind, TenantId, UnixMs};
use crate::limits;
use crate::reply::RevokedBy;
use crate::revocation::predicate::{self, MatchedFields};
use crate::revocation::roots::{Roots, RootsOwner};
use crate::rows::keys;
use crate::tenant::Tenant;

/// The stored data of a record.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename = "RecordRow")]
pub(crate) struct RecordRow {
    /// The record's value. Consuming the record moves the value into the consumer's reply, and
    /// leaves this field empty unless `value_kept` is set.
    pub(crate) value: Bytes,
    /// The number of writes: 1 for a new record.
    pub(crate) version: u64,
    pub(crate) created: Position,
    pub(crate) created_at: UnixMs,
    /// The record's origin: a cutoff only revokes the record if the cutoff has a later position.
    /// The origin is never after `created`.
    pub(crate) origin: Position,
    /// The log position at which the user authenticated, if known.
    pub(crate) authenticated_at: Option<Position>,
    pub(crate) expires_at: Option<UnixMs>,
    /// Whether reads still return the record after it has expired.
    pub(crate) keep: bool,
    /// The record's index keys, in ascending order.
    pub(crate) index: Vec<IndexKey>,
    pub(crate) roots: RecordRoots,
    /// The position of the latest put, or update of a field. A session or family that is created
    /// after this position is not a root of the record, even if it reuses a root's id.
    #[serde(rename = "rooted")]
    pub(crate) last_write: Position,
    /// The family that the record belongs to, or that was created from the record.
    ///
    /// Unlike `roots.family`, revoking this family does not revoke the record.
    pub(crate) family: Option<FamilyId>,
    /// The record's preconditions, sorted by name.
    pub(crate) preconditions: Vec<Precondition>,
    /// When the record was consumed and became a tombstone.
    pub(crate) consumed_at: Option<UnixMs>,
    /// Whether the record was deleted, and remains only as the tombstone of its consumption.
    pub(crate) deleted: bool,
    /// Whether the caller that consumed the record asked to keep its value readable.
    pub(crate) value_kept: bool,
    /// The record's idle lifetime. If it is set, `expires_at` is the time at which the record
    /// expires unless it is used again.
    pub(crate) idle: Option<DurationMs>,
    /// The time at which the record expires even if it is used continually. Only set if the record
    /// has an idle lifetime.
    #[serde(rename = "last")]
    pub(crate) absolute_expiry: Option<UnixMs>,
    /// The position of the command that set the expiry, or `None` if that position equals
    /// `last_write`. This field, `is_end_absolute` and `renewed_at` are only needed to correct the
    /// expiry when the clock is set back.
    #[serde(rename = "end_set")]
    pub(crate) expiry_write: Option<Position>,
    /// Whether the caller gave the record's expiry as an absolute timestamp rather than as a
    /// duration.
    pub(crate) is_end_absolute: bool,
    /// When the idle lifetime was last restarted. It is only stored if the absolute expiry has
    /// capped `expires_at`, because otherwise it can be computed from `expires_at`.
    pub(crate) renewed_at: Option<UnixMs>,
    /// Set if the caller has marked the record as a login or as an anonymous session.
    pub(crate) login: Option<LoginMark>,
}

/// The additional data of a record that is marked as a login.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct LoginMark {
    /// The owner's last known IP address.
    pub(crate) ip: Option<Arc<str>>,
    /// Whether the record is a session in which no user is logged in.
    pub(crate) anonymous: bool,
    /// The predicate (a revocation by IP address, for example) that has revoked the record. Only
    /// set once the predicate's background sweep has reached the record.
    pub(crate) revoked: Option<RevokedBy>,
}

/// An additional key for finding a record.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct IndexKey {
    pub(crate) digest: KeyDigest,
    /// The position at which the record got this index key. A bulk deletion by the key only affects
    /// the record if the deletion has a later position.
    pub(crate) since: Position,
}

impl RecordRow {
    /// Asserts the invariants of the row.
    pub(crate) fn check(&self) {
        assert!(self.origin <= self.created, "a record's origin must not follow its creation");
        assert!(self.index.len() <= limits::INDEX_KEYS_MAX);
        assert!(self.index.is_sorted_by(|a, b| a.digest < b.digest), "index keys are unique");

        let is_value_taken = self.consumed_at.is_some() && !self.value_kept;
        assert!(!is_value_taken || self.value.is_empty(), "a consumed record has no value");
        assert!(!self.deleted || self.consumed_at.is_some(), "only tombstones are marked deleted");

        let has_bounded_lifetime = self.roots.is_empty()
            || self.expires_at.is_some() && (self.idle.is_none() || self.absolute_expiry.is_some());
        assert!(has_bounded_lifetime, "a record with roots must not outlive their cutoffs");
    }

    /// Returns the record's roots, assuming that the record represents a login. Not every record
    /// does, so callers should use [`super::logins::stored_roots`].
    pub(super) fn roots(&self) -> Roots<'_> {
        Roots {
            owner: RootsOwner::Record,
            subject: self.roots.subject.as_ref(),
            client: self.roots.client.as_ref(),
            device: self.roots.device.as_ref(),
            session: self.roots.session.as_ref(),
            family: self.roots.family,
            grant: self.roots.grant.as_ref(),
            origin: self.origin,
            created: self.last_write,
            authenticated_at: self.authenticated_at,
            is_revoked_by_restore: false,
        }
    }

    /// Returns the fields that predicates match. Returns `None` unless the record is marked as a
    /// login and has an owner, because predicates apply to no other records.
    pub(crate) fn matched_fields(&self) -> Option<MatchedFields<'_>> {
        Some(MatchedFields {
            ip: self.login.as_ref()?.ip.as_deref(),
            subject: self.roots.subject.as_ref()?,
            client: self.roots.client.as_ref(),
            device: self.roots.device.as_ref(),
            session: self.roots.session.as_ref(),
            attributes: &[],
            created_at: self.created_at,
            written: self.last_write,
        })
    }

    /// Returns the predicate that has revoked the record, whether or not its sweep has finished.
    pub(crate) fn revoking_predicate(&self, tenant: &Tenant) -> Option<RevokedBy> {
        let stored = self.login.as_ref()?.revoked.clone();
        stored.or_else(|| {
            predicate::find_active_match(tenant, &self.matched_fields()?, &self.roots())
        })
    }

    /// Returns whether the record lasts until it is deleted, like a registered client. A record
    /// with an expiry, a root, a family or a login mark may represent a login, so it is never
    /// restored from a backup.
    pub(crate) fn is_permanent(&self) -> bool {
        self.expires_at.is_none()
            && self.roots.is_empty()
            && self.family.is_none()
            && self.login.is_none()
    }

    /// Returns when the sweep may remove the row, or `None` if it never may.
    ///
    /// The tombstone of a consumed record stays until the record would have expired, plus
    /// [`limits::RETENTION`].
    pub(crate) fn reclaimable_at(&self) -> Option<UnixMs> {
        let expires_at = self.expires_at;
        match self.consumed_at {
            Some(consumed_at) => {
                let lifetime_end =
                    expires_at.unwrap_or_else(|| consumed_at.plus(limits::RECORD_LIFETIME_MAX));
                Some(lifetime_end.max(consumed_at).plus(limits::RETENTION))
            }
            None if !self.keep => expires_at.map(|at| at.plus(limits::RETENTION)),
            // The record is kept after its expiry until a caller collects it. If it has roots, it
            // is only kept for a limited time.
            None if self.roots.is_empty() => None,
            None => expires_at.map(|at| at.plus(limits::RECORD_KEPT_MAX)),
        }
    }

    /// Returns how far ahead a renewal sets the expiry: 1.25 times the idle lifetime. Thanks to the
    /// extra quarter, uses shortly after a renewal need not write the row again.
    fn idle_span(&self) -> Option<DurationMs> {
        self.idle.map(|idle| DurationMs(idle.0 + idle.0 / 4))
    }

    /// Restarts the idle lifetime, if there is one.
    pub(crate) fn renew(&mut self, now: UnixMs, level: Level) {
        if let Some(span) = self.idle_span() {
            let idle_end = now.plus(span);
            self.expires_at =
                Some(self.absolute_expiry.map_or(idle_end, |limit| idle_end.min(limit)));
            let is_capped = self.expires_at == self.absolute_expiry;
            self.renewed_at =
                (is_capped && level >= Level::OF_EXACT_CLOCK_CORRECTION).then_some(now);
        }
    }

    /// Returns when the idle lifetime was last restarted, if known.
    pub(crate) fn last_renewal(&self) -> Option<UnixMs> {
        if self.renewed_at.is_some() {
            return self.renewed_at;
        }

        // Unless the absolute expiry has capped it, `expires_at` is one idle span after the last
        // renewal.
        let idle_end = self.expires_at?;
        if self.absolute_expiry == Some(idle_end) {
            return None;
        }
        Some(idle_end.minus(self.idle_span()?))
    }

    /// Returns whether a use of the record at `now` must extend the stored expiry. That is the case
    /// if the record would otherwise expire less than one idle lifetime after this use.
    pub(crate) fn needs_renewal(&self, now: UnixMs) -> bool {
        let (Some(idle), Some(ends_at)) = (self.idle, self.expires_at) else { return false };
        now < ends_at
            && ends_at < now.plus(idle)
            && self.absolute_expiry.is_none_or(|limit| ends_at < limit)
    }

    pub(crate) fn is_expired(&self, now: UnixMs) -> bool {
        self.expires_at.is_some_and(|at| now >= at)
    }

    /// Returns the family that links the record to a subject. Normally this is `roots.family`. If
    /// `roots` names no family, subject or session, returns the record's own `family` field
    /// instead.
    pub(crate) fn owning_family(&self) -> Option<FamilyId> {
        let RecordRoots { subject, session, family, .. } = &self.roots;
        if family.is_none() && subject.is_none() && session.is_none() {
            return self.family;
        }
        *family
    }

    /// Returns the family id that the access tokens of this login record have as a claim. In a
    /// consumed record, the same field names the family that was made from the record instead.
    pub(crate) fn family_claim(&self) -> Option<FamilyId> {
        self.family.filter(|_| self.matched_fields().is_some() && self.consumed_at.is_none())
    }

    /// Returns the digests of the record's subject, session and family. The subject index lists the
    /// record under each of them, and also among the records that predicates can match.
    pub(crate) fn subject_index_names(&self) -> Vec<NameDigest> {
        let RecordRoots { subject, session, .. } = &self.roots;
        let subject_index_names = [
            subject.as_ref().map(NameDigest::from_subject),
            session.as_ref().map(NameDigest::from_session),
            self.owning_family().map(NameDigest::from_family),
            self.matched_fields().map(|_| NameDigest::LOGIN_RECORDS),
            self.family_claim().map(NameDigest::from_family_claim),
        ];
        subject_index_names.into_iter().flatten().collect()
    }

    /// Returns the keys of the record's entries in all indexes except the subject index.
    pub(crate) fn entries(
        &self,
        tenant_id: &TenantId,
        kind: &RecordKind,
        key: &KeyDigest,
    ) -> Vec<Vec<u8>> {
        let index = self.index.iter();
        let mut entries: Vec<_> = index
            .map(|index| keys::record::index_entry(tenant_id, kind, &index.digest, key))
            .collect();

        if let Some(at) = self.reclaimable_at() {
            entries.push(keys::expiry(at, &keys::record(tenant_id, kind, key)));
        }

        if let Some(at) = self.expires_at
            && self.keep
            && self.consumed_at.is_none()
        {
            entries.push(keys::record::collectable_entry(tenant_id, kind, at, key));
        }

        entries
    }
}
