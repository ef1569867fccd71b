//! Finds the part of the manual that explains a problem and its remedy.

use jeton_core::health::ProblemKind;

/// Returns the page for a kind of problem.
pub fn page(kind: &str) -> &'static str {
    match (ProblemKind::named(kind), kind) {
        (Some(kind), _) => kind.row().page,
        // Only this command reports these two problems.
        (None, "no_answer") => "docs/operate/at-3-am.md",
        (None, "not_started") => "docs/operate/start-a-cluster.md#three-nodes",
        // A node of a newer release may report other kinds.
        (None, _) => "docs/reference/health.md#problems",
    }
}
