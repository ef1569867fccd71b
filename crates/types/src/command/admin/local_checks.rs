//! The command that turns local checks on and off.

use serde::{Deserialize, Serialize};

use crate::ids::RecordKind;

/// See [`crate::command::Operation::SetLocalChecks`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetLocalChecks {
    /// Disables local checks: every check needs a quorum round trip.
    Off,
    /// Nodes check access tokens, sessions and records of the given kinds from their local state.
    On(Vec<RecordKind>),
    /// Adds a kind of records, but only while local checks are on.
    AddKind(RecordKind),
}
