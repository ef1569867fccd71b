//! The rules, tried from outside: one program, since each would compile the state machine anew.

#![allow(clippy::unwrap_used, clippy::disallowed_methods)] // tests have no seams

mod budgets;
mod clock;
mod collections;
mod erasure;
mod feed;
mod fixture;
mod golden;
mod key_owners;
mod levels;
mod limits;
mod login_counter;
mod precedence;
mod predicates;
mod properties;
mod redis;
mod restore;
mod roster_limits;
mod session_formats;
mod session_pages;
mod status_lists;
mod story;
mod subject_index;
mod tenant_deletion;
mod transactions;
mod transcripts;
mod world;
