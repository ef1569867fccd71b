//! The commands that import data from another store. Both access the cluster as ordinary clients.

pub mod redis;
pub mod tokens;
