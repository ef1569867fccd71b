//! Replies about transactions.

use serde::{Deserialize, Serialize};

use super::Reply;

/// The result of a transaction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Transacted {
    /// Index of the first comparison that did not hold, so that `otherwise` had to run. `None` if
    /// all of them held.
    pub unmet: Option<u32>,
    /// The result of its operations.
    pub ran: TransactionRun,
}

/// The result of a transaction's operations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum TransactionRun {
    /// All operations took effect. Contains their replies, in order.
    Through(Vec<Reply>),
    /// An operation was refused, and none took effect. Only the refusal's side effects remain: the
    /// revocation of a family after a reuse, a counted miss, or an event.
    Stopped {
        /// Index of the refused operation in its branch.
        operation: u32,
        /// Its reply: a refusal, or [`super::Done::Superseded`].
        answer: Box<Reply>,
    },
}
