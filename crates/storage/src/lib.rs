//! Durable storage for Jeton: a node's data directory, its Raft log, and the rows of its state.
//!
//! This crate only moves bytes: it knows neither Raft nor tokens. All file access goes through
//! [`disk::Disk`], so that tests and simulation can cut the power.

#![forbid(unsafe_code)]
#![deny(missing_docs)]

// Threads and files.
pub mod background;
pub mod disk;

// The data directory and its small files.
pub mod data_dir;
pub mod directory_lives;
pub mod init_plan;

pub mod encrypted_backup;
pub mod encryption;

// What a node stores.
pub mod history;
pub mod log;
pub mod state;

pub mod ownership;
