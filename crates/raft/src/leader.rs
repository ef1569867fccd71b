//! Who leads: heartbeats keep a leader, failover replaces a lost one, and a transfer replaces one
//! that still runs.

pub(crate) mod failover;
pub(crate) mod heartbeats;
pub(crate) mod placement;
pub(crate) mod transfer;
