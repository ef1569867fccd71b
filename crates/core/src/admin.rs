//! What the cluster stores about its callers: identities, OAuth clients, the names in members'
//! certificates, the progress of the audit logs, and where their checks are answered.

pub mod audit;
pub mod identity;
pub mod local_checks;
pub mod member_name;
pub mod oauth_client;
