//! Converts the messages of `PutRecord`, which creates or replaces a record, such as an
//! authorization code or a web session.

use jeton_types::command::{PutCondition, PutRecord, RecordKey, RecordLogin};
use jeton_types::ids::Mac;
use jeton_types::reply::Success;

use crate::Failure;
use crate::answer::{WriteOutcome, decode_write_outcome};
use crate::check::Violation;
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::pb::v1::put_record_request::When;
use crate::reply::reply_mismatch;

/// The decoded response: the record's new version.
pub type DecodedResponse = WriteOutcome<u64>;

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &PutRecord) -> v1::PutRecordRequest {
    v1::PutRecordRequest {
        tenant: header.tenant(),
        request: header.request(),
        when: command.when.to_wire(),
        kind: command.kind.to_wire(),
        key: command.key.to_wire(),
        value: command.value.to_wire(),
        lifetime_ms: command.lifetime.to_wire(),
        index_keys: command.index.to_wire(),
        // The subject, client and other owners whose revocation also revokes the record.
        roots: command.roots.to_wire(),
        family_id: command.family.to_wire(),
        preconditions: command.preconditions.to_wire(),
        authenticated_at_position: command.authenticated_at.to_wire(),
        expires_at_unix_ms: command.ends_at.to_wire(),
        idle_ms: command.idle.to_wire(),
        made_from: command.made_from.to_wire(),
        created_position: command.created.to_wire(),
        login: command.login.to_wire(),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::PutRecordRequest) -> Result<WriteRequest, Violation> {
    let command = PutRecord {
        when: decode_field("when", request.when)?,
        kind: decode_field("kind", request.kind)?,
        key: decode_field("key", request.key)?,
        value: decode_field("value", request.value)?,
        lifetime: decode_field("lifetime_ms", request.lifetime_ms)?,
        index: decode_field("index_keys", request.index_keys)?,
        roots: decode_field("roots", request.roots)?,
        family: decode_field("family_id", request.family_id)?,
        preconditions: decode_field("preconditions", request.preconditions)?,
        authenticated_at: decode_field(
            "authenticated_at_position",
            request.authenticated_at_position,
        )?,
        ends_at: decode_field("expires_at_unix_ms", request.expires_at_unix_ms)?,
        idle: decode_field("idle_ms", request.idle_ms)?,
        made_from: decode_field("made_from", request.made_from)?,
        created: decode_field("created_position", request.created_position)?,
        login: decode_field("login", request.login)?,
    };
    Ok(WriteRequest::new(command))
}

/// Converts the condition of the write: the record must be absent, or have a given version.
impl ProtoConvert<Option<When>> for PutCondition {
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
                // The leading `/` keeps the name of the enclosing `oneof` out of the field's path.
                Err(Violation::new("/absent", "is false: set it to true, or leave it out"))
            }
            Some(When::Version(version)) => Ok(Self::Version(version)),
        }
    }
}

impl ProtoConvert<v1::RecordLogin> for RecordLogin {
    fn to_wire(&self) -> v1::RecordLogin {
        v1::RecordLogin { ip: self.ip.to_wire(), anonymous: self.anonymous }
    }

    fn from_wire(pb: v1::RecordLogin) -> Result<Self, Violation> {
        Ok(Self { ip: decode_field("ip", pb.ip)?, anonymous: pb.anonymous })
    }
}

impl ProtoConvert<v1::RecordKey> for RecordKey {
    fn to_wire(&self) -> v1::RecordKey {
        v1::RecordKey { kind: self.kind.to_wire(), key: self.key.to_wire() }
    }

    fn from_wire(pb: v1::RecordKey) -> Result<Self, Violation> {
        Ok(Self { kind: decode_field("kind", pb.kind)?, key: decode_field("key", pb.key)? })
    }
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    _issued_token_mac: Option<&Mac>,
) -> Result<v1::PutRecordResponse, Failure> {
    let Success::RecordPut { version } = success else { return Err(reply_mismatch()) };
    Ok(v1::PutRecordResponse { version, ..Default::default() })
}

/// Decodes the record's new version.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::PutRecordResponse) -> Result<DecodedResponse, Violation> {
    decode_write_outcome(response.position, response.refusal, response.version)
}
