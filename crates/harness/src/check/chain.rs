//! Checks that each refresh token has only one successor, so that a login's tokens (its family)
//! form a chain and not a tree. A token's generation is its index in that chain.

use std::collections::BTreeMap;

use jeton_core::ids::{Generation, Position};

use super::{CheckReport, FamilyTrace, Rule};
use crate::history::{ObservedRotation, Successor};

/// Checks that at most one caller rotated each generation. All callers must have received the same
/// successor, created at the same log position. Log positions must increase along the chain.
pub(super) fn check(trace: &FamilyTrace<'_>, report: &mut CheckReport) {
    let mut successors: BTreeMap<Generation, Successor> = BTreeMap::new();
    let mut winner_counts: BTreeMap<Generation, u32> = BTreeMap::new();
    let mut add_violation = |at_generation, rule, detail| {
        report.violations.push(trace.violation_at(at_generation, rule, detail))
    };

    for rotation in &trace.family.rotations {
        let Some(successor) = rotation.seen.successor() else { continue };
        if matches!(rotation.seen, ObservedRotation::Rotated(_)) {
            *winner_counts.entry(rotation.presented).or_default() += 1;
        }

        let presented_generation = rotation.presented.0;
        let generation = successor.generation.0;
        let position = successor.position;
        if successor.generation != rotation.presented.next() {
            let detail =
                format!("generation {presented_generation} was rotated to generation {generation}");
            add_violation(rotation.presented, Rule::WrongAnswer, detail);
        }

        // Every response must agree with the first one that returned this generation.
        let first_successor = *successors.entry(successor.generation).or_insert(*successor);
        if first_successor.digest != successor.digest
            || first_successor.position != successor.position
        {
            let detail = format!(
                "two tokens of generation {generation}, made at {} and {position}",
                first_successor.position
            );
            add_violation(rotation.presented, Rule::DoubleSuccessor, detail);
        }
    }

    // Only one caller may get `Rotated` for a token. The others must get a replay.
    for (Generation(generation), winners) in
        winner_counts.into_iter().filter(|(_, count)| *count > 1)
    {
        let detail = format!("{winners} callers each won the rotation of generation {generation}");
        add_violation(Generation(generation), Rule::DoubleSuccessor, detail);
    }

    // Each generation must have been created after its predecessor.
    let mut previous_position: Position = trace.creation.position;
    for (Generation(generation), Successor { position, .. }) in successors {
        if position <= previous_position {
            let detail = format!(
                "generation {generation} was made at {position}, not after {previous_position}"
            );
            add_violation(Generation(generation), Rule::WrongAnswer, detail);
        }
        previous_position = position;
    }
}
