//! What must hold in every simulation, beside the verdicts of the plays.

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
