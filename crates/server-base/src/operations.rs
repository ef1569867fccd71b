//! Executes the operations of the API, such as a rotation, from request to response.
//!
//! The [`dispatcher`] accepts operations from every protocol. Their responses wait in the caller's
//! [`response_queue`].

pub(crate) mod caep;
pub mod dispatcher;
pub mod event_fanout;
pub(crate) mod lock_waiters;
pub(crate) mod mac_keys;
pub(crate) mod minting;
pub(crate) mod pending;
pub mod reads;
pub mod response_queue;
pub(crate) mod responses;
pub(crate) mod revocation_counts;
pub mod unary;
