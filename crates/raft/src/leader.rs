//! Leadership: heartbeats, failover after a leader is lost, and planned leadership transfers.

pub(crate) mod failover;
pub(crate) mod heartbeats;
pub(crate) mod placement;
pub(crate) mod transfer;
