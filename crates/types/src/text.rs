//! Converts bytes, durations and errors to text.

mod duration;
mod error_chain;
pub mod hex;

pub use duration::rounded_duration;
pub use error_chain::error_chain;
