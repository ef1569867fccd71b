//! Commands that start clusters of their own to measure, demonstrate or attack them.

pub mod bench;
pub mod chaos;
pub mod demo;
