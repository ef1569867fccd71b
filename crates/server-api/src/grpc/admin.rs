//! The services for operators. Those for OAuth clients and Shared Signals are with their protocols.

pub mod access;
pub mod address;
pub mod audit;
pub mod backup;
pub mod cluster;
pub mod local_checks;
pub mod owned_streams;
pub mod tenants;
