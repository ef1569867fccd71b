//! Leadership: failover after a leader is lost, and planned leadership transfers.

pub(crate) mod failover;
pub(crate) mod placement;
pub(crate) mod stalled_log;
pub(crate) mod transfer;
