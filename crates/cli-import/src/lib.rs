//! The commands that move data from another store into a cluster. Both are ordinary callers.

pub mod redis;
pub mod tokens;
