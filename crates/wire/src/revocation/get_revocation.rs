//! `GetRevocation`: returns the state of a revocation.

use jeton_types::ids::{Position, UnixMs};
use jeton_types::reply::{RevocationView, SweepProgress};

use super::{criteria_of, excepted, kept};
use crate::answer::ReadOutcome;
use crate::check::{self, Violation};
use crate::field::{Wire, message, read};
use crate::pb::v1;
use crate::pb::v1::get_revocation_response::Outcome;
use crate::query::Query;
use crate::request::question;
use crate::response::answer;

question!(GetRevocationRequest { revocation: Position } => Query::Revocation);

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
pub fn reply(read: v1::ReadMark, view: &RevocationView) -> v1::GetRevocationResponse {
    let (kept_family_ids, kept_sessions) = excepted(&view.kept);
    let revocation = v1::Revocation {
        revocation: view.revocation.0,
        at_unix_ms: view.at.0,
        reason: view.reason.to_wire(),
        criteria: Some(criteria_of(&view.matching)),
        kept_family_ids,
        kept_sessions,
        sweep: view.sweep.to_wire(),
    };
    let outcome = Some(Outcome::Revocation(revocation));
    v1::GetRevocationResponse { read: Some(read), outcome }
}

answer!(
    /// Decodes the state of the revocation.
    (r: GetRevocationResponse, read) -> ReadOutcome<RevocationView> {
        Outcome::Revocation(it) => view(it)?
    }
);

fn view(it: v1::Revocation) -> Result<RevocationView, Violation> {
    Ok(RevocationView {
        revocation: Position(it.revocation),
        at: UnixMs(it.at_unix_ms),
        matching: Wire::from_wire(check::required("criteria", it.criteria)?)?,
        kept: kept(&it.kept_family_ids, &it.kept_sessions)?,
        reason: read("reason", it.reason)?,
        sweep: Wire::from_wire(it.sweep)?,
    })
}
