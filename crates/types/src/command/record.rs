//! Commands that store, look up, consume and delete records.
//!
//! A *record* is a value that an application stores under a kind and a key, such as an
//! authorization code or a web session. Its *roots* are the subject, session and other owners whose
//! revocation also revokes it. A *position* is a command's place in the order of all commands.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[cfg(doc)]
use crate::command::Operation;
use crate::command::Origin;
use crate::ids::{
    CallerMs, ClientId, DeviceId, DurationMs, FamilyId, GrantId, IssuerId, KeyDigest, Position,
    RecordKind, SessionId, SubjectId, UnixMs,
};

/// See [`Operation::SetRecordKind`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "SetRecordKind")]
pub struct SetRecordKind {
    /// The kind to change.
    pub kind: RecordKind,
    /// The new settings, which replace all old settings.
    pub settings: RecordKindSettings,
    /// Whether records of this kind represent logins, such as web sessions. Logging out all users
    /// and restoring a backup both use this setting to decide which records to revoke. `None` keeps
    /// the current setting.
    pub logins: Option<bool>,
}

/// Settings that apply to all records of a kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RecordKindSettings {
    /// Decides whether reads still return expired records. A change applies only to records that
    /// are written afterwards.
    pub on_expiry: OnExpiry,
    /// A rate limit that protects the keys of these records against guessing. If it is set, each
    /// lookup must identify the end user who makes it (`guesser`), and lookups that find no record
    /// count towards the limit.
    pub attempts: Option<AttemptLimits>,
}

/// Decides whether reads still return a record after it has expired.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum OnExpiry {
    /// Reads don't return expired records.
    #[default]
    Hide,
    /// Reads return expired records, marked as expired, until `CollectExpired` deletes them. A
    /// record with roots is kept for at most [`crate::limits::RECORD_KEPT_MAX`] after it expires.
    Keep,
}

/// A rate limit on misses, which are lookups that find no record. It protects short keys, such as
/// user codes, against guessing. The rate limit's window begins with the first miss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptLimits {
    /// The maximum number of failed record lookups per `window` from one source, such as one
    /// session or IP address. Must be at least 1.
    pub misses_per_guesser: u32,
    /// The maximum number of failed record lookups per `window` in the whole tenant. Must be at
    /// least `misses_per_guesser`. Each source of failed lookups needs a counter row, so this value
    /// also limits the number of those rows.
    pub misses_per_tenant: u32,
    /// The period over which failed record lookups are counted: from 1 s to
    /// [`crate::limits::ATTEMPTS_WINDOW_MAX`].
    pub window: DurationMs,
}

/// The arguments of [`Operation::PutRecord`].
///
/// If the record already exists, it is overwritten, but it keeps its original creation time and
/// position, and its origin. An index key that the record had before also keeps the position at
/// which it was first added.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "PutRecord")]
pub struct PutRecord {
    /// The record's kind.
    pub kind: RecordKind,
    /// The record's key.
    pub key: KeyDigest,
    /// The condition that the key's current record must meet.
    pub when: PutCondition,
    /// The record's value, at most [`crate::limits::RECORD_VALUE_BYTES_MAX`] bytes. The store does
    /// not interpret it, and the caller should encrypt it.
    pub value: Bytes,
    /// The record's lifetime, at most [`crate::limits::RECORD_LIFETIME_MAX`]. If neither this nor
    /// `ends_at` is set, the record never expires, which is allowed only for records without roots.
    pub lifetime: Option<DurationMs>,
    /// Additional keys for finding the record, at most [`crate::limits::INDEX_KEYS_MAX`].
    /// Ascending, without duplicates.
    pub index: Vec<KeyDigest>,
    /// The subject, session and other roots that the record belongs to. Revoking any of them also
    /// revokes the record.
    pub roots: RecordRoots,
    /// The family that the record belongs to.
    pub family: Option<FamilyId>,
    /// Values that a caller must provide to consume the record, at most
    /// [`crate::limits::PRECONDITIONS_MAX`]. Sorted by name, names unique.
    pub preconditions: Vec<Precondition>,
    /// The log position at which the caller checked the user's credentials.
    pub authenticated_at: Option<Position>,
    /// The absolute expiry time, as an alternative to `lifetime`.
    pub ends_at: Option<UnixMs>,
    /// Idle lifetime: the record expires earlier if it is neither read nor updated for this long.
    /// At least 1 s.
    pub idle: Option<DurationMs>,
    /// The record from which this record is derived. If the source record's kind has
    /// [`AttemptLimits`], the source record must already have been consumed. For other kinds, it
    /// doesn't matter whether the source record has been consumed.
    pub made_from: Option<RecordKey>,
    /// If set, the existing record is replaced only if it was created at this position. This
    /// protects a newer record that reuses the same key.
    pub created: Option<Position>,
    /// Marks the record as a login, such as a web session.
    pub login: Option<RecordLogin>,
}

