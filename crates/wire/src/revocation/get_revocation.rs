//! `GetRevocation`: returns the state of a revocation.

use jeton_types::ids::{Position, UnixMs};
use jeton_types::reply::{RevocationView, SweepProgress};

use super::{decode_spared, encode_criteria, encode_except};
use crate::answer::ReadOutcome;
use crate::check::{self, Violation};
use crate::field::{Wire, decode_field, message};
use crate::pb::v1;
use crate::pb::v1::get_revocation_response::Outcome;
use crate::query::Query;
use crate::request::read_request;
use crate::response::response_decoder;

read_request!(GetRevocationRequest { revocation: Position } => Query::Revocation);

message!(
    SweepProgress = RevocationSweep {
        looked: rows_looked_at,
        rows_estimate: rows_estimate,
        families: families_marked,
        sessions: sessions_marked,
        done_at: done_at_unix_ms,
    }
);

/// Builds the response.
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

response_decoder!(
    /// Decodes the state of the revocation.
    (r: GetRevocationResponse, read) -> ReadOutcome<RevocationView> {
        Outcome::Revocation(pb) => decode_view(pb)?
    }
);

fn decode_view(pb: v1::Revocation) -> Result<RevocationView, Violation> {
    Ok(RevocationView {
        revocation: Position(pb.revocation),
        at: UnixMs(pb.at_unix_ms),
        matching: Wire::from_wire(check::required("criteria", pb.criteria)?)?,
        kept: decode_spared(&pb.kept_family_ids, &pb.kept_sessions)?,
        reason: decode_field("reason", pb.reason)?,
        sweep: Wire::from_wire(pb.sweep)?,
    })
}
