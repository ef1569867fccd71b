//! Converts the messages of `GetRecord`, which reads a record by its primary key or by an index
//! key.

use bytes::Bytes;
use jeton_types::command::RecordName;
use jeton_types::ids::{RecordKind, TenantId};
use jeton_types::reply::RecordView;

use super::view;
use crate::answer::ReadOutcome;
use crate::check::{self, Violation};
use crate::decode::Consistency;
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::get_record_response::Outcome;
use crate::query::Query;
use crate::{encode, refusal};

/// The decoded response.
pub type DecodedResponse = ReadOutcome<RecordView>;

/// Builds the request.
#[must_use]
pub fn encode_request(
    tenant: &TenantId,
    kind: &RecordKind,
    selector: &RecordName,
    include_suspended: bool,
    consistency: Consistency,
) -> v1::GetRecordRequest {
    let (key, index_key) = match selector {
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

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::GetRecordRequest) -> Result<Query, Violation> {
    let kind = decode_field("kind", request.kind)?;
    let selector = if request.index_key.is_empty() {
        RecordName::Key(decode_field("key", request.key)?)
    } else if request.key.is_empty() {
        RecordName::Index(decode_field("index_key", request.index_key)?)
    } else {
        let problem = "is set together with key: send one of them";
        return Err(Violation::new("index_key", problem));
    };

    Ok(Query::Record { kind, by: selector, include_suspended: request.include_suspended })
}

/// Builds the response. `read` holds the log position and maximum staleness of the data.
#[must_use]
pub fn encode_response(read: v1::ReadMark, record: RecordView) -> v1::GetRecordResponse {
    let outcome = Some(Outcome::Record(Box::new(record.to_wire())));
    v1::GetRecordResponse { read: Some(read), outcome }
}

/// Decodes the record.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::GetRecordResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Record(record) => Ok(view::decode(*record)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    ReadOutcome::new(response.read, outcome)
}
