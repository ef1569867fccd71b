//! Shared support for all `jeton` commands: input, output and long-running work.
//!
//! The modules are declared from the lowest layer up. A module may import only from the modules
//! that are declared before it.

// Results, errors and exit codes.
pub mod output;

// Arguments, shared flags, the environment, and the connection to the cluster.
pub mod input;

// Parallel work, its progress, and Unix signals.
pub mod runtime;