/// Marks a record as a login. The login's owner is the subject among the record's roots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordLogin {
    /// The owner's IP address. `None` keeps the address that the record had before.
    pub ip: Option<Arc<str>>,
    /// Whether the record is a session in which no user is logged in.
    pub anonymous: bool,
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
    /// If set, the record is updated only if it was created at this position. This protects a newer
    /// record that reuses the same key.
    pub created: Option<Position>,
}

impl UpdateRecord {
    /// Returns an update that only restarts the record's idle lifetime.
    #[inline]
    #[must_use]
    pub fn touch(kind: RecordKind, key: KeyDigest) -> Self {
        Self {
            kind,
            key,
            version: None,
            value: None,
            lifetime: None,
            ends_at: None,
            index: None,
            created: None,
        }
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
#[serde(rename = "PutWhen")]
pub enum PutCondition {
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

/// A named value that is stored with a record, and that a caller must present again to consume the
/// record. Examples are the client id, the redirect URI and the PKCE challenge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precondition {
    /// The precondition's name, of 1 to [`crate::limits::PRECONDITION_NAME_BYTES_MAX`] bytes.
    pub name: Arc<str>,
    /// The digest of the required value.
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
    /// If set, the record is deleted only if it was created at this position. This protects a newer
    /// record that reuses the same key.
    pub created: Option<Position>,
    /// Set if the caller has detected token reuse itself: the origin of the replaying request.
    pub reused_from: Option<Box<Origin>>,
}

/// See [`Operation::DeleteRecords`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteRecords {
    /// The records' kind.
    pub kind: RecordKind,
    /// The index key that selects the records to delete. Records that get this index key after the
    /// deletion are not affected.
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
    /// The values that the caller presents, which must match the record's preconditions exactly.
    /// They must be sorted by name, without duplicate names.
    pub preconditions: Vec<Precondition>,
    /// The digest of the end user's session id or IP address. If the record's kind has
    /// [`AttemptLimits`], a failed lookup counts against the rate limit for this digest.
    pub guesser: Option<KeyDigest>,
    /// The id of the family that the caller will create from this record. The id is stored in the
    /// consumed record.
    pub family: Option<FamilyId>,
    /// Whether presenting an already consumed record revokes everything that was created from it:
    /// its family, the family's access tokens, and everything that belongs to the record's grant.
    pub revoke_on_replay: bool,
    /// Whether reads still return the record's value after it has been consumed.
    pub keep_value: bool,
}

/// See [`Operation::SeenOnce`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "SeenOnce")]
pub struct SeenOnce {
    /// The kind of single-use proof, such as a client assertion or a DPoP proof.
    pub kind: RecordKind,
    /// The issuer (`iss`) of the single-use proof. This issuer has chosen the proof's `jti`.
    pub issuer: IssuerId,
    /// The digest of the proof's id (`jti`).
    pub key: KeyDigest,
    /// When the proof expires (`exp`).
    pub expires_at: CallerMs,
    /// When the proof was issued (`iat`), if the caller knows that.
    pub issued_at: Option<CallerMs>,
}

/// See [`Operation::LookUpRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LookUpRecord {
    /// The record's kind.
    pub kind: RecordKind,
    /// The record's key, or one of its index keys.
    pub by: RecordName,
    /// The digest of the end user's session id or IP address. A lookup that finds no record counts
    /// against the rate limit for this digest.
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
