//! Accounts for the node's resources, such as memory and threads, and shares them among callers.

pub mod accounts;
pub mod memory;
pub mod random;
pub mod read_pacing;
pub mod shares;
pub mod threads;
pub mod unread_responses;
