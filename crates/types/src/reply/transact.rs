//! Replies about transactions.

use serde::{Deserialize, Serialize};

use super::Reply;

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Transacted {
    /// The index of the first comparison that failed, in which case the `otherwise` branch ran.
    /// `None` if all comparisons held.
    pub unmet: Option<u32>,
    /// The result of the branch that ran.
    pub ran: TransactionRun,
}

/// The result of a transaction's operations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TransactionRun {
    /// All operations took effect. Contains their replies, in order.
    Completed(Vec<Reply>),
    /// One operation was refused, so no operation took effect. The refusal's side effects still
    /// apply: the reuse of a spent refresh token revokes its family, a failed lookup counts towards
    /// the rate limit, and events are raised.
    Stopped {
        /// Index of the refused operation in its branch.
        operation: u32,
        /// The reply to the refused operation: a refusal, or [`super::Success::Superseded`].
        answer: Box<Reply>,
    },
}
