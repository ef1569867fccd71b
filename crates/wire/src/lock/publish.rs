//! `Publish`: sends the result of a single flight to the callers that wait for it.

use jeton_types::command::Publish;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(
    Publish = PublishRequest { lease: lease, sealed: sealed_result, ttl: ttl_ms, release: release }
);
response!(
    /// Decodes whether the result was published.
    Done::Published => PublishResponse {} -> ()
);
