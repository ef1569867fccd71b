//! What the node takes from its host beside disk, network and clocks: threads and randomness.

pub(crate) mod random;
pub(crate) mod worker;
