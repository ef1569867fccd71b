//! Checks authorization codes. A code creates exactly one family, and only for its own client. If a
//! thief replays the code, that family is revoked.

use super::{CheckReport, FamilyTrace, Rule, Violation};
use crate::history::{CodeHistory, History, ObservedFamily, Redeemer, RedemptionOutcome};

/// Checks each code. Only its client may redeem it, and only once. Some attempt must succeed,
/// unless the user was logged out meanwhile or an outcome is unknown.
pub(super) fn check(history: &History, report: &mut CheckReport) {
    for code in &history.codes {
        check_responses(history, code, report);

        let winner_count = code.families().count();
        if winner_count > 1 {
            let detail = format!("{winner_count} callers redeemed the same code");
            report.violations.push(violation(Rule::DoubleRedemption, code, detail));
        }

        let excuses_missing_winner = |seen: &RedemptionOutcome| {
            matches!(seen, RedemptionOutcome::Unknown | RedemptionOutcome::Gone)
        };
        if winner_count == 0
            && !code.redemptions.iter().any(|redemption| excuses_missing_winner(&redemption.seen))
        {
            let detail = "no caller could redeem a code".to_owned();
            report.violations.push(violation(Rule::Lost, code, detail));
        }
    }
}

/// Checks that each attempt to redeem a code got a response that is allowed for its caller.
fn check_responses(history: &History, code: &CodeHistory, report: &mut CheckReport) {
    for redemption in &code.redemptions {
        let redeemer = redemption.by;
        let outcome = &redemption.seen;
        // The arms that `continue` are the allowed responses. `First` is a successful redemption.
        // The refusals are `Already` (redeemed before), `Mismatch` (wrong client) and `Gone` (no
        // such code).
        let (rule, problem) = match (redeemer, outcome) {
            (_, RedemptionOutcome::Unknown)
            | (Redeemer::OtherClient, RedemptionOutcome::Mismatch)
            | (Redeemer::Client, RedemptionOutcome::First(_) | RedemptionOutcome::Already)
            | (Redeemer::Thief, RedemptionOutcome::Already) => continue,
            (_, RedemptionOutcome::Gone)
                if has_logout_started(history, code, redemption.call.returned) =>
            {
                continue;
            }
            (Redeemer::Thief | Redeemer::OtherClient, RedemptionOutcome::First(_)) => {
                (Rule::DoubleRedemption, "redeemed another caller's code")
            }
            _ => (Rule::WrongAnswer, "got a wrong response"),
        };

        let detail = format!("{redeemer:?} {problem}: {outcome:?}");
        report.violations.push(violation(rule, code, detail));
    }
}

/// Returns whether a logout of the code's user had started before the tick `before`.
fn has_logout_started(history: &History, code: &CodeHistory, before: crate::history::Tick) -> bool {
    history.revocations.iter().any(|revocation| {
        revocation.call.invoked < before
            && revocation.target.covers_all_of(&code.tenant, &code.roots)
    })
}

/// Checks that a family is inactive on every node after its code was presented again.
pub(super) fn check_family(trace: &FamilyTrace<'_>, report: &mut CheckReport) {
    let Some(code) = trace.code else { return };
    let was_replayed = code.redemptions.iter().any(|redemption| {
        redemption.by == Redeemer::Thief && redemption.seen == RedemptionOutcome::Already
    });
    if !was_replayed {
        return;
    }

    for (node, family_state) in &trace.node_states {
        if let Some(ObservedFamily::Present { dead: None, .. }) = family_state {
            let detail =
                format!("{node} reports the family active, although its code was replayed");
            report.violations.push(trace.violation(Rule::MissedTheft, detail));
        }
    }
}

fn violation(rule: Rule, code: &CodeHistory, detail: String) -> Violation {
    let operations = code.redemptions.iter().map(ToString::to_string).collect();
    Violation { rule, family: code.families().next().cloned(), detail, operations }
}

#[cfg(test)]
mod tests {
    use jeton_core::ids::{ClientId, FamilyId, Position, SubjectId, TenantId};

    use super::super::check_history;
    use super::*;
    use crate::history::{Call, FamilyKey, Redemption, Revocation, Roots, Target, Tick};

    fn first_redemption(n: u8) -> RedemptionOutcome {
        let tenant = TenantId::new("acme").unwrap();
        RedemptionOutcome::First(FamilyKey { tenant, family: FamilyId([n; 16]) })
    }

    /// Returns the rules that a history with these redemptions violates.
    fn violated_rules(
        redemptions: Vec<(Redeemer, RedemptionOutcome)>,
        logged_out: bool,
    ) -> Vec<Rule> {
        let roots = Roots {
            subject: SubjectId::new("alice").unwrap(),
            client: ClientId::new("web").unwrap(),
            device: None,
        };
        let tenant = TenantId::new("acme").unwrap();
        let call = Call { invoked: Tick(1), returned: Tick(2) };
        let redemptions =
            redemptions.into_iter().map(|(by, seen)| Redemption { by, call, seen }).collect();

        let mut history = History::default();
        if logged_out {
            let subject = Some(roots.subject.clone());
            let target =
                Target::Where { tenant: tenant.clone(), subject, client: None, device: None };
            let acknowledged = Some(Position(9));
            history.revocations.push(Revocation { target, call, acknowledged });
        }

        history.codes.push(CodeHistory { tenant, roots, redemptions });
        check_history(&history, &[]).violations.iter().map(|v| v.rule).collect()
    }

    #[test]
    fn code_is_redeemed_once_and_only_by_its_client() {
        use Redeemer::{Client, OtherClient, Thief};
        let valid_redemptions = vec![
            (OtherClient, RedemptionOutcome::Mismatch),
            (Client, RedemptionOutcome::Already),
            (Client, first_redemption(1)),
            (Thief, RedemptionOutcome::Already),
        ];
        // The checker always reports `Undecided` here, because these test histories include no
        // state digests of nodes to compare.
        assert_eq!(violated_rules(valid_redemptions, false), [Rule::Undecided]);

        let redeemed_twice = vec![(Client, first_redemption(1)), (Client, first_redemption(2))];
        assert_eq!(
            violated_rules(redeemed_twice, false),
            [Rule::DoubleRedemption, Rule::Undecided]
        );

        let wrong_client = vec![(OtherClient, first_redemption(1))];
        assert_eq!(violated_rules(wrong_client, false), [Rule::DoubleRedemption, Rule::Undecided]);

        // If the legitimate client finds the code already redeemed after only another client's
        // refused attempt, the checker must report the code as lost.
        let spent_by_wrong_client =
            vec![(OtherClient, RedemptionOutcome::Mismatch), (Client, RedemptionOutcome::Already)];
        assert_eq!(violated_rules(spent_by_wrong_client, false), [Rule::Lost, Rule::Undecided]);
    }

    #[test]
    fn missing_code_is_a_violation_unless_its_user_was_logged_out() {
        let missing_code_redemptions = || vec![(Redeemer::Client, RedemptionOutcome::Gone)];
        assert_eq!(violated_rules(missing_code_redemptions(), true), [Rule::Undecided]);
        assert_eq!(
            violated_rules(missing_code_redemptions(), false),
            [Rule::WrongAnswer, Rule::Undecided]
        );
    }
}
