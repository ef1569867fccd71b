//! How urgent a problem is.

/// How severe a problem is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Everything is served, but the next fault may end that.
    Warning,
    /// This node doesn't serve, or the cluster refuses writes.
    Critical,
}
