//! How urgent a problem is.

/// How severe a problem is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// All requests are still served, but one more fault may cause an outage.
    Warning,
    /// This node doesn't serve, or the cluster refuses writes.
    Critical,
}
