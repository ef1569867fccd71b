//! `Acquire`.

use jeton_types::command::Acquire;
use jeton_types::reply::{Done, Granted};

use crate::field::message;
use crate::pb::v1::acquire_response::Outcome;
use crate::request::request;
use crate::response::response;

request!(Acquire = AcquireRequest { lock: lock, holder: holder, ttl: ttl_ms, wait: wait_ms });

message!(Granted = LockGrant { fence: fence, ttl: ttl_ms, waited: waited });
// A place in the queue is no answer: the node answers a waiting caller when its wait is over.
response!(
    /// The grant.
    Done::Granted(it) => AcquireResponse::Granted(it) -> Granted
);
