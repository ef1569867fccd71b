//! Runs the long work of commands: in parallel, with progress messages, and until a signal ends it.

pub(crate) mod interrupt;
pub mod parallel;
pub(crate) mod progress;
pub(crate) mod unix_signals;
