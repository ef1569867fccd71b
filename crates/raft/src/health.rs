//! The health of this node and its cluster: what members report, and what is wrong.

pub(crate) mod other_clusters;
pub(crate) mod problem;
pub(crate) mod reports;
pub(crate) mod stalls;
pub(crate) mod status;
