//! Tests the checker with constructed histories: valid ones must pass, and invalid ones must fail.

use jeton_core::ids::{
    ClientId, FamilyId, Generation, Position, SecretDigest, SubjectId, TenantId,
};
use jeton_core::reply::RevocationCause;

use super::{Rule, check_history};
use crate::history::{
    Call, Caller, Creation, EndReason, FamilyKey, History, NodeView, ObservedFamily,
    ObservedRotation, Revocation, Roots, Rotation, Successor, Target, Tick,
};

/// A history under construction. Ticks and positions grow with each event.
struct Scenario {
    history: History,
    nodes: Vec<NodeView>,
    tick: u64,
    position: u64,
}

fn family_key() -> FamilyKey {
    FamilyKey { tenant: TenantId::new("acme").unwrap(), family: FamilyId([7; 16]) }
}

fn subject_target(name: &str) -> Target {
    Target::Where {
        tenant: family_key().tenant,
        subject: Some(SubjectId::new(name).unwrap()),
        client: None,
        device: None,
    }
}

fn active_family(head: u64) -> ObservedFamily {
    ObservedFamily::Present { head: Generation(head), dead: None, newest_valid: Some(true) }
}

fn revoked_family(head: u64, cause: RevocationCause, position: Position) -> ObservedFamily {
    let dead = Some(EndReason::Revoked { cause, position });
    ObservedFamily::Present { head: Generation(head), dead, newest_valid: None }
}

impl Scenario {
    /// Creates a history in which alice's new family exists on three consistent nodes.
    fn new() -> Self {
        let mut scenario =
            Self { history: History::default(), nodes: Vec::new(), tick: 0, position: 0 };
        let roots = Roots {
            subject: SubjectId::new("alice").unwrap(),
            client: ClientId::new("web").unwrap(),
            device: None,
        };
        let creation =
            Creation { roots, position: scenario.next_position(), call: scenario.next_call() };
        scenario.history.families.entry(family_key()).or_default().creation = Some(creation);

        for node in ["one", "two", "three"] {
            let digests = [(Position(4_096), "aa".to_owned())].into();
            scenario.nodes.push(NodeView { node: node.into(), digests, ..NodeView::default() });
        }
        scenario
    }

    fn next_position(&mut self) -> Position {
        self.position += 1;
        Position(self.position)
    }

    fn next_call(&mut self) -> Call {
        self.tick += 2;
        Call { invoked: Tick(self.tick), returned: Tick(self.tick + 1) }
    }

    /// Records that `caller` presented the token of generation `presented`, with the response
    /// `seen`.
    fn present_token(
        &mut self,
        presented: u64,
        caller: Caller,
        seen: ObservedRotation,
    ) -> &mut Self {
        let call = self.next_call();
        let rotation = Rotation { presented: Generation(presented), caller, call, seen };
        self.history.families.entry(family_key()).or_default().rotations.push(rotation);
        self
    }

    fn rotate(&mut self, presented: u64) -> &mut Self {
        let successor = self.successor(presented + 1, 0);
        self.present_token(presented, Caller::Owner, ObservedRotation::Rotated(successor))
    }

    /// Creates a successor at the next position. Different salts give different tokens of the same
    /// generation.
    fn successor(&mut self, generation: u64, salt: u8) -> Successor {
        let mut digest = [salt; 16];
        digest[0] = u8::try_from(generation).unwrap();
        Successor {
            generation: Generation(generation),
            digest: SecretDigest(digest),
            position: self.next_position(),
        }
    }

    fn revoke(&mut self, target: Target) -> Position {
        let call = self.next_call();
        let revoked_at = self.next_position();
        self.history.revocations.push(Revocation { target, call, acknowledged: Some(revoked_at) });
        revoked_at
    }

    fn set_on_all_nodes(&mut self, seen: &ObservedFamily) -> &mut Self {
        for node in &mut self.nodes {
            node.families.insert(family_key(), seen.clone());
        }
        self
    }

    fn violated_rules(&self) -> Vec<Rule> {
        let report = check_history(&self.history, &self.nodes);
        let mut rules: Vec<Rule> = report.violations.iter().map(|v| v.rule).collect();
        rules.sort_unstable();
        rules.dedup();
        rules
    }
}

