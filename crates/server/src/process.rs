//! What concerns the whole process: its log, its clock, and how many files it may open.

pub(crate) mod clock;
pub mod logging;
pub(crate) mod open_files;
