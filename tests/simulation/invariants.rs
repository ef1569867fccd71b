//! The invariants that every simulation checks, in addition to the workloads' own checks.

pub mod acknowledged;
pub mod clock_steps;
pub mod delayed_requests;
pub mod failed_rotations;
pub mod keys;
pub mod latency;
pub mod listings;
pub mod liveness;
pub mod local_checks;
pub mod outages;
pub mod overlapping_elections;
pub mod replicas;
pub mod restarts;
pub mod times;
