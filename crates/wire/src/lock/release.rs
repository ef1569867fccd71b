//! Encodes and decodes the messages of `Release`.

use jeton_types::command::Release;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(Release = ReleaseRequest { lease: lease });
response!(
    /// Decodes the response to `Release`, which is either a success without data or a refusal.
    Done::Released => ReleaseResponse {} -> ()
);
