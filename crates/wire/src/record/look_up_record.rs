//! `LookUpRecord`: returns a record. Unlike `GetRecord`, it is a write, because it counts failed
//! lookups for a rate limit.

use jeton_types::command::{LookUpRecord, RecordName};
use jeton_types::ids::Mac;
use jeton_types::reply::{RecordView, Success};

use crate::answer::WriteOutcome;
use crate::check::{self, Violation};
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::pb::v1::look_up_record_request::By;
use crate::pb::v1::look_up_record_response::Outcome;
use crate::reply::reply_mismatch;
use crate::{Failure, refusal};

/// The decoded response.
pub type DecodedResponse = WriteOutcome<RecordView>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &LookUpRecord) -> v1::LookUpRecordRequest {
    v1::LookUpRecordRequest {
        tenant: header.tenant(),
        request: header.request(),
        by: command.by.to_wire(),
        kind: command.kind.to_wire(),
        // The digest of the end user's session id or IP address, which the rate limit counts by.
        guesser: command.guesser.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::LookUpRecordRequest) -> Result<WriteRequest, Violation> {
    let command = LookUpRecord {
        by: decode_field("by", request.by)?,
        kind: decode_field("kind", request.kind)?,
        guesser: decode_field("guesser", request.guesser)?,
    };
    Ok(WriteRequest::new(command))
}

impl ProtoConvert<Option<By>> for RecordName {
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

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::LookUpRecordResponse, Failure> {
    let Success::RecordFound(record) = success else { return Err(reply_mismatch()) };
    let outcome = Outcome::Record(record.to_wire());
    Ok(v1::LookUpRecordResponse { outcome: Some(outcome), ..Default::default() })
}

/// Decodes the record that was found.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::LookUpRecordResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Record(pb) => Ok(decode_field("record", pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    WriteOutcome::new(response.position, outcome)
}
