//! The command that configures local checks: checks that a node serves from its own state, without
//! contacting a quorum.

use serde::{Deserialize, Serialize};

use crate::ids::RecordKind;

/// See [`crate::command::Operation::SetLocalChecks`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetLocalChecks {
    /// Disables local checks: every check needs a quorum round trip.
    Off,
    /// Nodes check access tokens, sessions and records of the given kinds from their local state.
    On(Vec<RecordKind>),
    /// Adds a record kind to the kinds that nodes check locally. This takes effect only if local
    /// checks are already on.
    AddKind(RecordKind),
}
