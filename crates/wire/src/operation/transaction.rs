//! Encodes and decodes transactions. Each operation in a transaction uses the same request and
//! response messages as a standalone call, but leaves the tenant and the request id unset.

pub mod part;
pub mod transact;
