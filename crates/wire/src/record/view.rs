//! Converts [`RecordView`] to and from its protobuf message. A *view* is the data of a record that
//! is returned to callers.

use jeton_types::reply::RecordView;

use crate::check::Violation;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;

impl ProtoConvert<v1::Record> for RecordView {
    fn to_wire(&self) -> v1::Record {
        v1::Record {
            kind: self.kind.to_wire(),
            key: self.key.to_wire(),
            value: self.value.to_wire(),
            version: self.version.to_wire(),
            created_position: self.created.to_wire(),
            created_at_unix_ms: self.created_at.to_wire(),
            origin_position: self.origin.to_wire(),
            expires_at_unix_ms: self.expires_at.to_wire(),
            expired: self.expired.to_wire(),
            consumed_at_unix_ms: self.consumed_at.to_wire(),
            index_keys: self.index.to_wire(),
            roots: self.roots.to_wire(),
            family_id: self.family.to_wire(),
            idle_ms: self.idle.to_wire(),
        }
    }

    fn from_wire(pb: v1::Record) -> Result<Self, Violation> {
        Ok(Self {
            kind: decode_field("kind", pb.kind)?,
            key: decode_field("key", pb.key)?,
            value: decode_field("value", pb.value)?,
            version: decode_field("version", pb.version)?,
            created: decode_field("created_position", pb.created_position)?,
            created_at: decode_field("created_at_unix_ms", pb.created_at_unix_ms)?,
            origin: decode_field("origin_position", pb.origin_position)?,
            expires_at: decode_field("expires_at_unix_ms", pb.expires_at_unix_ms)?,
            expired: decode_field("expired", pb.expired)?,
            consumed_at: decode_field("consumed_at_unix_ms", pb.consumed_at_unix_ms)?,
            index: decode_field("index_keys", pb.index_keys)?,
            roots: decode_field("roots", pb.roots)?,
            family: decode_field("family_id", pb.family_id)?,
            idle: decode_field("idle_ms", pb.idle_ms)?,
            // Only the node that serves the read uses this flag, so it is not transmitted.
            to_renew: false,
        })
    }
}

pub(super) fn decode(pb: v1::Record) -> Result<RecordView, Violation> {
    decode_field("record", pb)
}
