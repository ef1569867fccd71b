//! Transactions. Their operations are the requests of the other services, without tenant and
//! request id. Their results are the responses of those services.

pub mod part;
pub mod transact;
