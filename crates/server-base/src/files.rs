//! Files that people write for a node, such as settings and keys.

pub mod reread;
pub mod text;
