//! Commands that run a node, or work with its configuration, data directory and backups.

pub mod backup;
pub mod config;
pub mod data_owner;
pub mod dev;
pub mod disk_keys;
pub mod inspect;
pub mod recover;
mod restore_report;
pub mod server;
pub mod setting_flags;
