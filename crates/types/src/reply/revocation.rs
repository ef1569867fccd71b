//! Replies about cutoffs and predicates, which revoke many logins at once.
//!
//! A *cutoff* selects logins by subject, client, device or session. A *predicate* also has other
//! criteria, such as an IP range, so a background *sweep* must find and mark the matching rows.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::command::{Criteria, Except};
use crate::ids::{Position, UnixMs};

/// The reply to [`crate::command::Operation::RevokeWhere`]. The reply's position identifies the
/// revocation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedWhere {
    /// `true` for a predicate, and `false` for a cutoff. A predicate takes effect immediately too,
    /// but a background sweep still has to mark the matching rows.
    pub predicate: bool,
    /// The families and sessions that the revocation has spared. The list contains only those of
    /// the request's exceptions that were still active.
    pub kept: Except,
}

/// A cutoff or predicate revocation, as reads return it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevocationView {
    /// The revocation's position, which is also its id.
    pub revocation: Position,
    /// When the revocation was applied.
    pub at: UnixMs,
    /// The criteria of the revocation.
    pub matching: Criteria,
    /// The families and sessions that the revocation spares.
    pub kept: Except,
    /// The free-text reason of the revocation. A cutoff loses its reason when a later cutoff with
    /// the same criteria replaces it.
    pub reason: Option<Arc<str>>,
    /// The progress of a predicate's sweep; `None` for a cutoff, which needs no sweep.
    pub sweep: Option<SweepProgress>,
}

/// The progress of a predicate's sweep. The revocation is in force regardless of this progress.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepProgress {
    /// The number of rows that the sweep has visited.
    pub looked: u64,
    /// The total number of rows that the sweep must visit, as estimated when the predicate was
    /// created. The value is 0 if there is no estimate, because the sweep uses an index whose rows
    /// were not counted.
    pub rows_estimate: u64,
    /// The number of families that the sweep has marked as revoked.
    pub families: u64,
    /// The number of sessions that the sweep has marked as ended.
    pub sessions: u64,
    /// When the sweep finished.
    pub done_at: Option<UnixMs>,
}

/// The numbers of families, sessions, records and Redis keys that match a revocation or its dry
/// run. An item that is revoked only because its session or family matches is not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MatchCount {
    /// The number of families.
    pub families: u64,
    /// The number of sessions.
    pub sessions: u64,
    /// Whether all families and sessions were counted. Otherwise the number of families is an
    /// estimate, and the number of sessions is a lower bound.
    pub exact: bool,
    /// The number of records, such as web sessions and codes.
    pub records: u64,
    /// The number of keys of the Redis protocol.
    pub redis_keys: u64,
    /// Whether all matching records and Redis keys were counted. If not, `records` and `redis_keys`
    /// are lower bounds.
    pub others_exact: bool,
}
