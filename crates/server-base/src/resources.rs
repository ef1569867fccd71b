//! What callers use of this node, such as memory and threads, and how it is shared among them.

pub mod accounts;
pub mod memory;
pub mod random;
pub mod read_pacing;
pub mod shares;
pub mod threads;
pub mod unread_responses;
