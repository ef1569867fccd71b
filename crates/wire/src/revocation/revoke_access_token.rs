//! `RevokeAccessToken`: revokes an access token by its `jti` (RFC 7009).

use jeton_types::command::RevokeAccessToken;

use super::to_revocation;
use crate::answer::Revocation;
use crate::pb::v1::revoke_access_token_response::Outcome;
use crate::request::request;
use crate::response::response;

request!(
    RevokeAccessToken =
        RevokeAccessTokenRequest { jti: jti, client: client, expires_at: expires_at_unix_ms }
);
response!(
    /// Decodes the result of the revocation.
    done => RevokeAccessTokenResponse::Result(to_revocation(&done)?) -> Revocation, in "result"
);
