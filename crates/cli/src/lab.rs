//! Commands that start clusters of their own to measure, demonstrate or attack them.

pub(crate) mod bench;
pub(crate) mod chaos;
pub(crate) mod demo;
