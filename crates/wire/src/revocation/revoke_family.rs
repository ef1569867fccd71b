//! Encodes and decodes the messages of `RevokeFamily`.

use jeton_types::command::RevokeFamily;

use super::to_revocation;
use crate::answer::Revocation;
use crate::pb::v1::revoke_family_response::Outcome;
use crate::request::request;
use crate::response::response;

request!(RevokeFamily = RevokeFamilyRequest { family: family_id, reason: reason });
response!(
    /// Decodes the result of the revocation.
    done => RevokeFamilyResponse::Result(to_revocation(&done)?) -> Revocation, in "result"
);
