//! `Consume`: returns a record's value, and marks the record as used, so that only one caller gets
//! the value. A request that creates a family can also consume a record.

use jeton_types::command::Consume;
use jeton_types::reply::{ConsumedRecord, Done};

use crate::check::{self, Violation};
use crate::decode::Write;
use crate::encode::Header;
use crate::field::{Wire as _, decode_field, message};
use crate::pb::v1;
use crate::pb::v1::consume_response::Outcome;
use crate::response::response;

message!(Consume = Consumption {
    guesser: guesser,
    kind: kind,
    key: key,
    preconditions: preconditions,
    revoke_on_replay: revoke_on_replay,
    keep_value: keep_value,
} without { family });

/// Builds the request.
#[must_use]
pub fn encode_request(header: Header<'_>, consume: &Consume) -> v1::ConsumeRequest {
    v1::ConsumeRequest {
        tenant: header.tenant(),
        request: header.request(),
        record: Some(consume.to_wire()),
        family_id: consume.family.to_wire(),
    }
}

pub(crate) fn decode_request(request: v1::ConsumeRequest) -> Result<Write, Violation> {
    let mut consume: Consume = decode_field("record", check::required("record", request.record)?)?;
    consume.family = decode_field("family_id", request.family_id)?;
    Ok(Write::new(consume, None))
}

message!(
    ConsumedRecord = ConsumedRecord {
        value: value,
        created_at: created_at_unix_ms,
        origin: origin_position,
        authenticated_at: authenticated_at_position,
        expires_at: expires_at_unix_ms,
    }
);
response!(
    /// Decodes the consumed record.
    Done::Consumed(record) => ConsumeResponse::First(*record) -> ConsumedRecord
);
