//! Checks that a spent token presented after its grace period is detected, and that its family is
//! revoked.

use super::{CheckReport, Rule, Story};
use crate::history::{Caller, FamilySeen, RotationSeen};

/// Checks that no thief received a token. Once a thief has a response, the family must be inactive
/// on every node, and no later call on the family may succeed.
pub(super) fn check(story: &Story<'_>, report: &mut CheckReport) {
    for theft in story.family.rotations.iter().filter(|r| r.caller == Caller::Thief) {
        let caught = match &theft.seen {
            RotationSeen::Reused { revoked: true } | RotationSeen::Revoked { .. } => true,
            // The cluster may or may not have checked the token. Refusals are reported elsewhere.
            RotationSeen::Unknown | RotationSeen::Refused(_) => continue,
            _ => false,
        };
        if !caught {
            let detail = format!(
                "the stolen generation {} was answered {:?}",
                theft.presented.0, theft.seen
            );
            report.violations.push(story.violation(Rule::MissedTheft, detail));
            continue;
        }
        for (node, seen) in &story.seen {
            if let Some(FamilySeen::Present { dead: None, .. }) = seen {
                let detail = format!("{node} says it lives after a caught theft");
                report.violations.push(story.violation(Rule::MissedTheft, detail));
            }
        }
        let mut later =
            story.family.rotations.iter().filter(|r| r.call.invoked > theft.call.returned);
        if let Some(served) = later.find(|r| r.seen.successor().is_some()) {
            let detail = format!("generation {} succeeded after a theft", served.presented.0);
            report.violations.push(story.violation_at(
                served.presented,
                Rule::SucceededWhenDead,
                detail,
            ));
        }
    }
}
