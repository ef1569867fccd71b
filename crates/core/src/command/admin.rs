//! Commands about who may call the cluster, and about its audit logs.

pub(crate) mod audit;
pub(crate) mod identity;
pub(crate) mod local_checks;
pub(crate) mod member_name;
pub(crate) mod oauth_client;
