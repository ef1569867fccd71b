//! Checks the responses that callers received, and the final state of every node, against Jeton's
//! documented guarantees.
//!
//! Each submodule checks one invariant, and adds its violations to the report. A call with an
//! unknown outcome, such as a timeout, may or may not have taken effect, so the checks accept both
//! cases. If the history lacks the data for a check, that is a violation too ([`Rule::Undecided`]).
//!
//! The checks are derived from the documentation, so that they don't repeat the state machine's
//! bugs.

mod chain;
mod codes;
mod digests;
mod durable;
mod locks;
mod revoked;
mod stolen;
#[cfg(test)]
mod tests;
mod views;
mod web;

pub use digests::common_position;
pub use web::check_login;

use std::collections::{BTreeMap, HashMap};
use std::fmt;

use jeton_core::ids::{Generation, SubjectId, TenantId};

use crate::history::{
    Caller, CodeHistory, Creation, FamilyHistory, FamilyKey, History, NodeView, ObservedFamily,
    Revocation, Target,
};

/// A violation report lists the rotations of the affected generation, and of up to this many
/// earlier generations.
const PRINTED_GENERATIONS_MAX: u64 = 8;
/// The maximum number of rotations printed with a violation.
const PRINTED_ROTATIONS_MAX: usize = 24;

/// The kind of guarantee that was violated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// An acknowledged write is missing or has no effect.
    Lost,
    /// A token got two different successors, or two callers both got `Rotated` for that token.
    DoubleSuccessor,
    /// A login was revoked, although no revocation or token reuse justified it.
    FalseRevocation,
    /// An operation succeeded although its login had been ended before.
    SucceededWhenDead,
    /// A stolen token was accepted, or its family is still active.
    MissedTheft,
    /// Two callers redeemed one code, or a caller redeemed another client's code.
    DoubleRedemption,
    /// Two holders had one lock at once, or its fencing token did not increase.
    LockOverlap,
    /// A write that is guarded by a lock succeeded with an outdated fence.
    StaleWrite,
    /// A resource server's view allowed access for a revoked user, although the view claimed to
    /// include that revocation.
    StaleView,
    /// A response that a healthy cluster never returns.
    WrongAnswer,
    /// Two replicas reported different state digests at the same log position.
    DigestsDiffer,
    /// The run recorded too little to decide whether a guarantee held.
    Undecided,
}

/// One violation of a guarantee.
#[derive(Debug, Clone, PartialEq)]
pub struct Violation {
    /// The violated guarantee.
    pub rule: Rule,
    /// The family concerned, if there is one.
    pub family: Option<FamilyKey>,
    /// A description of the observed behaviour.
    pub detail: String,
    /// The operations involved, each with the times of its request and response.
    pub operations: Vec<String>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.family {
            Some(key) => {
                write!(f, "{:?}: {} {}: {}", self.rule, key.tenant, key.family, self.detail)
            }
            None => write!(f, "{:?}: {}", self.rule, self.detail),
        }?;
        self.operations.iter().try_for_each(|operation| write!(f, "\n  {operation}"))
    }
}

/// The result of the check.
#[derive(Debug, Clone, Default)]
pub struct CheckReport {
    /// The violations found. Empty if all guarantees held.
    pub violations: Vec<Violation>,
}

impl CheckReport {
    /// Returns whether no violation was found.
    pub fn ok(&self) -> bool {
        self.violations.is_empty()
    }

    /// Returns the number of violations of one rule.
    pub fn count(&self, rule: Rule) -> usize {
        self.violations.iter().filter(|violation| violation.rule == rule).count()
    }

    /// Adds a violation that is not tied to a family.
    fn add(&mut self, rule: Rule, detail: String, involved: &[&dyn fmt::Display]) {
        let operations = involved.iter().map(ToString::to_string).collect();
        self.violations.push(Violation { rule, family: None, detail, operations });
    }

    /// Returns whether all replicas reported the same digest at a common log position.
    pub fn digests_equal(&self, nodes: &[NodeView]) -> bool {
        digests::common_position(nodes).is_some() && self.count(Rule::DigestsDiffer) == 0
    }
}

/// Checks the history of a run and the nodes' final states against all invariants.
pub fn check_history(history: &History, nodes: &[NodeView]) -> CheckReport {
    let indexed_history = IndexedHistory::new(history, nodes);
    let mut report = CheckReport::default();

    for trace in indexed_history.family_traces() {
        chain::check(&trace, &mut report);
        durable::check(&trace, &mut report);
        revoked::check(&trace, &mut report);
        stolen::check(&trace, &mut report);
        codes::check_family(&trace, &mut report);
    }

    codes::check(history, &mut report);
    locks::check(history, &mut report);
    views::check(history, &mut report);
    digests::check(nodes, &mut report);
    report
}

