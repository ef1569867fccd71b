//! The command that registers the name that a member's TLS certificate must contain.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// See [`crate::command::Operation::NameMember`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameMember {
    /// The member's node id.
    pub member: u64,
    /// The DNS name or URI that the member's certificate must contain. `None` removes the
    /// registered name.
    pub name: Option<Arc<str>>,
}
