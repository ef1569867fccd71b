//! Encodes and decodes the messages of `PutRecord`.

use jeton_types::command::{PutRecord, PutWhen, RecordKey};
use jeton_types::reply::Done;

use crate::check::Violation;
use crate::field::{Wire, message};
use crate::pb::v1::put_record_request::When;
use crate::request::request;
use crate::response::response;

request!(
    PutRecord = PutRecordRequest {
        when: when,
        kind: kind,
        key: key,
        value: value,
        lifetime: lifetime_ms,
        index: index_keys,
        roots: roots,
        family: family_id,
        preconditions: preconditions,
        authenticated_at: authenticated_at_position,
        ends_at: expires_at_unix_ms,
        idle: idle_ms,
        made_from: made_from,
        created: created_position,
    }
);

impl Wire<Option<When>> for PutWhen {
    fn to_wire(&self) -> Option<When> {
        match self {
            Self::Absent => Some(When::Absent(true)),
            Self::Version(version) => Some(When::Version(*version)),
            Self::Always => None,
        }
    }

    fn from_wire(pb: Option<When>) -> Result<Self, Violation> {
        match pb {
            None => Ok(Self::Always),
            Some(When::Absent(true)) => Ok(Self::Absent),
            Some(When::Absent(false)) => {
                Err(Violation::new("/absent", "is false: set it to true, or leave it out"))
            }
            Some(When::Version(version)) => Ok(Self::Version(version)),
        }
    }
}

message!(RecordKey = RecordKey { kind: kind, key: key });

response!(
    /// Decodes the record's new version.
    Done::RecordPut { version } => PutRecordResponse { version } -> u64
);
