//! What the cluster stores about its callers: identities, OAuth clients, the names in members'
//! certificates, and the progress of the audit logs.

pub mod audit;
pub mod identity;
pub mod member_name;
pub mod oauth_client;
