//! Converts the messages of `CreateFamily`, which starts the chain of refresh tokens for a new
//! login.

use jeton_types::command::CreateFamily;
use jeton_types::ids::{FamilyId, Mac};
use jeton_types::reply::Success;

use crate::answer::{IssuedTokenParts, WriteOutcome, decode_issued};
use crate::check::{self, Violation};
use crate::decode::WriteRequest;
use crate::encode::WriteHeader;
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::create_family_response::Outcome;
use crate::reply::{self, reply_mismatch};
use crate::{Failure, refusal};

/// The decoded response.
pub type DecodedResponse = WriteOutcome<CreatedFamily>;

/// A created family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatedFamily {
    /// The family's first token.
    pub token: IssuedTokenParts,
    /// The families that were revoked to keep the subject within its limit on active families,
    /// oldest first.
    pub evicted: Vec<FamilyId>,
    /// Whether the number of stored families exceeds the tenant's soft quota.
    pub over_soft_quota: bool,
}

/// Builds the request.
#[must_use]
pub fn encode_request(header: WriteHeader<'_>, command: &CreateFamily) -> v1::CreateFamilyRequest {
    let (grace_ms, grace_until_used) = command.grace.to_wire();
    v1::CreateFamilyRequest {
        tenant: header.tenant(),
        request: header.request(),
        family_id: command.family.to_wire(),
        secret_digest: command.digest.to_wire(),
        opaque: command.opaque.to_wire(),
        subject: command.subject.to_wire(),
        client: command.client.to_wire(),
        device: command.device.to_wire(),
        binding: command.binding.to_wire(),
        ip: command.ip.to_wire(),
        attributes: command.attributes.to_wire(),
        payload: command.payload.to_wire(),
        lifetime_ms: command.lifetime.to_wire(),
        idle_ms: command.idle.to_wire(),
        grace_ms,
        grace_until_used,
        authenticated_at_position: command.authenticated_at.to_wire(),
        // The limit on the subject's active families.
        cap: command.cap.to_wire(),
        session: command.session.to_wire(),
        // The authorization code to consume atomically with the creation.
        code: command.code.to_wire(),
        grant: command.grant.to_wire(),
        parent_family_id: command.parent.to_wire(),
        issued_at_unix_ms: command.issued_at.to_wire(),
        // The client has generated the token, so the node doesn't have to.
        mint: false,
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::CreateFamilyRequest) -> Result<WriteRequest, Violation> {
    check_request(&request)?;

    let command = CreateFamily {
        family: decode_field("family_id", request.family_id)?,
        digest: decode_field("secret_digest", request.secret_digest)?,
        opaque: decode_field("opaque", request.opaque)?,
        subject: decode_field("subject", request.subject)?,
        client: decode_field("client", request.client)?,
        device: decode_field("device", request.device)?,
        binding: decode_field("binding", request.binding)?,
        ip: decode_field("ip", request.ip)?,
        attributes: decode_field("attributes", request.attributes)?,
        payload: decode_field("payload", request.payload)?,
        lifetime: decode_field("lifetime_ms", request.lifetime_ms)?,
        idle: decode_field("idle_ms", request.idle_ms)?,
        grace: decode_field("grace_ms", (request.grace_ms, request.grace_until_used))?,
        authenticated_at: decode_field(
            "authenticated_at_position",
            request.authenticated_at_position,
        )?,
        cap: decode_field("cap", request.cap)?,
        session: decode_field("session", request.session)?,
        code: decode_field("code", request.code)?,
        grant: decode_field("grant", request.grant)?,
        parent: decode_field("parent_family_id", request.parent_family_id)?,
        issued_at: decode_field("issued_at_unix_ms", request.issued_at_unix_ms)?,
    };
    Ok(WriteRequest::new(command))
}

/// Rejects a request with `mint` set, or with an all-zero family id.
///
/// `mint` asks the node to generate the token. For a standalone request, the node has already done
/// that and cleared the flag. So the flag can only still be set inside a transaction, where the
/// node doesn't generate tokens.
///
/// The all-zero id is reserved, because the Go client uses it to mean "no family".
fn check_request(request: &v1::CreateFamilyRequest) -> Result<(), Violation> {
    if request.mint {
        let problem = "is not allowed in a transaction: create the family in a call of its own";
        return Err(Violation::new("mint", problem));
    }
    if request.family_id[..] == [0_u8; 16] {
        return Err(Violation::new("family_id", "has only zeros: choose 16 random bytes"));
    }
    Ok(())
}

/// Builds the response to a successful command. `operation::reply` fills in the log position.
pub(crate) fn encode_response(
    success: Success,
    mac: Option<&Mac>,
) -> Result<v1::CreateFamilyResponse, Failure> {
    let Success::FamilyCreated(created) = success else { return Err(reply_mismatch()) };
    Ok(v1::CreateFamilyResponse {
        outcome: Some(Outcome::Created(reply::encode_issued(&created.first, mac)?)),
        evicted_family_ids: created.evicted.iter().map(|family| family.to_wire()).collect(),
        over_soft_quota: created.over_soft_quota,
        ..Default::default()
    })
}

/// Decodes the new family's first token and the evicted families.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::CreateFamilyResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Created(token) => {
            let evicted_ids = response.evicted_family_ids.iter();
            let evicted_ids = evicted_ids.map(|family| check::family("evicted_family_ids", family));
            Ok(CreatedFamily {
                token: decode_issued("created", &token)?,
                evicted: evicted_ids.collect::<Result<_, _>>()?,
                over_soft_quota: response.over_soft_quota,
            })
        }
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    WriteOutcome::new(response.position, outcome)
}
