//! Commands about one-time and keyed records.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[cfg(doc)]
use crate::command::Operation;
use crate::ids::{
    ClientId, DeviceId, DurationMs, FamilyId, GrantId, IssuerId, KeyDigest, Position, RecordKind,
    SessionId, SubjectId, UnixMs,
};

/// See [`Operation::SetRecordKind`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "SetRecordKind")]
pub struct SetRecordKind {
    /// The kind to change.
    pub kind: RecordKind,
    /// The new settings, which replace all old settings.
    pub settings: RecordKindSettings,
    /// Whether records of this kind are logins, which affects later logouts of all users and later
    /// restores. `None` leaves the current declaration unchanged.
    pub logins: Option<bool>,
}

/// Settings that apply to all records of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RecordKindSettings {
    /// How reads treat expired records. Applies to records that are put from now on.
    pub on_expiry: OnExpiry,
    /// If set, callers must identify the guesser in a look-up, and misses are counted.
    pub attempts: Option<AttemptLimits>,
}

/// How reads treat expired records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum OnExpiry {
    /// Reads don't return expired records.
    #[default]
    Hide,
    /// Reads return expired records, marked as expired, until they are collected.
    Keep,
}

/// A rate limit on lookups that find no record, against guessing. The window begins with the first
/// miss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptLimits {
    /// Maximum misses per window for one guesser. Must be at least 1.
    pub misses_per_guesser: u32,
    /// Maximum misses per window for the whole tenant. Must be at least `misses_per_guesser`. This
    /// also limits the number of counter rows.
    pub misses_per_tenant: u32,
    /// Length of the window: 1 s to [`crate::limits::ATTEMPTS_WINDOW_MAX`].
    pub window: DurationMs,
}

/// See [`Operation::PutRecord`]. Replacing a record preserves only its creation, its origin, and
/// the positions at which its remaining index keys were added.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "PutRecord")]
pub struct PutRecord {
    /// The record's kind.
    pub kind: RecordKind,
    /// The record's key.
    pub key: KeyDigest,
    /// The condition that the key's current record must meet.
    pub when: PutWhen,
    /// At most [`crate::limits::RECORD_VALUE_BYTES_MAX`]. The store does not interpret it; the
    /// caller should seal it.
    pub value: Bytes,
    /// Its lifetime, at most [`crate::limits::RECORD_LIFETIME_MAX`]. `None`: it never expires,
    /// which is only allowed for records without roots.
    pub lifetime: Option<DurationMs>,
    /// Additional keys for finding the record, at most [`crate::limits::INDEX_KEYS_MAX`].
    /// Ascending, without duplicates.
    pub index: Vec<KeyDigest>,
    /// The roots whose revocation ends the record.
    pub roots: RecordRoots,
    /// The family that the record belongs to.
    pub family: Option<FamilyId>,
    /// Values that a caller must provide to consume the record, at most
    /// [`crate::limits::PRECONDITIONS_MAX`]. Sorted by name, names unique.
    pub preconditions: Vec<Precondition>,
    /// Position that the caller read when the user's credentials were checked.
    pub authenticated_at: Option<Position>,
    /// The absolute expiry time, as an alternative to `lifetime`.
    pub ends_at: Option<UnixMs>,
    /// Idle lifetime: the record expires earlier if it is neither read nor updated for this long.
    /// At least 1 s.
    pub idle: Option<DurationMs>,
    /// The record that this one is created from, consumed or not. In kinds that count misses, it
    /// must have been consumed.
    pub made_from: Option<RecordKey>,
    /// Position of the creation of the record to replace. A record that was created later under the
    /// same key does not match.
    pub created: Option<Position>,
}

/// Identifies a record by its kind and key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordKey {
    /// The record's kind.
    pub kind: RecordKind,
    /// The record's key.
    pub key: KeyDigest,
}

/// See [`Operation::UpdateRecord`]. A field that is `None` stays unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "UpdateRecord")]
pub struct UpdateRecord {
    /// The record's kind.
    pub kind: RecordKind,
    /// The record's key.
    pub key: KeyDigest,
    /// The version that the record must still have.
    pub version: Option<u64>,
    /// New value, which replaces the old one.
    pub value: Option<Bytes>,
    /// New lifetime, counted from now.
    pub lifetime: Option<DurationMs>,
    /// New absolute expiry time, as an alternative to `lifetime`.
    pub ends_at: Option<UnixMs>,
    /// New index keys, which replace all old ones. Ascending, without duplicates.
    pub index: Option<Vec<KeyDigest>>,
    /// Position of the record's creation. A record that was created later under the same key does
    /// not match.
    pub created: Option<Position>,
}

