//! Replies about revocations of everything that matches.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::command::{Criteria, Except};
use crate::ids::{Position, UnixMs};

/// The reply to [`crate::command::Operation::RevokeWhere`]. The reply's position identifies the
/// revocation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokedWhere {
    /// Whether it is a predicate, which is in force at once, while a sweep still has to mark what
    /// it matches. Otherwise it is a cutoff.
    pub predicate: bool,
    /// The exceptions that were still active, and are spared.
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
    /// The reason that was given. For a cutoff, only available until the next cutoff with the same
    /// keys.
    pub reason: Option<Arc<str>>,
    /// The progress of its sweep; `None` for a cutoff, which needs none.
    pub sweep: Option<SweepProgress>,
}

/// The progress of a predicate's sweep. The revocation is in force regardless of this progress.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepProgress {
    /// Rows that were visited.
    pub looked: u64,
    /// The approximate number of rows to visit when the revocation was made; 0 if an index finds
    /// them and they were not counted.
    pub rows_estimate: u64,
    /// Families that were marked as revoked.
    pub families: u64,
    /// Sessions that were marked as ended.
    pub sessions: u64,
    /// When the sweep finished.
    pub done_at: Option<UnixMs>,
}

/// The number of items that a revocation matches, or would match. Excludes items that end only
/// because their session or family ends.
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
