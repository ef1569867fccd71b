//! `Resume`.

use jeton_core::command::Resume;
use jeton_core::reply::Done;

use crate::request::request;
use crate::response::response;

request!(Resume = ResumeRequest { what: what });
response!(
    /// Whether it was not suspended.
    Done::Resumed { already } => ResumeResponse { already } -> bool
);
