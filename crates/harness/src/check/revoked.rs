//! Checks that revocations are permanent, and that no family is revoked without a cause.

use jeton_core::ids::Position;
use jeton_core::reply::RevocationCause;

use super::{CheckReport, FamilyTrace, Rule};
use crate::history::{Call, Caller, EndReason, ObservedFamily, ObservedRotation, Redeemer};

/// Checks the revocations of one family, and adds violations of these rules to `report`:
///
/// - Every node reports a revoked family as inactive.
/// - No rotation succeeds at a position after the revocation, or if it was invoked after the
///   revocation was acknowledged.
/// - Every "revoked" refusal can be traced to a call in the history that caused it.
pub(super) fn check(story: &FamilyTrace<'_>, report: &mut CheckReport) {
    check_nodes(story, report);
    check_successes(story, report);
    check_refusals(story, report);
}

/// Compares the family's final state on each node with the revocations in the history.
fn check_nodes(story: &FamilyTrace<'_>, report: &mut CheckReport) {
    let first = story.effective_revocations().filter_map(|r| r.acknowledged).min();
    for (node, seen) in &story.node_states {
        let Some(ObservedFamily::Present { dead, .. }) = seen else { continue };
        let found = match (dead, first) {
            (None, Some(revoked_at)) => {
                Some((Rule::Lost, format!("{node} reports it as active, though revoked at {revoked_at}")))
            }
            (Some(EndReason::Other(reason)), _) => {
                Some((Rule::FalseRevocation, format!("{node} reports it as ended: {reason}")))
            }
            (Some(EndReason::Revoked { cause, position }), _)
                if !is_explained(story, *cause, *position, None) =>
            {
                let detail =
                    format!("{node} reports a revocation by {cause:?} at {position}: by nobody");
                Some((Rule::FalseRevocation, detail))
            }
            _ => None,
        };
        report.violations.extend(found.map(|(rule, detail)| story.violation(rule, detail)));
    }
}

/// Checks that no rotation returned a successor after an acknowledged revocation.
fn check_successes(story: &FamilyTrace<'_>, report: &mut CheckReport) {
    let in_force: Vec<(Position, Call)> =
        story.effective_revocations().filter_map(|r| Some((r.acknowledged?, r.call))).collect();

    for rotation in &story.family.rotations {
        let Some(successor) = rotation.seen.successor() else { continue };
        let broken = in_force.iter().find(|(revoked_at, call)| {
            successor.position > *revoked_at || rotation.call.invoked > call.returned
        });
        if let Some((revoked_at, _)) = broken {
            let detail = format!(
                "revoked at {revoked_at}, yet generation {} got a successor made at {}",
                rotation.presented.0, successor.position
            );
            report.violations.push(story.violation_at(
                rotation.presented,
                Rule::SucceededWhenDead,
                detail,
            ));
        }
    }
}

/// Checks that no rotation was refused as revoked or reused without a cause.
fn check_refusals(story: &FamilyTrace<'_>, report: &mut CheckReport) {
    for rotation in &story.family.rotations {
        let detail = match &rotation.seen {
            ObservedRotation::Revoked { cause, position }
                if !is_explained(story, *cause, *position, Some(rotation.call)) =>
            {
                format!("a refresh met a revocation by {cause:?} at {position}: by nobody")
            }
            ObservedRotation::Reused { .. } if rotation.caller == Caller::Owner => {
                format!("the owner's own generation {} was judged stolen", rotation.presented.0)
            }
            _ => continue,
        };
        report.violations.push(story.violation(Rule::FalseRevocation, detail));
    }
}

/// Returns whether a call in the history can have revoked the family with `cause` at `position`. If
/// the revocation was observed by a `refused` call, only calls that were invoked before that call
/// returned can have caused it.
fn is_explained(
    story: &FamilyTrace<'_>,
    cause: RevocationCause,
    position: Position,
    refused: Option<Call>,
) -> bool {
    if position <= story.creation.position {
        return false;
    }

    let before = |call: Call| refused.is_none_or(|refused| call.invoked < refused.returned);
    if cause == RevocationCause::Reuse {
        return story.family.rotations.iter().any(|r| r.caller == Caller::Thief && before(r.call));
    }
    if cause == RevocationCause::CodeReplay {
        let redemptions = story.code.into_iter().flat_map(|code| &code.redemptions);
        return redemptions.into_iter().any(|r| r.by == Redeemer::Thief && before(r.call));
    }

    story.revocations.iter().any(|revocation| {
        revocation.target.cause() == cause
            && before(revocation.call)
            && revocation.acknowledged.is_none_or(|revoked_at| revoked_at == position)
    })
}