/// The history of a run, indexed by subject and family.
struct IndexedHistory<'a> {
    history: &'a History,
    nodes: &'a [NodeView],
    /// The revocations by criteria that name a subject.
    by_subject: HashMap<(&'a TenantId, &'a SubjectId), Vec<&'a Revocation>>,
    /// Revocations of one family.
    by_family: BTreeMap<&'a FamilyKey, Vec<&'a Revocation>>,
    /// The revocations whose criteria don't include a subject. Such a revocation may match any
    /// family of its tenant.
    without_subject: Vec<&'a Revocation>,
    /// For each family that was created from an authorization code, the history of that code.
    codes: HashMap<&'a FamilyKey, &'a CodeHistory>,
}

/// One family (the refresh tokens of one login), with all recorded calls that concern it and its
/// final state on each node.
struct FamilyTrace<'a> {
    key: &'a FamilyKey,
    creation: &'a Creation,
    family: &'a FamilyHistory,
    /// The authorization code that the family was created from.
    code: Option<&'a CodeHistory>,
    /// All revocations whose target matches the family. This includes revocations with an unknown
    /// outcome, and those from before the family was created.
    revocations: Vec<&'a Revocation>,
    /// The family's final state on each node, or `None` if the node was not queried.
    node_states: Vec<(&'a str, Option<&'a ObservedFamily>)>,
}

impl<'a> IndexedHistory<'a> {
    fn new(history: &'a History, nodes: &'a [NodeView]) -> Self {
        let mut indexed_history = Self {
            history,
            nodes,
            by_subject: HashMap::new(),
            by_family: BTreeMap::new(),
            without_subject: Vec::new(),
            codes: HashMap::new(),
        };

        for code in &history.codes {
            indexed_history.codes.extend(code.families().map(|key| (key, code)));
        }

        for revocation in &history.revocations {
            match &revocation.target {
                Target::Family(key) | Target::Token(key) => {
                    indexed_history.by_family.entry(key).or_default().push(revocation);
                }
                Target::Where { tenant, subject: Some(subject), .. } => {
                    indexed_history
                        .by_subject
                        .entry((tenant, subject))
                        .or_default()
                        .push(revocation);
                }
                Target::Where { .. } => indexed_history.without_subject.push(revocation),
            }
        }
        indexed_history
    }

    /// Returns a trace for each family whose creation was acknowledged. Other families may never
    /// have existed, so no guarantee applies to them.
    fn family_traces(&self) -> impl Iterator<Item = FamilyTrace<'_>> {
        self.history.families.iter().filter_map(|(key, family)| {
            let creation = family.creation.as_ref()?;

            let subject_revocations = self.by_subject.get(&(&key.tenant, &creation.roots.subject));
            let revocations = subject_revocations
                .into_iter()
                .chain(self.by_family.get(key))
                .flatten()
                .chain(&self.without_subject)
                .copied()
                .filter(|revocation| revocation.target.covers(key, &creation.roots))
                .collect();

            let node_states = self
                .nodes
                .iter()
                .map(|node| (node.node.as_str(), node.families.get(key)))
                .collect();
            let code = self.codes.get(key).copied();
            Some(FamilyTrace { key, creation, family, code, revocations, node_states })
        })
    }
}

impl FamilyTrace<'_> {
    /// Returns the revocations that must have ended this family: they were acknowledged, and their
    /// log position is after the family's creation.
    fn effective_revocations(&self) -> impl Iterator<Item = &Revocation> {
        let creation_position = self.creation.position;
        self.revocations.iter().copied().filter(move |revocation| {
            revocation.acknowledged.is_some_and(|position| position > creation_position)
        })
    }

    /// Builds a violation that lists the family's most recent rotations.
    fn violation(&self, rule: Rule, detail: String) -> Violation {
        let last_presented = self.family.rotations.iter().map(|rotation| rotation.presented).max();
        self.violation_at(last_presented.unwrap_or(Generation(0)), rule, detail)
    }

    /// Builds a violation that lists the rotations up to `generation`, and every operation that may
    /// have ended the family.
    fn violation_at(&self, generation: Generation, rule: Rule, detail: String) -> Violation {
        // Print all attempts by thieves, but only the latest legitimate rotations.
        let printed_range = generation.0.saturating_sub(PRINTED_GENERATIONS_MAX)..=generation.0;
        let rotations = self.family.rotations.iter().rev();
        let (thefts, legitimate): (Vec<_>, Vec<_>) =
            rotations.partition(|rotation| rotation.caller == Caller::Thief);
        let legitimate_rotations =
            legitimate.into_iter().filter(|rotation| printed_range.contains(&rotation.presented.0));
        let rotations = legitimate_rotations.take(PRINTED_ROTATIONS_MAX).chain(thefts);
        let redemptions = self.code.into_iter().flat_map(|code| &code.redemptions);

        // Sort all operations by the time of their request.
        let mut lines = vec![(self.creation.call.invoked, self.creation.to_string())];
        for rotation in rotations {
            lines.push((rotation.call.invoked, rotation.to_string()));
        }
        for redemption in redemptions {
            lines.push((redemption.call.invoked, redemption.to_string()));
        }
        for revocation in &self.revocations {
            lines.push((revocation.call.invoked, revocation.to_string()));
        }
        lines.sort();

        let operations = lines.into_iter().map(|(_, line)| line).collect();
        Violation { rule, family: Some(self.key.clone()), detail, operations }
    }
}
