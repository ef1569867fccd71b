//! Checks that every node has all acknowledged families and rotations.

use jeton_core::ids::Generation;

use super::{CheckReport, Rule, Story};
use crate::history::{Caller, FamilySeen, RotationSeen};

/// Checks that every node has the family, and that its newest token is the newest acknowledged
/// successor. The token may be one generation newer if a rotation got no response. The owner's
/// newest token must be valid.
pub(super) fn check(story: &Story<'_>, report: &mut CheckReport) {
    let newest = newest_acknowledged(story);
    // If the response to a successful rotation was lost and a root was then revoked, the retry
    // returns "revoked".
    let open = story.family.rotations.iter().any(|r| {
        r.presented == newest
            && matches!(r.seen, RotationSeen::Unknown | RotationSeen::Revoked { .. })
    });
    for (node, seen) in &story.seen {
        let found = match seen {
            None => Some((Rule::Undecided, format!("{node} was not queried"))),
            Some(FamilySeen::Missing) => {
                Some((Rule::Lost, format!("{node} doesn't know it, head {}", newest.0)))
            }
            Some(FamilySeen::Present { head, newest_valid, .. }) => {
                judge_head(node, *head, newest, open, *newest_valid)
            }
        };
        report.violations.extend(found.map(|(rule, detail)| story.violation(rule, detail)));
    }
    check_answers(story, newest, report);
}

fn newest_acknowledged(story: &Story<'_>) -> Generation {
    let made = story.family.rotations.iter().filter_map(|r| r.seen.successor());
    made.map(|successor| successor.generation).max().unwrap_or(Generation(0))
}

fn judge_head(
    node: &str,
    head: Generation,
    newest: Generation,
    open: bool,
    newest_valid: Option<bool>,
) -> Option<(Rule, String)> {
    if head < newest {
        let lost = format!("{node} has head {}, {} was acknowledged", head.0, newest.0);
        return Some((Rule::Lost, lost));
    }
    if head > newest && !(open && head == newest.next()) {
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
fn check_answers(story: &Story<'_>, newest: Generation, report: &mut CheckReport) {
    for rotation in &story.family.rotations {
        let detail = match &rotation.seen {
            RotationSeen::Refused(refusal) => {
                format!("generation {} was refused: {refusal}", rotation.presented.0)
            }
            RotationSeen::Superseded { head }
                if rotation.caller == Caller::Owner
                    && (*head <= rotation.presented || *head > newest.next()) =>
            {
                format!("generation {} superseded by {}", rotation.presented.0, head.0)
            }
            _ => continue,
        };
        report.violations.push(story.violation_at(rotation.presented, Rule::WrongAnswer, detail));
    }
}
