//! Checks that every node has all acknowledged families and rotations.

use jeton_core::ids::Generation;

use super::{CheckReport, FamilyTrace, Rule};
use crate::history::{Caller, ObservedFamily, ObservedRotation};

/// Checks that every node has the family, and that the family's current token (its head) is the
/// newest successor that a caller has received. The head may be one generation newer if a
/// rotation's response was lost. Unless the head is newer, the node must also accept the newest
/// token that the legitimate client holds.
pub(super) fn check(trace: &FamilyTrace<'_>, report: &mut CheckReport) {
    let newest_generation = newest_acknowledged(trace);

    // The cluster may have rotated the newest acknowledged token without the caller's knowledge.
    // That is possible even if the call returned `Revoked`: its first attempt succeeded, the
    // response was lost, and the family was revoked before the retry.
    let may_have_unseen_rotation = trace.family.rotations.iter().any(|rotation| {
        rotation.presented == newest_generation
            && matches!(rotation.seen, ObservedRotation::Unknown | ObservedRotation::Revoked { .. })
    });

    for (node, family_state) in &trace.node_states {
        let problem = match family_state {
            None => Some((Rule::Undecided, format!("{node} was not queried"))),
            Some(ObservedFamily::Missing) => Some((
                Rule::Lost,
                format!("{node} lost the family at generation {}", newest_generation.0),
            )),
            Some(ObservedFamily::Present { head, newest_valid, .. }) => {
                check_head(node, *head, newest_generation, may_have_unseen_rotation, *newest_valid)
            }
        };
        if let Some((rule, detail)) = problem {
            report.violations.push(trace.violation(rule, detail));
        }
    }

    check_responses(trace, newest_generation, report);
}

/// Returns the highest generation that any caller has received.
fn newest_acknowledged(trace: &FamilyTrace<'_>) -> Generation {
    let successors = trace.family.rotations.iter().filter_map(|rotation| rotation.seen.successor());
    successors.map(|successor| successor.generation).max().unwrap_or(Generation(0))
}

/// Compares a node's current generation, `node_generation`, with the newest acknowledged one.
/// Returns the violated rule and a description, if any.
fn check_head(
    node: &str,
    node_generation: Generation,
    acknowledged_generation: Generation,
    may_have_unseen_rotation: bool,
    accepts_newest_token: Option<bool>,
) -> Option<(Rule, String)> {
    if node_generation < acknowledged_generation {
        let detail = format!(
            "{node} has head {}, {} was acknowledged",
            node_generation.0, acknowledged_generation.0
        );
        return Some((Rule::Lost, detail));
    }

    // A rotation whose response was lost leaves the node one generation ahead of the callers.
    let follows_lost_response =
        may_have_unseen_rotation && node_generation == acknowledged_generation.next();
    if node_generation > acknowledged_generation && !follows_lost_response {
        let detail = format!(
            "{node} has head {}, but callers only received {}",
            node_generation.0, acknowledged_generation.0
        );
        return Some((Rule::WrongAnswer, detail));
    }

    if node_generation == acknowledged_generation && accepts_newest_token == Some(false) {
        let detail = format!("{node} refuses the issued token of generation {}", node_generation.0);
        return Some((Rule::Lost, detail));
    }
    None
}

/// Reports rotation responses that are only possible if the cluster has lost data: unexpected
/// refusals, and `Superseded` with a generation that doesn't fit the history.
fn check_responses(trace: &FamilyTrace<'_>, newest: Generation, report: &mut CheckReport) {
    for rotation in &trace.family.rotations {
        let detail = match &rotation.seen {
            ObservedRotation::Refused(refusal) => {
                format!("generation {} was refused: {refusal}", rotation.presented.0)
            }
            ObservedRotation::Superseded { head } if rotation.caller == Caller::Owner => {
                // The head can be one ahead of what callers received, after a lost response.
                let is_possible_head = rotation.presented < *head && *head <= newest.next();
                if is_possible_head {
                    continue;
                }
                format!("generation {} superseded by {}", rotation.presented.0, head.0)
            }
            _ => continue,
        };
        report.violations.push(trace.violation_at(rotation.presented, Rule::WrongAnswer, detail));
    }
}
