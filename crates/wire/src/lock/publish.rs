//! Converts the messages of `Publish`, with which a lock's holder sends its computed result to the
//! waiting callers.

use jeton_types::command::Publish;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(
    Publish = PublishRequest { lease: lease, sealed: sealed_result, ttl: ttl_ms, release: release }
);
response!(
    /// Decodes the response to `Publish`, which is either a success without data or a refusal.
    Done::Published => PublishResponse {} -> ()
);
