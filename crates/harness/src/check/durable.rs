//! Checks that every node has all acknowledged families and rotations.

use jeton_core::ids::Generation;

use super::{CheckReport, FamilyTrace, Rule};
use crate::history::{Caller, ObservedFamily, ObservedRotation};

/// Checks that every node has the family, and that its newest token is the newest acknowledged
/// successor. The token may be one generation newer if a rotation got no response. The owner's
/// newest token must be valid.
pub(super) fn check(trace: &FamilyTrace<'_>, report: &mut CheckReport) {
    let newest = newest_acknowledged(trace);
    // If the response to a successful rotation was lost and a root was then revoked, the retry
    // returns "revoked".
    let may_have_rotated = trace.family.rotations.iter().any(|r| {
        r.presented == newest
            && matches!(r.seen, ObservedRotation::Unknown | ObservedRotation::Revoked { .. })
    });
    for (node, seen) in &trace.node_states {
        let found = match seen {
            None => Some((Rule::Undecided, format!("{node} was not queried"))),
            Some(ObservedFamily::Missing) => {
                Some((Rule::Lost, format!("{node} doesn't know it, head {}", newest.0)))
            }
            Some(ObservedFamily::Present { head, newest_valid, .. }) => {
                check_head(node, *head, newest, may_have_rotated, *newest_valid)
            }
        };
        report.violations.extend(found.map(|(rule, detail)| trace.violation(rule, detail)));
    }
    check_responses(trace, newest, report);
}

fn newest_acknowledged(trace: &FamilyTrace<'_>) -> Generation {
    let successors = trace.family.rotations.iter().filter_map(|r| r.seen.successor());
    successors.map(|successor| successor.generation).max().unwrap_or(Generation(0))
}

fn check_head(
    node: &str,
    head: Generation,
    newest: Generation,
    may_have_rotated: bool,
    newest_valid: Option<bool>,
) -> Option<(Rule, String)> {
    if head < newest {
        let lost = format!("{node} has head {}, {} was acknowledged", head.0, newest.0);
        return Some((Rule::Lost, lost));
    }
    if head > newest && !(may_have_rotated && head == newest.next()) {
        let beyond = format!("{node} has head {}, nobody got more than {}", head.0, newest.0);
        return Some((Rule::WrongAnswer, beyond));
    }
    if head == newest && newest_valid == Some(false) {
        let other = format!("{node} has another head {} than the one handed out", head.0);
        return Some((Rule::Lost, other));
    }
    None
}

/// Checks for responses that an owner only gets from a cluster that lost data.
fn check_responses(trace: &FamilyTrace<'_>, newest: Generation, report: &mut CheckReport) {
    for rotation in &trace.family.rotations {
        let detail = match &rotation.seen {
            ObservedRotation::Refused(refusal) => {
                format!("generation {} was refused: {refusal}", rotation.presented.0)
            }
            ObservedRotation::Superseded { head }
                if rotation.caller == Caller::Owner
                    && (*head <= rotation.presented || *head > newest.next()) =>
            {
                format!("generation {} superseded by {}", rotation.presented.0, head.0)
            }
            _ => continue,
        };
        report.violations.push(trace.violation_at(rotation.presented, Rule::WrongAnswer, detail));
    }
}
