//! Runs the long work of commands: in parallel, with progress messages, and until a signal ends it.

pub mod interrupt;
pub mod parallel;
pub mod progress;
pub mod unix_signals;
