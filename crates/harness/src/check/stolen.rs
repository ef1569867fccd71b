//! Checks reuse detection. A simulated thief presents an already used refresh token after its grace
//! period. The cluster must refuse the token and revoke its family (all tokens of that login).

use super::{CheckReport, FamilyTrace, Rule};
use crate::history::{Caller, ObservedFamily, ObservedRotation};

/// Checks that no thief received a token. Once a thief has a response, the family must be inactive
/// on every node, and no later call on the family may succeed.
pub(super) fn check(trace: &FamilyTrace<'_>, report: &mut CheckReport) {
    for theft in trace.family.rotations.iter().filter(|rotation| rotation.caller == Caller::Thief) {
        let is_theft_detected = match &theft.seen {
            ObservedRotation::Reused { revoked: true } | ObservedRotation::Revoked { .. } => true,
            // An unknown outcome or an unexpected refusal doesn't show whether the cluster detected
            // the reuse, so skip this theft. The module `durable` reports unexpected refusals.
            ObservedRotation::Unknown | ObservedRotation::Refused(_) => continue,
            _ => false,
        };
        if !is_theft_detected {
            let detail = format!(
                "the stolen generation {} got the response {:?}",
                theft.presented.0, theft.seen
            );
            report.violations.push(trace.violation(Rule::MissedTheft, detail));
            continue;
        }

        // The theft was detected, so every node must have revoked the family.
        for (node, family_state) in &trace.node_states {
            if let Some(ObservedFamily::Present { dead: None, .. }) = family_state {
                let detail = format!("{node} reports it as active after a detected theft");
                report.violations.push(trace.violation(Rule::MissedTheft, detail));
            }
        }

        // No rotation that began after the detection may succeed.
        let mut later_rotations = trace
            .family
            .rotations
            .iter()
            .filter(|rotation| rotation.call.invoked > theft.call.returned);
        if let Some(successful_rotation) =
            later_rotations.find(|rotation| rotation.seen.successor().is_some())
        {
            let detail =
                format!("generation {} succeeded after a theft", successful_rotation.presented.0);
            report.violations.push(trace.violation_at(
                successful_rotation.presented,
                Rule::SucceededWhenDead,
                detail,
            ));
        }
    }
}
