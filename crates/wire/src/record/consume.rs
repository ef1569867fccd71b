//! `Consume`: returns a record's value, and marks the record as used, so that only one caller gets
//! the value. A request that creates a family can also consume a record.

use jeton_types::command::Consume;
use jeton_types::ids::Mac;
use jeton_types::reply::{ConsumedRecord, Success};

use crate::answer::WriteOutcome;
use crate::check::{self, Violation};
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::pb::v1::consume_response::Outcome;
use crate::reply::reply_mismatch;
use crate::{Failure, refusal};

/// The decoded response.
pub type DecodedResponse = WriteOutcome<ConsumedRecord>;

impl ProtoConvert<v1::Consumption> for Consume {
    fn to_wire(&self) -> v1::Consumption {
        v1::Consumption {
            // Identifies the end user for the rate limit on failed lookups.
            guesser: self.guesser.to_wire(),
            kind: self.kind.to_wire(),
            key: self.key.to_wire(),
            preconditions: self.preconditions.to_wire(),
            revoke_on_replay: self.revoke_on_replay.to_wire(),
            keep_value: self.keep_value.to_wire(),
        }
    }

    fn from_wire(pb: v1::Consumption) -> Result<Self, Violation> {
        Ok(Self {
            guesser: decode_field("guesser", pb.guesser)?,
            kind: decode_field("kind", pb.kind)?,
            key: decode_field("key", pb.key)?,
            preconditions: decode_field("preconditions", pb.preconditions)?,
            revoke_on_replay: decode_field("revoke_on_replay", pb.revoke_on_replay)?,
            keep_value: decode_field("keep_value", pb.keep_value)?,
            // The family id is a field of the enclosing request: see `decode_request`.
            family: None,
        })
    }
}

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, consume: &Consume) -> v1::ConsumeRequest {
    v1::ConsumeRequest {
        tenant: header.tenant(),
        request: header.request(),
        record: Some(consume.to_wire()),
        family_id: consume.family.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::ConsumeRequest) -> Result<WriteRequest, Violation> {
    let mut consume: Consume = decode_field("record", check::required("record", request.record)?)?;
    consume.family = decode_field("family_id", request.family_id)?;
    Ok(WriteRequest::new(consume))
}

impl ProtoConvert<v1::ConsumedRecord> for ConsumedRecord {
    fn to_wire(&self) -> v1::ConsumedRecord {
        v1::ConsumedRecord {
            value: self.value.to_wire(),
            created_at_unix_ms: self.created_at.to_wire(),
            origin_position: self.origin.to_wire(),
            authenticated_at_position: self.authenticated_at.to_wire(),
            expires_at_unix_ms: self.expires_at.to_wire(),
        }
    }

    fn from_wire(pb: v1::ConsumedRecord) -> Result<Self, Violation> {
        Ok(Self {
            value: decode_field("value", pb.value)?,
            created_at: decode_field("created_at_unix_ms", pb.created_at_unix_ms)?,
            origin: decode_field("origin_position", pb.origin_position)?,
            authenticated_at: decode_field(
                "authenticated_at_position",
                pb.authenticated_at_position,
            )?,
            expires_at: decode_field("expires_at_unix_ms", pb.expires_at_unix_ms)?,
        })
    }
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::ConsumeResponse, Failure> {
    let Success::Consumed(record) = success else { return Err(reply_mismatch()) };
    // `First` means that this caller was the first to consume the record.
    let outcome = Outcome::First(record.to_wire());
    Ok(v1::ConsumeResponse { outcome: Some(outcome), ..Default::default() })
}

/// Decodes the consumed record.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::ConsumeResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::First(pb) => Ok(ConsumedRecord::from_wire(pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    WriteOutcome::new(response.position, outcome)
}
