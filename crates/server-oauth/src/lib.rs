//! The public standards around OAuth 2.0: revocation, introspection, Global Token Revocation,
//! Shared Signals and Token Status Lists.
//!
//! Each of the two protocols gives the server a router with a state of its own, and the methods by
//! which operators manage it. Only this crate signs and verifies JSON Web Tokens.

// JSON Web Tokens and their keys.
pub mod jwt;

// The two protocols. Neither uses the other.
pub mod endpoints;
pub mod signals;
