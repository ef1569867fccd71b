//! The result of the demo.

use jeton_core::ids::millis;
use jeton_harness::check::Rule;
use jeton_harness::workload::Drill;

use jeton_cli_base::output::CliOutput;

/// Returns whether the demo has passed. Every guarantee must have held, even if the report doesn't
/// list it. Every kind of event, such as token reuse, must also have happened at least once,
/// because the run would otherwise prove nothing about that event.
pub fn is_ok(drill: &Drill) -> bool {
    let everything_happened = drill.totals.covers_all_events() && drill.leader_kills > 0;
    drill.verdict.ok() && drill.digests_equal && everything_happened
}

/// Formats the results of a run. `field` and `labelled` add a value to both the table and the JSON
/// output, `row` only to the table, and `json` only to the JSON output.
pub fn output(drill: &Drill) -> CliOutput {
    let verdict = &drill.verdict;
    let totals = drill.totals;
    let unavailable_ms = millis(drill.unavailable);
    let slowest_denial_ms = millis(totals.slowest_denial);
    let kills = drill.leader_kills;

    CliOutput::default()
        .field("rotated", totals.rotated)
        .labelled("replayed", "replayed, identical successor", totals.replayed)
        .labelled("reused", "thefts caught", totals.reused)
        .labelled("revoked", "revocations in force", totals.revoked)
        // The number of writes that the cluster acknowledged, but then lost.
        .field("lost", verdict.count(Rule::Lost))
        // Tokens with two successors.
        .field("double_successors", verdict.count(Rule::DoubleSuccessor))
        // Families that were revoked without a request or a theft that justifies it.
        .field("false_revocations", verdict.count(Rule::FalseRevocation))
        .json("leader_kills", kills)
        .row("leader killed", format!("{kills} ×"))
        .json("unavailable_ms", unavailable_ms)
        .row("longest time without a write", format!("{unavailable_ms} ms"))
        .labelled("codes", "codes redeemed", totals.codes)
        // Besides codes that were redeemed twice, this counts codes that the wrong client redeemed.
        .labelled(
            "double_redemptions",
            "codes redeemed twice",
            verdict.count(Rule::DoubleRedemption),
        )
        .labelled("lock_grants", "locks granted", totals.grants)
        // Besides locks with two holders at once, this counts grants whose fencing token did not
        // increase.
        .labelled("lock_overlaps", "locks held by two", verdict.count(Rule::LockOverlap))
        .labelled("stale_writes_refused", "writes with old fences refused", totals.stale_refused)
        .labelled("stale_writes", "such writes taken", verdict.count(Rule::StaleWrite))
        // The local view is a resource server's in-memory copy of the revocations.
        .labelled("view_denied", "denied by the local view", totals.denied)
        // The longest time between the acknowledgement of a revocation and the moment when the view
        // denied the revoked token.
        .json("view_slowest_ms", slowest_denial_ms)
        .row("slowest of these", format!("{slowest_denial_ms} ms"))
        // The number of revoked tokens that the view accepted while it claimed not to be stale.
        .labelled("view_wrong", "wrongly accepted by it", verdict.count(Rule::StaleView))
        .labelled("digests_equal", "digests equal on all nodes", drill.digests_equal)
        .json("ok", is_ok(drill))
        .note(if is_ok(drill) {
            "ok: every promise was kept"
        } else {
            "NOT OK: a promise was broken, or a situation never occurred"
        })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use jeton_harness::check::{CheckReport, Violation};
    use jeton_harness::recorder::Totals;

    use super::*;

    fn passing_drill() -> Drill {
        Drill {
            totals: Totals {
                rotated: 9,
                replayed: 5,
                reused: 2,
                revoked: 3,
                codes: 4,
                grants: 6,
                stale_refused: 2,
                denied: 3,
                slowest_denial: Duration::from_millis(7),
                ..Totals::default()
            },
            leader_kills: 1,
            unavailable: Duration::from_millis(812),
            digests_equal: true,
            verdict: CheckReport::default(),
        }
    }

    #[test]
    fn json_has_documented_keys_in_order() {
        let json = serde_json::to_string(&output(&passing_drill())).unwrap();
        assert_eq!(
            json,
            "{\"rotated\":9,\"replayed\":5,\"reused\":2,\"revoked\":3,\"lost\":0,\
             \"double_successors\":0,\"false_revocations\":0,\"leader_kills\":1,\
             \"unavailable_ms\":812,\"codes\":4,\"double_redemptions\":0,\"lock_grants\":6,\
             \"lock_overlaps\":0,\"stale_writes_refused\":2,\"stale_writes\":0,\
             \"view_denied\":3,\"view_slowest_ms\":7,\"view_wrong\":0,\
             \"digests_equal\":true,\"ok\":true}"
        );
    }

    #[test]
    fn demo_fails_if_any_guarantee_was_violated() {
        for rule in [Rule::Lost, Rule::MissedTheft, Rule::Undecided] {
            let mut drill = passing_drill();
            let detail = String::new();
            drill.verdict.violations.push(Violation {
                rule,
                family: None,
                detail,
                operations: Vec::new(),
            });
            assert!(!is_ok(&drill), "{rule:?}");
        }
    }

    #[test]
    fn demo_fails_if_an_expected_event_is_missing() {
        let mut drill = passing_drill();
        drill.leader_kills = 0;
        assert!(!is_ok(&drill));

        let mut drill = passing_drill();
        drill.totals.reused = 0;
        assert!(!is_ok(&drill));

        let resets: [fn(&mut Totals); 4] =
            [|t| t.codes = 0, |t| t.grants = 0, |t| t.stale_refused = 0, |t| t.denied = 0];
        for reset in resets {
            let mut drill = passing_drill();
            reset(&mut drill.totals);
            assert!(!is_ok(&drill));
        }

        let mut drill = passing_drill();
        drill.digests_equal = false;
        assert!(!is_ok(&drill));
    }
}
