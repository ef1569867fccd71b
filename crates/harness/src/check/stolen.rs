//! Checks that a spent token presented after its grace period is detected, and that its family is
//! revoked.

use super::{CheckReport, FamilyTrace, Rule};
use crate::history::{Caller, ObservedFamily, ObservedRotation};

/// Checks that no thief received a token. Once a thief has a response, the family must be inactive
/// on every node, and no later call on the family may succeed.
pub(super) fn check(story: &FamilyTrace<'_>, report: &mut CheckReport) {
    for theft in story.family.rotations.iter().filter(|r| r.caller == Caller::Thief) {
        let caught = match &theft.seen {
            ObservedRotation::Reused { revoked: true } | ObservedRotation::Revoked { .. } => true,
            // These outcomes don't show whether the cluster checked the token for reuse. Another
            // check reports unexpected refusals.
            ObservedRotation::Unknown | ObservedRotation::Refused(_) => continue,
            _ => false,
        };
        if !caught {
            let detail = format!(
                "the stolen generation {} got the response {:?}",
                theft.presented.0, theft.seen
            );
            report.violations.push(story.violation(Rule::MissedTheft, detail));
            continue;
        }

        // The theft was detected, so every node must have revoked the family.
        for (node, seen) in &story.node_states {
            if let Some(ObservedFamily::Present { dead: None, .. }) = seen {
                let detail = format!("{node} reports it as active after a detected theft");
                report.violations.push(story.violation(Rule::MissedTheft, detail));
            }
        }

        // No rotation that began after the detection may succeed.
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
