//! Commands about issuers, streams, and the events that receivers get.

pub(crate) mod issuer;
pub(crate) mod signal;
pub(crate) mod stream;
