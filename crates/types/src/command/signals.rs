//! Commands about issuers, streams, and the events that receivers get.

pub mod issuer;
pub mod signal;
pub mod stream;
