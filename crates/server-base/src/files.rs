//! Reads the files that operators provide to a node, such as settings and keys.

pub mod reread;
pub mod text;
