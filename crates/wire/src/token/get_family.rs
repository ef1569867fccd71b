//! `GetFamily`: returns a family by its id, or by one of its tokens.

use bytes::Bytes;
use jeton_types::ids::{FamilyId, TenantId};
use jeton_types::read::FamilyView;

use super::family;
use crate::answer::ReadOutcome;
use crate::check::{self, Violation};
use crate::decode::{Consistency, presented};
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::get_family_response::Outcome;
use crate::query::Query;
use crate::{Failure, encode, refusal};

/// The decoded response.
pub type DecodedResponse = ReadOutcome<FamilyView>;

/// Builds the request with a family's id.
#[must_use]
pub fn encode_request(
    tenant: &TenantId,
    family: FamilyId,
    consistency: Consistency,
) -> v1::GetFamilyRequest {
    v1::GetFamilyRequest {
        tenant: tenant.to_wire(),
        family_id: family.to_wire(),
        token: None,
        consistency: encode::consistency(consistency),
    }
}

/// Builds the request with one of the family's tokens. See [`encode::presented`].
#[must_use]
pub fn encode_request_by_token(
    tenant: &TenantId,
    token: v1::PresentedToken,
    consistency: Consistency,
) -> v1::GetFamilyRequest {
    v1::GetFamilyRequest {
        tenant: tenant.to_wire(),
        family_id: Bytes::new(),
        token: Some(token),
        consistency: encode::consistency(consistency),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::GetFamilyRequest) -> Result<Query, Violation> {
    match request.token {
        None => decode_field("family_id", request.family_id).map(Query::Family),
        Some(_) if !request.family_id.is_empty() => {
            let problem = "is set together with a token: send one of them";
            Err(Violation::new("family_id", problem))
        }
        token => presented(token).map(|(token, mac)| Query::FamilyByToken { token, mac }),
    }
}

/// Builds the response. `read` holds the log position and maximum staleness of the data.
///
/// # Errors
/// Returns a [`Failure`] if the refusal that explains why the family is inactive (`dead`) can only
/// be sent as a gRPC error.
pub fn encode_response(
    read: v1::ReadMark,
    family: FamilyView,
) -> Result<v1::GetFamilyResponse, Failure> {
    let outcome = Some(Outcome::Family(family::encode(family)?.into()));
    Ok(v1::GetFamilyResponse { read: Some(read), outcome })
}

/// Decodes the family, which may be revoked or expired.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::GetFamilyResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Family(pb) => Ok(family::decode(*pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    ReadOutcome::new(response.read, outcome)
}
