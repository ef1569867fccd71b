//! Leadership: failover after a leader is lost, and planned leadership transfers.

mod decision;
pub(crate) mod failover;
pub(crate) mod hand_over;
mod situation;
pub(crate) mod transfer;
