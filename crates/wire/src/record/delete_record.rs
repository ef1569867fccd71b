//! Encodes and decodes the messages of `DeleteRecord`.

use jeton_types::command::DeleteRecord;
use jeton_types::reply::Done;

use crate::request::request;
use crate::response::response;

request!(
    DeleteRecord =
        DeleteRecordRequest { kind: kind, key: key, version: version, created: created_position }
);
response!(
    /// Decodes whether the record existed.
    Done::RecordDeleted { existed } => DeleteRecordResponse { existed } -> bool
);
