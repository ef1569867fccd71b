//! Commands for OpenID Shared Signals: an issuer signs security events, and a stream delivers them
//! to an external receiver.

pub mod issuer;
pub mod signal;
pub mod stream;
