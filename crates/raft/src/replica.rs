//! This node's copy of the cluster: its log, its state, and its role in consensus.

pub(crate) mod digests;
pub(crate) mod liveness;
pub(crate) mod quorum;
