//! Connections to the client port: how they are accepted, limited, and attributed to an address.

pub mod accept;
pub mod limit;
pub mod proxies;
