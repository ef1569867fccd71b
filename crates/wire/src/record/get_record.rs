//! Encodes and decodes the messages of `GetRecord`.

use bytes::Bytes;
use jeton_types::command::RecordName;
use jeton_types::ids::{RecordKind, TenantId};
use jeton_types::reply::RecordView;

use super::view;
use crate::answer::ReadOutcome;
use crate::check::Violation;
use crate::decode::Consistency;
use crate::encode;
use crate::field::{Wire as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::get_record_response::Outcome;
use crate::query::Query;
use crate::response::response_decoder;

/// Builds the request.
#[must_use]
pub fn encode_request(
    tenant: &TenantId,
    kind: &RecordKind,
    by: &RecordName,
    include_suspended: bool,
    consistency: Consistency,
) -> v1::GetRecordRequest {
    let (key, index_key) = match by {
        RecordName::Key(key) => (key.to_wire(), Bytes::new()),
        RecordName::Index(key) => (Bytes::new(), key.to_wire()),
    };

    v1::GetRecordRequest {
        tenant: tenant.to_wire(),
        kind: kind.to_wire(),
        key,
        consistency: encode::consistency(consistency),
        index_key,
        include_suspended,
    }
}

pub(crate) fn decode_request(request: v1::GetRecordRequest) -> Result<Query, Violation> {
    let kind = decode_field("kind", request.kind)?;
    let by = match (request.key.is_empty(), request.index_key.is_empty()) {
        (_, true) => RecordName::Key(decode_field("key", request.key)?),
        (true, false) => RecordName::Index(decode_field("index_key", request.index_key)?),
        (false, false) => {
            let problem = "is set together with key: send one of them";
            return Err(Violation::new("index_key", problem));
        }
    };

    Ok(Query::Record { kind, by, include_suspended: request.include_suspended })
}

/// Builds the response.
#[must_use]
pub fn encode_response(read: v1::ReadMark, record: RecordView) -> v1::GetRecordResponse {
    let outcome = Some(Outcome::Record(Box::new(record.to_wire())));
    v1::GetRecordResponse { read: Some(read), outcome }
}

response_decoder!(
    /// Decodes the record.
    (r: GetRecordResponse, read) -> ReadOutcome<RecordView> {
        Outcome::Record(record) => view::decode(*record)?
    }
);
