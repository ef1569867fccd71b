//! Converts [`RecordView`] to and from its protobuf message.

use jeton_types::reply::RecordView;

use crate::check::Violation;
use crate::field::{decode_field, message};
use crate::pb::v1;

message!(RecordView = Record {
    kind: kind,
    key: key,
    value: value,
    version: version,
    created: created_position,
    created_at: created_at_unix_ms,
    origin: origin_position,
    expires_at: expires_at_unix_ms,
    expired: expired,
    consumed_at: consumed_at_unix_ms,
    index: index_keys,
    roots: roots,
    family: family_id,
    idle: idle_ms,
} without { to_renew });

pub(super) fn decode(pb: v1::Record) -> Result<RecordView, Violation> {
    decode_field("record", pb)
}
