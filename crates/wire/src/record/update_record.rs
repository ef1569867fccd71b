//! `UpdateRecord`: changes only those fields of a record that are set in the request.

use jeton_types::command::UpdateRecord;
use jeton_types::ids::KeyDigest;
use jeton_types::reply::Done;

use crate::check::Violation;
use crate::field::{Wire, decode_field};
use crate::pb::v1;
use crate::request::request;
use crate::response::response;

request!(
    UpdateRecord = UpdateRecordRequest {
        kind: kind,
        key: key,
        version: version,
        value: value,
        lifetime: lifetime_ms,
        ends_at: expires_at_unix_ms,
        index: index_keys,
        created: created_position,
    }
);

impl Wire<v1::IndexKeys> for Vec<KeyDigest> {
    fn to_wire(&self) -> v1::IndexKeys {
        v1::IndexKeys { keys: self.to_wire() }
    }

    fn from_wire(pb: v1::IndexKeys) -> Result<Self, Violation> {
        decode_field("keys", pb.keys)
    }
}

response!(
    /// Decodes the record's new version.
    Done::RecordPut { version } => UpdateRecordResponse { version } -> u64
);
