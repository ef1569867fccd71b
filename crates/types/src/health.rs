//! What nodes and the command line both know about a cluster's health.

mod problem_kinds;
mod working_voters;

pub use problem_kinds::{ProblemKind, ProblemRow, Scope, Severity, Tolerance};
pub use working_voters::WorkingVoters;
