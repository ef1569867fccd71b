//! JSON Web Tokens: signs this cluster's own, and verifies those of other servers.

pub(crate) mod claims;
pub(crate) mod sign;
pub mod verify;
