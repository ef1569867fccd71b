//! `LookUpRecord`: returns a record. Unlike `GetRecord`, it is a write, because it counts failed
//! lookups for a rate limit.

use jeton_types::command::{LookUpRecord, RecordName};
use jeton_types::reply::{Done, RecordView};

use crate::check::Violation;
use crate::field::{Wire, decode_field};
use crate::pb::v1::look_up_record_request::By;
use crate::pb::v1::look_up_record_response::Outcome;
use crate::request::request;
use crate::response::response;

request!(LookUpRecord = LookUpRecordRequest { by: by, kind: kind, guesser: guesser });

impl Wire<Option<By>> for RecordName {
    fn to_wire(&self) -> Option<By> {
        Some(match self {
            Self::Key(key) => By::Key(key.to_wire()),
            Self::Index(key) => By::IndexKey(key.to_wire()),
        })
    }

    fn from_wire(pb: Option<By>) -> Result<Self, Violation> {
        // With a leading `/`, an error names the field without the enclosing `oneof` as a prefix:
        // see `prefix_path`.
        match pb {
            Some(By::Key(key)) => decode_field("/key", key).map(Self::Key),
            Some(By::IndexKey(key)) => decode_field("/index_key", key).map(Self::Index),
            None => Err(Violation::new("/key", "is missing: name a key or an index_key")),
        }
    }
}

response!(
    /// Decodes the record that was found.
    Done::RecordFound(record) => LookUpRecordResponse::Record(*record) -> RecordView, in "record"
);
