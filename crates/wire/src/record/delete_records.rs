//! `DeleteRecords`: deletes all records with an index key.

use jeton_types::command::DeleteRecords;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(DeleteRecords = DeleteRecordsRequest { kind: kind, index: index_key });
response!(
    /// From where on they are gone.
    Done::Cut => DeleteRecordsResponse {} -> ()
);
