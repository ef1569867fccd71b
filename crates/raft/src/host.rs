//! Threads and randomness from the operating system. Disk, network and clocks are elsewhere.

pub(crate) mod random;
pub(crate) mod worker;
