//! Commands that manage a running cluster: its members, tenants, callers, keys and audit logs.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod cluster;
pub(crate) mod health;
pub(crate) mod issuer;
pub(crate) mod key_options;
pub(crate) mod oauth_client;
pub(crate) mod pki;
pub(crate) mod stream;
pub(crate) mod tenant;
