//! Commands that run a node, or work with its configuration, data directory and backups.

pub(crate) mod backup;
pub(crate) mod config;
pub(crate) mod data_owner;
pub(crate) mod dev;
pub(crate) mod disk_keys;
pub(crate) mod inspect;
pub(crate) mod recover;
pub(crate) mod server;
pub(crate) mod setting_flags;
