//! The work that no client asks for: sweeps, expiry of locks, levels, corrections of the clock,
//! and reclaiming disk space. Backups are here too, since they are made from base files.

pub(crate) mod backup;
pub(crate) mod base_turn;
pub(crate) mod clock_jumps;
pub(crate) mod compaction;
pub(crate) mod level_upgrade;
pub(crate) mod lock_expiry;
pub(crate) mod revocation_sweep;
mod steps;
pub(crate) mod sweeps;
