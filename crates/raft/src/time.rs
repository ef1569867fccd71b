//! The clocks that a node reads, and the cluster's clock that the leader makes from them.

pub(crate) mod clock;
pub(crate) mod cluster_clock;
pub(crate) mod stalls;
pub(crate) mod work;