#[test]
fn valid_history_has_no_violations() {
    let mut scenario = Scenario::new();
    scenario.rotate(0).rotate(1);
    let last_response = scenario.history.families[&family_key()].rotations[1].seen.clone();
    let ObservedRotation::Rotated(successor) = last_response else { panic!("not rotated") };
    scenario.present_token(1, Caller::Owner, ObservedRotation::Replayed(successor));
    scenario.set_on_all_nodes(&active_family(2));

    assert_eq!(scenario.violated_rules(), []);
    assert!(check_history(&scenario.history, &scenario.nodes).digests_equal(&scenario.nodes));
}

#[test]
fn rotation_lost_on_one_node_is_detected() {
    let mut scenario = Scenario::new();
    scenario.rotate(0).rotate(1).set_on_all_nodes(&active_family(2));
    scenario.nodes[1].families.insert(family_key(), active_family(1));
    assert_eq!(scenario.violated_rules(), [Rule::Lost]);
}

#[test]
fn family_missing_on_one_node_is_detected() {
    let mut scenario = Scenario::new();
    scenario.set_on_all_nodes(&active_family(0));
    scenario.nodes[2].families.insert(family_key(), ObservedFamily::Missing);
    assert_eq!(scenario.violated_rules(), [Rule::Lost]);
}

#[test]
fn node_that_rejects_the_owners_newest_token_is_detected() {
    let mut scenario = Scenario::new();
    scenario.rotate(0).set_on_all_nodes(&active_family(1));
    let family_with_rejected_token =
        ObservedFamily::Present { head: Generation(1), dead: None, newest_valid: Some(false) };
    scenario.nodes[0].families.insert(family_key(), family_with_rejected_token);
    assert_eq!(scenario.violated_rules(), [Rule::Lost]);
}

#[test]
fn successor_that_no_rotation_explains_is_a_violation() {
    let mut scenario = Scenario::new();
    scenario.rotate(0).set_on_all_nodes(&active_family(2));
    assert_eq!(scenario.violated_rules(), [Rule::WrongAnswer]);

    // One rotation with an unknown outcome explains one extra generation, but not two.
    scenario.present_token(1, Caller::Owner, ObservedRotation::Unknown);
    assert_eq!(scenario.violated_rules(), []);
    scenario.set_on_all_nodes(&active_family(3));
    assert_eq!(scenario.violated_rules(), [Rule::WrongAnswer]);
}

#[test]
fn rotation_may_have_succeeded_even_if_its_retry_was_refused() {
    let mut scenario = Scenario::new();
    let revoked_at = scenario.revoke(subject_target("alice"));
    let observed_rotation =
        ObservedRotation::Revoked { cause: RevocationCause::Cutoff, position: revoked_at };
    scenario.present_token(0, Caller::Owner, observed_rotation);

    // The call was refused, but an earlier attempt of it may have rotated the token. So the nodes
    // may report generation 1, but not generation 2.
    scenario.set_on_all_nodes(&revoked_family(1, RevocationCause::Cutoff, revoked_at));
    assert_eq!(scenario.violated_rules(), []);
    scenario.set_on_all_nodes(&revoked_family(2, RevocationCause::Cutoff, revoked_at));
    assert_eq!(scenario.violated_rules(), [Rule::WrongAnswer]);
}

#[test]
fn two_different_successors_of_one_token_are_detected() {
    let mut scenario = Scenario::new();
    scenario.rotate(0);
    let conflicting_successor = scenario.successor(1, 9);
    scenario
        .present_token(0, Caller::Owner, ObservedRotation::Replayed(conflicting_successor))
        .set_on_all_nodes(&active_family(1));
    assert_eq!(scenario.violated_rules(), [Rule::DoubleSuccessor]);
}

#[test]
fn two_rotated_responses_for_one_token_are_detected() {
    let mut scenario = Scenario::new();
    scenario.rotate(0);
    let first_response = scenario.history.families[&family_key()].rotations[0].seen.clone();
    scenario.present_token(0, Caller::Owner, first_response).set_on_all_nodes(&active_family(1));
    assert_eq!(scenario.violated_rules(), [Rule::DoubleSuccessor]);
}

