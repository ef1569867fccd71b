//! The commands that start clusters of their own: the demo, the benchmarks and the chaos test.

pub mod demo;

pub mod bench;
pub mod chaos;
