//! What nodes and the command line both know about a cluster's health.

mod problem_kinds;

pub use problem_kinds::{ProblemKind, ProblemRow, Scope, Severity, Tolerance};
