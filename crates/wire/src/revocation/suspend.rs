//! `Suspend`.

use jeton_types::command::Suspend;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(Suspend = SuspendRequest { what: what, reason: reason });
response!(
    /// Whether it was suspended already.
    Done::Suspended { already } => SuspendResponse { already } -> bool
);
