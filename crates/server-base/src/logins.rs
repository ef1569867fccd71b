//! Login counts and history, which each node keeps outside the replicated state.

pub mod counts;
pub mod history;
