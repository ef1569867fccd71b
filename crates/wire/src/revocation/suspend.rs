//! Encodes and decodes the messages of `Suspend`.

use jeton_types::command::Suspend;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(Suspend = SuspendRequest { what: what, reason: reason });
response!(
    /// Decodes the response: `true` if the target was already suspended.
    Done::Suspended { already } => SuspendResponse { already } -> bool
);
