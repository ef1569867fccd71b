//! The command that turns local checks on and off.

use serde::{Deserialize, Serialize};

use crate::ids::RecordKind;

/// See [`crate::command::Operation::SetLocalChecks`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetLocalChecks {
    /// Every check takes a round.
    Off,
    /// Nodes check access tokens, sessions and the records of these kinds by themselves.
    On(Vec<RecordKind>),
    /// Adds a kind of records, but only while local checks are on.
    AddKind(RecordKind),
}
