//! Replies about cutoffs and predicates, which revoke many logins at once.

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
    /// The families and sessions that were spared: the requested exceptions that were still active.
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
    /// The total number of rows to visit, as estimated at the time of the revocation. It is 0 if
    /// the sweep uses an index and the rows were not counted.
    pub rows_estimate: u64,
    /// Families that were marked as revoked.
    pub families: u64,
    /// Sessions that were marked as ended.
    pub sessions: u64,
    /// When the sweep finished.
    pub done_at: Option<UnixMs>,
}

/// The number of items that a revocation matches, or would match in a dry run. Items that are
/// revoked only indirectly, through their session or family, are not counted.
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
    /// Whether all records and keys were counted. Otherwise their numbers are lower bounds.
    pub others_exact: bool,
}
