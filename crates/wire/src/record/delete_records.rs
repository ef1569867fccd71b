//! `DeleteRecords`: deletes all records that are indexed under a given index key.

use jeton_types::command::DeleteRecords;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(DeleteRecords = DeleteRecordsRequest { kind: kind, index: index_key });
response!(
    /// Decodes the position at which the records were deleted.
    Done::Cut => DeleteRecordsResponse {} -> ()
);
