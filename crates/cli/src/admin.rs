//! Commands that manage a running cluster: its members, tenants, callers, keys and audit logs.

pub mod access;
pub mod audit;
pub mod cluster;
pub mod health;
pub mod issuer;
pub mod key_options;
pub mod oauth_client;
pub mod pki;
pub mod profile;
mod released_streams;
pub mod status;
pub mod stream;
pub mod tenant;
