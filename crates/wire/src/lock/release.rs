//! `Release`.

use jeton_core::command::Release;
use jeton_core::reply::Done;

use crate::request::request;
use crate::response::response;

request!(Release = ReleaseRequest { lease: lease });
response!(
    /// Whether it was given back.
    Done::Released => ReleaseResponse {} -> ()
);
