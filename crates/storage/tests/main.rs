//! The storage integration tests, in one binary to save link time.

#![allow(clippy::unwrap_used, reason = "a test that can't go on has failed")]

mod data_dir;
mod disk;
mod encryption;
mod kept;
mod log;
mod ownership;
mod restore_mark;
mod sealed;
mod state;
mod stories;
