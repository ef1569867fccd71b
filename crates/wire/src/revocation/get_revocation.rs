//! `GetRevocation`: returns a revocation's criteria, the logins that it spared, and the progress of
//! marking its matches. A revocation's id is its log position.

use jeton_types::ids::{Position, TenantId, UnixMs};
use jeton_types::reply::{RevocationView, SweepProgress};

use super::{decode_spared, encode_criteria, encode_except};
use crate::answer::ReadOutcome;
use crate::check::{self, Violation};
use crate::decode::Consistency;
use crate::field::{ProtoConvert, decode_field};
use crate::pb::v1;
use crate::pb::v1::get_revocation_response::Outcome;
use crate::query::Query;
use crate::{encode, refusal};

/// The decoded response.
pub type DecodedResponse = ReadOutcome<RevocationView>;

/// Builds the request.
#[must_use]
pub fn encode_request(
    tenant: &TenantId,
    revocation: Position,
    consistency: Consistency,
) -> v1::GetRevocationRequest {
    v1::GetRevocationRequest {
        tenant: tenant.to_wire(),
        revocation: revocation.to_wire(),
        consistency: encode::consistency(consistency),
    }
}

/// Validates and decodes the request on the server.
pub(crate) fn decode_request(request: v1::GetRevocationRequest) -> Result<Query, Violation> {
    let revocation = decode_field("revocation", request.revocation)?;
    Ok(Query::Revocation(revocation))
}

impl ProtoConvert<v1::RevocationSweep> for SweepProgress {
    fn to_wire(&self) -> v1::RevocationSweep {
        v1::RevocationSweep {
            rows_looked_at: self.looked.to_wire(),
            rows_estimate: self.rows_estimate.to_wire(),
            families_marked: self.families.to_wire(),
            sessions_marked: self.sessions.to_wire(),
            done_at_unix_ms: self.done_at.to_wire(),
        }
    }

    fn from_wire(pb: v1::RevocationSweep) -> Result<Self, Violation> {
        Ok(Self {
            looked: decode_field("rows_looked_at", pb.rows_looked_at)?,
            rows_estimate: decode_field("rows_estimate", pb.rows_estimate)?,
            families: decode_field("families_marked", pb.families_marked)?,
            sessions: decode_field("sessions_marked", pb.sessions_marked)?,
            done_at: decode_field("done_at_unix_ms", pb.done_at_unix_ms)?,
        })
    }
}

/// Builds the response. `read` holds the log position and maximum staleness of the data.
#[must_use]
pub fn encode_response(read: v1::ReadMark, view: &RevocationView) -> v1::GetRevocationResponse {
    let (kept_family_ids, kept_sessions) = encode_except(&view.kept);
    let revocation = v1::Revocation {
        revocation: view.revocation.0,
        at_unix_ms: view.at.0,
        reason: view.reason.to_wire(),
        criteria: Some(encode_criteria(&view.matching)),
        kept_family_ids,
        kept_sessions,
        sweep: view.sweep.to_wire(),
    };
    let outcome = Some(Outcome::Revocation(revocation));
    v1::GetRevocationResponse { read: Some(read), outcome }
}

/// Decodes the state of the revocation.
///
/// # Errors
/// [`Violation`] if the response violates the protocol.
pub fn decode_response(response: v1::GetRevocationResponse) -> Result<DecodedResponse, Violation> {
    let outcome = match check::required("outcome", response.outcome)? {
        Outcome::Revocation(pb) => Ok(decode_view(pb)?),
        Outcome::Refusal(pb) => Err(refusal::decode(pb)?),
    };
    ReadOutcome::new(response.read, outcome)
}

fn decode_view(pb: v1::Revocation) -> Result<RevocationView, Violation> {
    Ok(RevocationView {
        revocation: Position(pb.revocation),
        at: UnixMs(pb.at_unix_ms),
        matching: ProtoConvert::from_wire(check::required("criteria", pb.criteria)?)?,
        kept: decode_spared(&pb.kept_family_ids, &pb.kept_sessions)?,
        reason: decode_field("reason", pb.reason)?,
        sweep: ProtoConvert::from_wire(pb.sweep)?,
    })
}
