//! What a node knows of logins beside the replicated state: their numbers, and their history.

pub mod counts;
pub mod history;