#[test]
fn successors_with_decreasing_positions_are_detected() {
    let mut scenario = Scenario::new();
    // Generation 2 is created first, so it gets a lower position than generation 1.
    let early_successor = scenario.successor(2, 0);
    scenario.rotate(0);
    scenario
        .present_token(1, Caller::Owner, ObservedRotation::Rotated(early_successor))
        .set_on_all_nodes(&active_family(2));
    assert_eq!(scenario.violated_rules(), [Rule::WrongAnswer]);
}

#[test]
fn revoked_family_still_active_on_a_node_is_detected() {
    let mut scenario = Scenario::new();
    let revoked_at = scenario.revoke(subject_target("alice"));
    scenario.set_on_all_nodes(&revoked_family(0, RevocationCause::Cutoff, revoked_at));
    assert_eq!(scenario.violated_rules(), []);

    scenario.nodes[0].families.insert(family_key(), active_family(0));
    assert_eq!(scenario.violated_rules(), [Rule::Lost]);
}

#[test]
fn rotation_after_revocation_is_detected() {
    let mut scenario = Scenario::new();
    let revoked_at = scenario.revoke(subject_target("alice"));
    scenario.rotate(0).set_on_all_nodes(&revoked_family(1, RevocationCause::Cutoff, revoked_at));
    assert_eq!(scenario.violated_rules(), [Rule::SucceededWhenDead]);
}

#[test]
fn replay_invoked_after_revocation_is_detected() {
    let mut scenario = Scenario::new();
    scenario.rotate(0);
    let ObservedRotation::Rotated(old) = scenario.history.families[&family_key()].rotations[0].seen
    else {
        panic!("not rotated")
    };

    let revoked_at = scenario.revoke(Target::Family(family_key()));
    scenario.set_on_all_nodes(&revoked_family(1, RevocationCause::Family, revoked_at));
    assert_eq!(scenario.violated_rules(), []);

    scenario.present_token(0, Caller::Owner, ObservedRotation::Replayed(old));
    assert_eq!(scenario.violated_rules(), [Rule::SucceededWhenDead]);
}

#[test]
fn family_revoked_without_a_matching_revocation_call_is_a_violation() {
    let mut scenario = Scenario::new();
    // The family belongs to alice, so a revocation of bob doesn't cover it.
    let revoked_at = scenario.revoke(subject_target("bob"));
    scenario.set_on_all_nodes(&active_family(0));
    assert_eq!(scenario.violated_rules(), []);

    scenario.nodes[2]
        .families
        .insert(family_key(), revoked_family(0, RevocationCause::Cutoff, revoked_at));
    assert_eq!(scenario.violated_rules(), [Rule::FalseRevocation]);
}

#[test]
fn revoking_a_subject_must_not_end_families_created_later() {
    let mut scenario = Scenario::new();
    let revoked_at = scenario.revoke(subject_target("alice"));

    // Move the family's creation after the cutoff.
    let created_at = scenario.next_position();
    let creation =
        scenario.history.families.get_mut(&family_key()).and_then(|f| f.creation.as_mut());
    creation.unwrap().position = created_at;

    scenario.set_on_all_nodes(&active_family(0));
    assert_eq!(scenario.violated_rules(), []);

    scenario.set_on_all_nodes(&revoked_family(0, RevocationCause::Cutoff, revoked_at));
    assert_eq!(scenario.violated_rules(), [Rule::FalseRevocation]);
}

#[test]
fn refusing_a_token_as_revoked_before_the_revocation_was_sent_is_a_violation() {
    let mut scenario = Scenario::new();
    let position = Position(99);
    let observed_rotation = ObservedRotation::Revoked { cause: RevocationCause::Cutoff, position };
    scenario.present_token(0, Caller::Owner, observed_rotation);

    // Add a revocation at position 99, which the refusal has named as its cause. But the revocation
    // call starts only after the refusal, so it can't be that cause.
    scenario.position = 98;
    let revoked_at = scenario.revoke(subject_target("alice"));
    assert_eq!(revoked_at, position);
    scenario.set_on_all_nodes(&revoked_family(0, RevocationCause::Cutoff, revoked_at));
    assert_eq!(scenario.violated_rules(), [Rule::FalseRevocation]);
}

#[test]
fn reporting_token_reuse_to_the_legitimate_client_is_a_violation() {
    let mut scenario = Scenario::new();
    scenario.present_token(0, Caller::Owner, ObservedRotation::Reused { revoked: true });
    let revoked_at = scenario.next_position();
    scenario.set_on_all_nodes(&revoked_family(0, RevocationCause::Reuse, revoked_at));
    assert_eq!(scenario.violated_rules(), [Rule::FalseRevocation]);
}

