//! Starts real `jeton` processes, for `jeton dev`, the chaos test and all tests in Rust.
//!
//! | to start | use |
//! |---|---|
//! | one node | [`node::NodePlace`] |
//! | a cluster that forms by flags | [`cluster::Cluster`] |
//! | a protected cluster, by `jeton init` and `jeton join` | [`setup::SetupHost`] |
//!
//! This crate never links the server, so what it shows applies to the real binary.

#![forbid(unsafe_code)]

// Processes, ports, folders and certificates.
pub mod distances;
pub mod footprint;
pub mod pki;
pub mod ports;
pub mod process;
pub mod scratch;

// One node.
pub mod node;

// Clusters.
pub mod cluster;
pub mod setup;
