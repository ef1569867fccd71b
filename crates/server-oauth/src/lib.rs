//! The public standards around OAuth 2.0: revocation, introspection, Global Token Revocation,
//! Shared Signals and Token Status Lists.
//!
//! The modules `endpoints` and `signals` each provide an HTTP router with its own state, and admin
//! methods for operators. Only this crate signs and verifies JSON Web Tokens.

// JSON Web Tokens and their keys.
pub mod jwt;

// The two protocols. Neither uses the other.
pub mod endpoints;
pub mod signals;
