//! Alarms: problems with a node's host, disk or certificates, which only that node can detect. The
//! node sends them to its leader with each report, and the leader sends them to all members. So any
//! node can report them.

use std::fmt;

use jeton_core::health::ProblemKind;

use super::NodeId;

/// A problem that a node has detected in itself, and reports to the other members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alarm {
    /// The kind of problem.
    pub kind: ProblemKind,
    /// A description of the problem.
    pub description: String,
    /// The recommended action for the operator.
    pub advice: String,
    /// For a failed connection, the member that the node has called.
    pub peer: Option<NodeId>,
}

impl Alarm {
    /// Creates a problem report for this node, with the usual advice for its kind.
    #[must_use]
    pub fn new(kind: ProblemKind, description: String) -> Self {
        Self { kind, description, advice: kind.row().advice.to_owned(), peer: None }
    }

    /// Replaces the usual advice with one that fits the cause.
    #[must_use]
    pub fn with_advice(self, advice: &str) -> Self {
        Self { advice: advice.to_owned(), ..self }
    }

    /// Parses a problem received from a peer. Returns `None` if this release doesn't know the kind.
    pub(crate) fn from_peer(kind: &str, description: String, advice: String) -> Option<Self> {
        Some(Self { kind: ProblemKind::named(kind)?, description, advice, peer: None })
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)
    }
}
