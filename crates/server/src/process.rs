//! Process-wide setup: logging, the clock, and the open file limit.

pub(crate) mod clock;
pub mod logging;
pub(crate) mod open_files;
pub(crate) mod tasks;
