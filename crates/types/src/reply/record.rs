//! Replies about records.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::RecordRoots;
use crate::ids::{DurationMs, FamilyId, KeyDigest, Position, RecordKind, UnixMs};

/// A consumed record, which is returned only to the caller that consumed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumedRecord {
    /// The record's value.
    pub value: Bytes,
    /// When it was created.
    pub created_at: UnixMs,
    /// The position that cutoffs are compared with, also for everything created from the record.
    pub origin: Position,
    /// Position that the caller read when it checked the user's credentials.
    pub authenticated_at: Option<Position>,
    /// When it would have expired.
    pub expires_at: Option<UnixMs>,
}

/// A record as reads return it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "RecordView")]
pub struct RecordView {
    /// The record's kind.
    pub kind: RecordKind,
    /// The digest of the record's key.
    pub key: KeyDigest,
    /// The record's value. Empty once the record is consumed, unless the consumer kept the value.
    pub value: Bytes,
    /// The record's version, for the next change.
    pub version: u64,
    /// Position of its creation.
    pub created: Position,
    /// Time of its creation.
    pub created_at: UnixMs,
    /// The position that cutoffs are compared with.
    pub origin: Position,
    /// When the record expires; `None` if it never does.
    pub expires_at: Option<UnixMs>,
    /// Whether it has expired. Only returned for kinds that keep expired records.
    pub expired: bool,
    /// When it was consumed.
    pub consumed_at: Option<UnixMs>,
    /// Its index keys, ascending.
    pub index: Vec<KeyDigest>,
    /// The roots that it depends on.
    pub roots: RecordRoots,
    /// The family that the record belongs to, or that was created from the record.
    pub family: Option<FamilyId>,
    /// Its idle lifetime.
    pub idle: Option<DurationMs>,
    /// Whether a read restarts the idle lifetime.
    #[serde(skip)]
    pub to_renew: bool,
}

/// A page of records with one index key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RecordPage {
    /// Records in the order of their keys.
    pub records: Vec<RecordView>,
    /// The key after which the next page begins; `None` if this is the last page.
    pub next: Option<KeyDigest>,
}

/// Why a code could not be used to create a family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CodeRefusal {
    /// The code does not exist, or one of its roots is revoked.
    NotFound,
    /// The caller's values don't match the code's preconditions.
    PreconditionFailed,
    /// The code was already consumed.
    Already {
        /// When it was consumed.
        at: UnixMs,
        /// The family that was created from it.
        family: Option<FamilyId>,
    },
    /// The code has expired.
    Expired {
        /// When it expired.
        at: UnixMs,
    },
}
