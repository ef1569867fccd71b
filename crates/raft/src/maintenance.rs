//! Background work: sweeps of expired and revoked rows, lock expiry, feature level upgrades, clock
//! corrections and log compaction. Backups and repairs are here too, since they are made from
//! snapshot (base) files.

pub(crate) mod backup;
pub(crate) mod base_permit;
pub(crate) mod clock_jumps;
pub(crate) mod compaction;
pub(crate) mod file_checks;
pub(crate) mod level_upgrade;
pub(crate) mod lock_expiry;
pub(crate) mod lost_state;
pub(crate) mod revocation_sweep;
pub(crate) mod state_repair;
mod steps;
pub(crate) mod sweeps;
