//! Converts the messages of `Validate`, which checks that a refresh token is the newest token of an
//! active login, without spending it.

use jeton_types::command::Binding;
use jeton_types::ids::{ClientId, TenantId};
use jeton_types::read::FamilyView;

use super::family;
use crate::answer::ReadOutcome;
use crate::check::{self, Violation};
use crate::decode::{Consistency, presented};
use crate::field::{ProtoConvert as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::validate_response::Outcome;
use crate::query::Query;
use crate::{Failure, encode, refusal};

/// The decoded response.
pub type DecodedResponse = ReadOutcome<FamilyView>;

/// Builds the request for a token. See [`encode::presented`].
#[must_use]
pub fn encode_request(
    tenant: &TenantId,
    token: v1::PresentedToken,
    client: Option<&ClientId>,
    binding: &Binding,
    consistency: Consistency,
) -> v1::ValidateRequest {
    v1::ValidateRequest {
        tenant: tenant.to_wire(),
        token: Some(token),
        client: client.cloned().to_wire(),
        binding: binding.to_wire(),
        consistency: encode::consistency(consistency),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::ValidateRequest) -> Result<Query, Violation> {
    let (token, mac) = presented(request.token)?;
    // The thumbprints of the DPoP key and client certificate that came with the token.
    let binding: Binding = decode_field("binding", request.binding)?;
    binding.check()?;
    Ok(Query::Validate { token, mac, client: decode_field("client", request.client)?, binding })
}

/// Builds the response with the token's family.
///
/// # Errors
/// Returns a [`Failure`] if the refusal that explains why the family is inactive (`dead`) can only
/// be sent as a gRPC error.
pub fn encode_response(
    read: v1::ReadMark,
    family: FamilyView,
) -> Result<v1::ValidateResponse, Failure> {
    let outcome = Some(Outcome::Active(family::encode(family)?.into()));
    Ok(v1::ValidateResponse { read: Some(read), outcome })
}

/// Decodes the token's family. The outcome is a refusal unless the family is active and the
/// token is its newest token.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::ValidateResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Active(pb) => Ok(family::decode(*pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    ReadOutcome::new(response.read, outcome)
}
