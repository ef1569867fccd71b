//! The gRPC services. Their methods check the request, call the dispatcher or the node, and answer.
//! One function in [`unary`] answers the calls of all operations. Other methods are in the table of
//! [`methods`], and the pipeline and the watch are services of their own.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod cluster;
pub(crate) mod for_others;
pub(crate) mod local;
pub(crate) mod logins;
pub(crate) mod methods;
pub(crate) mod oauth_clients;
pub(crate) mod pipeline;
pub(crate) mod reflection;
pub(crate) mod revocation;
pub(crate) mod subjects;
pub(crate) mod tenants;
pub(crate) mod unary;
pub(crate) mod waiting;
pub(crate) mod watch;
