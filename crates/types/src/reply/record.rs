//! Replies about records: values that an application stores under a kind and a key, such as
//! authorization codes and web sessions.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::command::RecordRoots;
use crate::ids::{DurationMs, FamilyId, KeyDigest, Position, RecordKind, UnixMs};

/// A consumed record, which is returned only to the caller that consumed it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumedRecord {
    /// The record's value.
    pub value: Bytes,
    /// When the record was created.
    pub created_at: UnixMs,
    /// The log position at which the record's login began. Anything that is created from the
    /// record, such as a family, inherits this origin, and is therefore revoked by a matching
    /// cutoff at a later position.
    pub origin: Position,
    /// The cluster's log position at the time when the user's credentials were checked.
    pub authenticated_at: Option<Position>,
    /// When the record would have expired if it had not been consumed.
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
    /// The record's value. Consuming the record empties the value, unless the `Consume` command
    /// sets `keep_value`.
    pub value: Bytes,
    /// The current version. Pass it with an update to detect concurrent changes.
    pub version: u64,
    /// The log position at which the record was created.
    pub created: Position,
    /// When the record was created.
    pub created_at: UnixMs,
    /// The log position at which the record's login began. A matching bulk revocation (cutoff) at a
    /// later position revokes the record.
    pub origin: Position,
    /// When the record expires; `None` if it never does.
    pub expires_at: Option<UnixMs>,
    /// Whether the record has expired. Reads return an expired record only if its kind is
    /// configured to keep expired records.
    pub expired: bool,
    /// When the record was consumed; `None` if it has not been consumed.
    pub consumed_at: Option<UnixMs>,
    /// The record's index keys, in ascending order.
    pub index: Vec<KeyDigest>,
    /// The subject, client and other owners whose revocation also revokes the record.
    pub roots: RecordRoots,
    /// The family that the record belongs to, or that was created from the record.
    pub family: Option<FamilyId>,
    /// How long the record may stay unused before it expires.
    pub idle: Option<DurationMs>,
    /// Whether the node that serves this read must extend the record's expiry time, because the
    /// read restarts the record's idle lifetime. This flag is not sent to clients.
    #[serde(skip)]
    pub to_renew: bool,
}

/// One page of the records that share an index key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RecordPage {
    /// Records in the order of their keys.
    pub records: Vec<RecordView>,
    /// The key after which the next page begins; `None` if this is the last page.
    pub next: Option<KeyDigest>,
}

/// Why an authorization code could not be used to create a family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CodeRefusal {
    /// The code does not exist, or something that it belongs to, such as its subject, is revoked.
    NotFound,
    /// The caller's values don't match the code's preconditions.
    PreconditionFailed,
    /// The code was already consumed.
    Already {
        /// When the authorization code was consumed.
        at: UnixMs,
        /// The family that was created from the code, if any.
        family: Option<FamilyId>,
    },
    /// The code has expired.
    Expired {
        /// When it expired.
        at: UnixMs,
    },
}
