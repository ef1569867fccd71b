//! Encodes and decodes the messages of `Acquire`.

use jeton_types::command::Acquire;
use jeton_types::reply::{Done, Granted};

use crate::field::message;
use crate::pb::v1::acquire_response::Outcome;
use crate::request::request;
use crate::response::response;

request!(Acquire = AcquireRequest { lock: lock, holder: holder, ttl: ttl_ms, wait: wait_ms });

message!(Granted = LockGrant { fence: fence, ttl: ttl_ms, waited: waited });
// `Done::Queued` needs no encoding, because it is never sent to the caller. The node keeps the call
// open, and responds when the wait for the lock is over.
response!(
    /// Decodes the granted lease.
    Done::Granted(granted) => AcquireResponse::Granted(granted) -> Granted
);
