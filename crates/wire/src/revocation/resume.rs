//! Encodes and decodes the messages of `Resume`.

use jeton_types::command::Resume;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(Resume = ResumeRequest { what: what });
response!(
    /// Decodes the response: `true` if the target was not suspended.
    Done::Resumed { already } => ResumeResponse { already } -> bool
);
