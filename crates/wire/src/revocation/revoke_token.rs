//! `RevokeToken`: revokes a refresh token's family (RFC 7009).

use jeton_types::command::{Operation, RevokeToken};

use super::to_revocation;
use crate::answer::Revocation;
use crate::check::Violation;
use crate::decode::{Write, presented};
use crate::encode::Header;
use crate::field::{Wire as _, decode_field};
use crate::pb::v1;
use crate::pb::v1::revoke_token_response::Outcome;
use crate::response::response;

/// Builds the request.
#[must_use]
pub fn encode_request(header: Header<'_>, revoke: &RevokeToken) -> v1::RevokeTokenRequest {
    v1::RevokeTokenRequest {
        tenant: header.tenant(),
        request: header.request(),
        token: header.token(&revoke.token),
        client: revoke.client.to_wire(),
    }
}

pub(crate) fn decode_request(request: v1::RevokeTokenRequest) -> Result<Write, Violation> {
    let (token, mac) = presented(request.token)?;
    let client = decode_field("client", request.client)?;
    Ok(Write::new(Operation::RevokeToken(RevokeToken { token, client }), mac))
}

response!(
    /// Decodes the result of the revocation.
    done => RevokeTokenResponse::Result(to_revocation(&done)?) -> Revocation, in "result"
);
