//! The host clocks that a node reads, and the cluster's clock, which the leader derives from the
//! voters' host clocks.

pub(crate) mod backoff;
pub(crate) mod clock;
pub(crate) mod cluster_clock;
pub(crate) mod election_backoff;
pub(crate) mod flapping;
pub(crate) mod stall_timer;
pub(crate) mod stalls;
pub(crate) mod work;
