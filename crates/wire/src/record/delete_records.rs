//! `DeleteRecords`: deletes all records with an index key.

use jeton_core::command::DeleteRecords;
use jeton_core::reply::Done;

use crate::request::request;
use crate::response::response;

request!(DeleteRecords = DeleteRecordsRequest { kind: kind, index: index_key });
response!(
    /// From where on they are gone.
    Done::Cut => DeleteRecordsResponse {} -> ()
);
