//! `jeton token import` and `jeton redis import`, which import data from another store. Both
//! commands access the cluster as ordinary clients.

pub mod redis;
pub mod tokens;
