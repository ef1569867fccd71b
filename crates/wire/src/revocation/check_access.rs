//! `CheckAccess`: takes the claims of access tokens, and checks whether each token may still be
//! used.

use jeton_types::access::{Access, AccessClaims, Basis, Denied};
use jeton_types::ids::{Position, TenantId, UnixMs};
use jeton_types::limits;

use crate::answer::ReadOutcome;
use crate::check::{self, Violation};
use crate::decode::Consistency;
use crate::field::{ProtoConvert, decode_field, unknown_enum_value};
use crate::pb::v1;
use crate::query::Query;
use crate::{encode, refusal};

/// Builds the request.
#[must_use]
pub fn encode_request(
    tenant: &TenantId,
    tokens: &[AccessClaims],
    consistency: Consistency,
) -> v1::CheckAccessRequest {
    v1::CheckAccessRequest {
        tenant: tenant.to_wire(),
        tokens: tokens.iter().map(ProtoConvert::to_wire).collect(),
        consistency: encode::consistency(consistency),
    }
}

impl ProtoConvert<v1::AccessClaims> for AccessClaims {
    fn to_wire(&self) -> v1::AccessClaims {
        v1::AccessClaims {
            jti: self.jti.to_wire(),
            subject: self.subject.to_wire(),
            client: self.client.to_wire(),
            device: self.device.to_wire(),
            session: self.session.to_wire(),
            family_id: self.family.to_wire(),
            position: self.position.to_wire(),
            issued_at_unix_ms: self.issued_at.to_wire(),
        }
    }

    fn from_wire(pb: v1::AccessClaims) -> Result<Self, Violation> {
        Ok(Self {
            jti: decode_field("jti", pb.jti)?,
            subject: decode_field("subject", pb.subject)?,
            client: decode_field("client", pb.client)?,
            device: decode_field("device", pb.device)?,
            session: decode_field("session", pb.session)?,
            family: decode_field("family_id", pb.family_id)?,
            position: decode_field("position", pb.position)?,
            issued_at: decode_field("issued_at_unix_ms", pb.issued_at_unix_ms)?,
        })
    }
}

/// Converts which check caused an access token to be denied.
impl ProtoConvert<i32> for Basis {
    fn to_wire(&self) -> i32 {
        let variant = match self {
            Self::Jti => v1::access_denied::Basis::Jti,
            Self::Suspension => v1::access_denied::Basis::Suspension,
            Self::Session => v1::access_denied::Basis::Session,
            Self::Family => v1::access_denied::Basis::Family,
            Self::Position => v1::access_denied::Basis::Position,
            Self::IssuedAt => v1::access_denied::Basis::Iat,
            _ => v1::access_denied::Basis::Unspecified,
        };
        variant.into()
    }

    fn from_wire(number: i32) -> Result<Self, Violation> {
        match v1::access_denied::Basis::try_from(number) {
            Ok(v1::access_denied::Basis::Jti) => Ok(Self::Jti),
            Ok(v1::access_denied::Basis::Suspension) => Ok(Self::Suspension),
            Ok(v1::access_denied::Basis::Session) => Ok(Self::Session),
            Ok(v1::access_denied::Basis::Family) => Ok(Self::Family),
            Ok(v1::access_denied::Basis::Position) => Ok(Self::Position),
            Ok(v1::access_denied::Basis::Iat) => Ok(Self::IssuedAt),
            _ => Err(Violation::new("", unknown_enum_value(number))),
        }
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::CheckAccessRequest) -> Result<Query, Violation> {
    if request.tokens.is_empty() || request.tokens.len() > limits::ACCESS_CHECKS_MAX {
        let len = request.tokens.len();
        let max = limits::ACCESS_CHECKS_MAX;
        return Err(Violation::new("tokens", format!("has {len} entries: send 1 to {max}")));
    }

    let tokens =
        request.tokens.into_iter().enumerate().map(|(index, token)| decode_claims(index, token));
    tokens.collect::<Result<_, _>>().map(Query::Access)
}

fn decode_claims(index: usize, pb: v1::AccessClaims) -> Result<AccessClaims, Violation> {
    let claims: AccessClaims = decode_field(&format!("tokens[{index}]"), pb)?;
    if claims.jti.is_some() && claims.client.is_none() {
        let problem = "is empty: send the client that the jti was issued to";
        return Err(Violation::new(&format!("tokens[{index}].client"), problem));
    }
    Ok(claims)
}

/// Builds the response: one verdict for each token, in the same order.
#[must_use]
pub fn encode_response(read: v1::ReadMark, answers: Vec<Access>) -> v1::CheckAccessResponse {
    let answers = answers.into_iter().map(encode_access).collect();
    v1::CheckAccessResponse { read: Some(read), answers, refusal: None }
}

fn encode_access(access: Access) -> v1::Access {
    use v1::access::Verdict;
    let verdict = match access {
        Access::Active => Verdict::Active(true),
        Access::Denied(Denied { basis, cause, position, at }) => {
            let cause = cause.to_wire();
            let reason = String::new();
            let revoked = v1::Revoked { cause, position: position.0, at_unix_ms: at.0, reason };
            Verdict::Denied(v1::AccessDenied { basis: basis.to_wire(), revoked: Some(revoked) })
        }
    };
    v1::Access { verdict: Some(verdict) }
}

/// Decodes the response: one verdict for each token, in the same order.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(
    response: v1::CheckAccessResponse,
) -> Result<ReadOutcome<Vec<Access>>, Violation> {
    let outcome = match response.refusal {
        Some(pb) => Err(refusal::decode(pb)?),
        None => Ok(response.answers.into_iter().map(decode_access).collect::<Result<_, _>>()?),
    };
    ReadOutcome::new(response.read, outcome)
}

fn decode_access(pb: v1::Access) -> Result<Access, Violation> {
    use v1::access::Verdict;
    let denial = match check::required("answers.verdict", pb.verdict)? {
        Verdict::Active(true) => return Ok(Access::Active),
        Verdict::Active(false) => {
            return Err(Violation::new("answers.active", "is false, without a reason"));
        }
        Verdict::Denied(denied) => denied,
    };

    let basis = decode_field("answers.denied.basis", denial.basis)?;
    let revoked = check::required("answers.denied.revoked", denial.revoked)?;
    Ok(Access::Denied(Denied {
        basis,
        cause: decode_field("answers.denied.revoked.cause", revoked.cause)?,
        position: Position(revoked.position),
        at: UnixMs(revoked.at_unix_ms),
    }))
}
