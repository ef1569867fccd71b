//! Commands that read and change a tenant's data: tokens, sessions, records, locks and revocations.

pub(crate) mod check;
pub(crate) mod family;
pub(crate) mod import_redis;
pub(crate) mod lock;
pub(crate) mod record;
pub(crate) mod revocation;
pub(crate) mod revoke;
pub(crate) mod session;
pub(crate) mod subject;
pub(crate) mod suspend;
pub(crate) mod token;
pub(crate) mod watch;
pub(crate) mod why;
