//! The name in a member's certificate.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// See [`crate::command::Operation::NameMember`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameMember {
    /// The member's number.
    pub member: u64,
    /// A DNS name or URI; `None` removes the current one.
    pub name: Option<Arc<str>>,
}
