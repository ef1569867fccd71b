//! Encodes and decodes the messages of `CreateFamily`.

use jeton_types::command::CreateFamily;
use jeton_types::ids::{FamilyId, Mac};
use jeton_types::reply::Done;

use crate::Failure;
use crate::answer::{IssuedTokenParts, WriteOutcome, decode_issued};
use crate::check::{self, Violation};
use crate::field::Wire as _;
use crate::pb::v1;
use crate::pb::v1::create_family_response::Outcome;
use crate::reply::{self, reply_mismatch};
use crate::request::request;
use crate::response::response_decoder;

/// A created family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatedFamily {
    /// The family's first token.
    pub token: IssuedTokenParts,
    /// The families that were revoked to keep the subject within its cap, oldest first.
    pub evicted: Vec<FamilyId>,
    /// Whether the number of stored families exceeds the tenant's soft quota.
    pub over_soft_quota: bool,
}

request!(CreateFamily = CreateFamilyRequest, checked by check_request);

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

pub(crate) fn encode_response(
    done: Done,
    mac: Option<&Mac>,
) -> Result<v1::CreateFamilyResponse, Failure> {
    let Done::FamilyCreated(created) = done else { return Err(reply_mismatch()) };
    Ok(v1::CreateFamilyResponse {
        outcome: Some(Outcome::Created(reply::encode_issued(&created.first, mac)?)),
        evicted_family_ids: created.evicted.iter().map(|family| family.to_wire()).collect(),
        over_soft_quota: created.over_soft_quota,
        ..Default::default()
    })
}

response_decoder!(
    /// Decodes the new family's first token and the evicted families.
    (r: CreateFamilyResponse, position) -> WriteOutcome<CreatedFamily> {
        Outcome::Created(token) => {
            let evicted_ids = r.evicted_family_ids.iter();
            let evicted_ids = evicted_ids.map(|family| check::family("evicted_family_ids", family));
            CreatedFamily {
                token: decode_issued("created", &token)?,
                evicted: evicted_ids.collect::<Result<_, _>>()?,
                over_soft_quota: r.over_soft_quota,
            }
        }
    }
);
