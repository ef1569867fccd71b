//! Durable storage for Jeton: a node's data directory, its Raft log, and the rows of its state.
//!
//! This crate stores opaque bytes, and knows nothing about Raft or tokens. All file access goes
//! through [`disk::Disk`], so that tests and the simulation can inject power failures.

#![forbid(unsafe_code)]
#![deny(missing_docs)]

// Threads and files.
pub mod background;
pub mod disk;
pub mod disk_readers;

// The data directory and its small files.
pub mod data_dir;

pub mod encrypted_backup;
pub mod encryption;

// The login history, the write-ahead log and the replicated state.
pub mod history;
pub mod log;
pub mod state;

pub mod ownership;