impl UpdateRecord {
    /// An update that only restarts the record's idle lifetime.
    #[inline]
    #[must_use]
    pub fn touch(kind: RecordKind, key: KeyDigest) -> Self {
        let version = None;
        let value = None;
        let lifetime = None;
        Self { kind, key, version, value, lifetime, ends_at: None, index: None, created: None }
    }

    /// Returns whether the update does more than restart the idle lifetime.
    #[inline]
    #[must_use]
    pub fn has_changes(&self) -> bool {
        let Self { value, lifetime, ends_at, index, .. } = self;
        value.is_some() || lifetime.is_some() || ends_at.is_some() || index.is_some()
    }
}

/// The condition under which a record is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PutWhen {
    /// The key must have no record.
    Absent,
    /// The key's record must have this version.
    Version(u64),
    /// The write is unconditional.
    Always,
}

/// The roots of a record. If one of them is revoked, reads don't return the record.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename = "RecordRoots")]
pub struct RecordRoots {
    /// The user that the record belongs to.
    pub subject: Option<SubjectId>,
    /// The OAuth client that the record belongs to.
    pub client: Option<ClientId>,
    /// The session that the record belongs to.
    pub session: Option<SessionId>,
    /// The device that the record belongs to.
    pub device: Option<DeviceId>,
    /// The refresh token family that the record belongs to.
    pub family: Option<FamilyId>,
    /// The grant that the record belongs to.
    pub grant: Option<GrantId>,
}

impl RecordRoots {
    /// Returns whether no root is set, so that the record depends only on its tenant.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A value that is set when a record is created and that the consumer must provide: the client, the
/// redirect URI, the PKCE challenge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precondition {
    /// 1 to [`crate::limits::PRECONDITION_NAME_BYTES_MAX`] bytes.
    pub name: Arc<str>,
    /// Digest of its value.
    pub digest: KeyDigest,
}

/// See [`Operation::DeleteRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "DeleteRecord")]
pub struct DeleteRecord {
    /// The record's kind.
    pub kind: RecordKind,
    /// The record's key.
    pub key: KeyDigest,
    /// The version that the record must still have.
    pub version: Option<u64>,
    /// Position of the record's creation. A record that was created later under the same key does
    /// not match.
    pub created: Option<Position>,
}

/// See [`Operation::DeleteRecords`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRecords {
    /// The records' kind.
    pub kind: RecordKind,
    /// Deletes all records that already have this index key.
    pub index: KeyDigest,
}

/// See [`Operation::CollectExpired`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectExpired {
    /// The records' kind.
    pub kind: RecordKind,
    /// Deletes records that expired before this instant, but none that are still valid.
    pub before: UnixMs,
    /// Maximum number of records to delete, up to [`crate::limits::COLLECT_ROWS_MAX`].
    pub rows_max: u32,
}

/// See [`Operation::Consume`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Consume")]
pub struct Consume {
    /// The record's kind.
    pub kind: RecordKind,
    /// The record's key.
    pub key: KeyDigest,
    /// Exactly the preconditions of the record. Sorted by name, names unique.
    pub preconditions: Vec<Precondition>,
    /// The caller, in kinds that count misses: digest of a session or an address.
    pub guesser: Option<KeyDigest>,
    /// The family that will be created from the record. It is saved with the consumed record.
    pub family: Option<FamilyId>,
    /// If the record was consumed before, this command revokes what was created from it: its
    /// family, the family's access tokens, and everything that belongs to the record's grant.
    pub revoke_on_replay: bool,
    /// Whether later reads still return the value.
    pub keep_value: bool,
}

/// See [`Operation::SeenOnce`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "SeenOnce")]
pub struct SeenOnce {
    /// The kind of proof: client assertion, DPoP, …
    pub kind: RecordKind,
    /// The issuer that chose the proof's id (`iss`).
    pub issuer: IssuerId,
    /// Digest of its id (`jti`).
    pub key: KeyDigest,
    /// When the proof expires (`exp`).
    pub expires_at: UnixMs,
    /// When the proof was issued (`iat`), if the caller knows that.
    pub issued_at: Option<UnixMs>,
}

/// See [`Operation::LookUpRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookUpRecord {
    /// The record's kind.
    pub kind: RecordKind,
    /// The record's key, or one of its index keys.
    pub by: RecordName,
    /// The caller: digest of a session or an address.
    pub guesser: KeyDigest,
}

/// The key for looking up a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordName {
    /// Looks up the record by its primary key.
    Key(KeyDigest),
    /// Looks up by an index key. If several records have it, the first in key order is returned.
    Index(KeyDigest),
}
