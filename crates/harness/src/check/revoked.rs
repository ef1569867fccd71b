//! Checks that revocations are permanent, and that no family is revoked without a cause.

use jeton_core::ids::Position;
use jeton_core::reply::RevocationCause;

use super::{CheckReport, FamilyTrace, Rule};
use crate::history::{Call, Caller, EndReason, ObservedFamily, ObservedRotation, Redeemer};

/// Checks the revocations of one family, and adds violations of these rules to `report`:
///
/// - Every node reports a revoked family as inactive.
/// - No rotation succeeds at a log position after the revocation, or if it was invoked after the
///   revocation was acknowledged.
/// - Every "revoked" refusal can be traced to a call in the history that caused it.
pub(super) fn check(trace: &FamilyTrace<'_>, report: &mut CheckReport) {
    check_nodes(trace, report);
    check_successes(trace, report);
    check_refusals(trace, report);
}

/// Compares the family's final state on each node with the revocations in the history.
fn check_nodes(trace: &FamilyTrace<'_>, report: &mut CheckReport) {
    let earliest_revocation =
        trace.effective_revocations().filter_map(|revocation| revocation.acknowledged).min();
    for (node, state) in &trace.node_states {
        let Some(ObservedFamily::Present { dead: end_reason, .. }) = state else { continue };
        // An active family has no `end_reason`.
        let violation = match (end_reason, earliest_revocation) {
            (None, Some(revocation_position)) => Some((
                Rule::Lost,
                format!("{node} reports it as active, though revoked at {revocation_position}"),
            )),
            (Some(EndReason::Other(reason)), _) => {
                Some((Rule::FalseRevocation, format!("{node} reports it as ended: {reason}")))
            }
            (Some(EndReason::Revoked { cause, position }), _)
                if !has_cause_in_history(trace, *cause, *position, None) =>
            {
                let detail =
                    format!("{node} reports a revocation by {cause:?} at {position}: by nobody");
                Some((Rule::FalseRevocation, detail))
            }
            _ => None,
        };
        if let Some((rule, detail)) = violation {
            report.violations.push(trace.violation(rule, detail));
        }
    }
}

/// Checks that no rotation returned a successor after an acknowledged revocation.
fn check_successes(trace: &FamilyTrace<'_>, report: &mut CheckReport) {
    let acknowledged_revocations: Vec<(Position, Call)> = trace
        .effective_revocations()
        .filter_map(|revocation| Some((revocation.acknowledged?, revocation.call)))
        .collect();

    for rotation in &trace.family.rotations {
        let Some(successor) = rotation.seen.successor() else { continue };
        let violated_revocation =
            acknowledged_revocations.iter().find(|(revocation_position, call)| {
                let was_applied_later = successor.position > *revocation_position;
                let was_sent_later = rotation.call.invoked > call.returned;
                was_applied_later || was_sent_later
            });
        if let Some((revocation_position, _)) = violated_revocation {
            let detail = format!(
                "revoked at {revocation_position}, yet generation {} got a successor made at {}",
                rotation.presented.0, successor.position
            );
            report.violations.push(trace.violation_at(
                rotation.presented,
                Rule::SucceededWhenDead,
                detail,
            ));
        }
    }
}

/// Checks that no rotation was refused as revoked or reused without a cause.
fn check_refusals(trace: &FamilyTrace<'_>, report: &mut CheckReport) {
    for rotation in &trace.family.rotations {
        let detail = match &rotation.seen {
            ObservedRotation::Revoked { cause, position }
                if !has_cause_in_history(trace, *cause, *position, Some(rotation.call)) =>
            {
                format!("a refresh met a revocation by {cause:?} at {position}: by nobody")
            }
            ObservedRotation::Reused { .. } if rotation.caller == Caller::Owner => {
                format!("the owner's own generation {} was judged stolen", rotation.presented.0)
            }
            _ => continue,
        };
        report.violations.push(trace.violation(Rule::FalseRevocation, detail));
    }
}

/// Returns whether any recorded call can have revoked the family with `cause` at `position`.
/// `refused_call` is the call whose refusal reported the revocation, if any. A call that started
/// after `refused_call` had returned can't be the cause.
fn has_cause_in_history(
    trace: &FamilyTrace<'_>,
    cause: RevocationCause,
    position: Position,
    refused_call: Option<Call>,
) -> bool {
    if position <= trace.creation.position {
        return false;
    }

    let began_before_refusal =
        |call: Call| refused_call.is_none_or(|refused| call.invoked < refused.returned);
    if cause == RevocationCause::Reuse {
        return trace.family.rotations.iter().any(|rotation| {
            rotation.caller == Caller::Thief && began_before_refusal(rotation.call)
        });
    }
    if cause == RevocationCause::CodeReplay {
        let Some(code) = trace.code else { return false };
        return code
            .redemptions
            .iter()
            .any(|attempt| attempt.by == Redeemer::Thief && began_before_refusal(attempt.call));
    }

    // A revocation with an unknown outcome may have taken effect at any position.
    trace.revocations.iter().any(|revocation| {
        revocation.target.cause() == cause
            && began_before_refusal(revocation.call)
            && revocation
                .acknowledged
                .is_none_or(|revocation_position| revocation_position == position)
    })
}
