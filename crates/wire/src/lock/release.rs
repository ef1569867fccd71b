//! `Release`.

use jeton_types::command::Release;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(Release = ReleaseRequest { lease: lease });
response!(
    /// Whether it was given back.
    Done::Released => ReleaseResponse {} -> ()
);
