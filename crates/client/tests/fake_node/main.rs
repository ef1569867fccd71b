//! Tests the client against a node with scripted failures: which calls it retries, with which
//! request id, and which error callers get.

#![allow(clippy::unwrap_used, reason = "a test that fails may say so by panicking")]

mod admin;
mod hints;
mod leases;
mod logins;
mod multiplexing;
mod node;
mod outcomes;
mod replays;
mod retries;
mod routing;
mod transactions;
mod unary;
mod watching;
