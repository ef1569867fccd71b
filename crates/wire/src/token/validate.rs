//! Encodes and decodes the messages of `Validate`.

use jeton_types::command::Binding;
use jeton_types::ids::{ClientId, TenantId};
use jeton_types::read::FamilyView;

use super::family;
use crate::answer::ReadOutcome;
use crate::check::Violation;
use crate::decode::{Consistency, presented};
use crate::field::{Wire as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::validate_response::Outcome;
use crate::query::Query;
use crate::response::response_decoder;
use crate::{Failure, encode};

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

pub(crate) fn decode_request(request: v1::ValidateRequest) -> Result<Query, Violation> {
    let (token, mac) = presented(request.token)?;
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

response_decoder!(
    /// Decodes the token's family. The outcome is a refusal unless the family is active and the
    /// token is its newest token.
    (r: ValidateResponse, read) -> ReadOutcome<FamilyView> {
        Outcome::Active(pb) => family::decode(*pb)?
    }
);