#[test]
fn theft_is_a_violation_unless_it_is_refused_and_revokes_the_family() {
    let mut scenario = Scenario::new();
    scenario.rotate(0).rotate(1);
    scenario.present_token(0, Caller::Thief, ObservedRotation::Reused { revoked: true });
    let revoked_at = scenario.next_position();
    scenario.set_on_all_nodes(&revoked_family(2, RevocationCause::Reuse, revoked_at));
    assert_eq!(scenario.violated_rules(), []);

    // One node has not revoked the family.
    scenario.nodes[1].families.insert(family_key(), active_family(2));
    assert_eq!(scenario.violated_rules(), [Rule::MissedTheft]);

    // The thief receives a successor.
    let mut scenario = Scenario::new();
    scenario.rotate(0);
    let ObservedRotation::Rotated(stolen) =
        scenario.history.families[&family_key()].rotations[0].seen
    else {
        panic!("not rotated")
    };
    scenario
        .present_token(0, Caller::Thief, ObservedRotation::Replayed(stolen))
        .set_on_all_nodes(&active_family(1));
    assert_eq!(scenario.violated_rules(), [Rule::MissedTheft]);
}

#[test]
fn after_a_revocation_with_unknown_outcome_the_family_may_be_active_or_revoked() {
    for seen in [active_family(0), revoked_family(0, RevocationCause::Cutoff, Position(50))] {
        let mut scenario = Scenario::new();
        let call = scenario.next_call();
        let unacknowledged_revocation =
            Revocation { target: subject_target("alice"), call, acknowledged: None };
        scenario.history.revocations.push(unacknowledged_revocation);
        scenario.set_on_all_nodes(&seen);
        assert_eq!(scenario.violated_rules(), []);
    }
}

#[test]
fn not_found_for_an_existing_family_is_a_violation() {
    let mut scenario = Scenario::new();
    scenario.present_token(0, Caller::Owner, ObservedRotation::Refused("NOT_FOUND".into()));
    scenario.set_on_all_nodes(&active_family(0));
    assert_eq!(scenario.violated_rules(), [Rule::WrongAnswer]);
}

#[test]
fn state_digests_must_match_at_a_common_position() {
    let mut scenario = Scenario::new();
    scenario.set_on_all_nodes(&active_family(0));
    scenario.nodes[2].digests = [(Position(4_096), "bb".to_owned())].into();
    assert_eq!(scenario.violated_rules(), [Rule::DigestsDiffer]);
    assert!(!check_history(&scenario.history, &scenario.nodes).digests_equal(&scenario.nodes));

    // Let one node report its state digest at a different position than the other nodes, so that
    // the digests can't be compared.
    scenario.nodes[2].digests = [(Position(8_192), "aa".to_owned())].into();
    assert_eq!(scenario.violated_rules(), [Rule::Undecided]);
}

#[test]
fn check_is_undecided_if_a_node_was_not_queried_for_a_family() {
    let mut scenario = Scenario::new();
    scenario.set_on_all_nodes(&active_family(0));
    scenario.nodes[0].families.clear();
    assert_eq!(scenario.violated_rules(), [Rule::Undecided]);
}

/// The family in this test is revoked for reuse, although no thief presented a token. That would
/// happen if the cluster treated a delayed duplicate of a legitimate request as theft.
#[test]
fn violation_report_lists_only_the_latest_rotations() {
    let mut scenario = Scenario::new();
    for generation in 0..20 {
        scenario.rotate(generation);
    }
    let revoked_at = scenario.next_position();
    scenario.set_on_all_nodes(&revoked_family(20, RevocationCause::Reuse, revoked_at));

    let report = check_history(&scenario.history, &scenario.nodes);
    let violation_text = report.violations[0].to_string();
    assert!(
        violation_text.starts_with("FalseRevocation")
            && violation_text.contains("by Reuse at 22: by nobody")
    );
    let last_line =
        "00:00:00.000042 to 00:00:00.000043  Owner presents generation 19: rotated at 21";
    assert!(
        violation_text.ends_with(last_line) && !violation_text.contains("generation 10:"),
        "{violation_text}"
    );
}
