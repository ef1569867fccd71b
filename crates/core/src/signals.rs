//! Publishes revocations as signed events on streams (Shared Signals), and as status lists of
//! access tokens. A tenant's issuer signs both.

pub mod issuer;
pub(crate) mod retention;
pub(crate) mod shuffle;
pub mod signal;
pub mod status_list;
pub mod stream;
pub mod tracked;
