//! Converts bytes, durations and errors to text.

pub mod duration;
pub mod error_chain;
pub mod hex;
