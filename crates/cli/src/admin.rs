//! Commands that manage a running cluster: its members, tenants, callers, keys and audit logs.

pub mod access;
pub mod audit;
pub mod cluster;
pub mod crash_point;
pub mod earlier_profile;
pub mod health;
pub mod invite;
pub mod issuer;
pub mod key_options;
pub mod layout;
pub mod local_node;
pub mod oauth_client;
pub mod operator_profile;
pub mod pki;
pub mod profile;
pub mod recovery;
mod released_streams;
pub mod status;
pub mod status_access;
pub mod stream;
pub mod tenant;
