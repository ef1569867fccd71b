//! Commands that read and change a tenant's data: tokens, sessions, records, locks and revocations.

pub mod check;
pub mod family;
pub mod lock;
mod ownerless;
pub mod record;
pub mod revocation;
pub mod revoke;
pub mod session;
pub mod subject;
pub mod suspend;
pub mod token;
pub mod watch;
pub mod why;
