//! The invariants that every simulation checks, in addition to the workloads' own checks.

pub mod acknowledged;
pub mod keys;
pub mod late_copies;
pub mod latency;
pub mod listings;
pub mod liveness;
pub mod local_checks;
pub mod outages;
pub mod replicas;
pub mod rivals;
pub mod times;
