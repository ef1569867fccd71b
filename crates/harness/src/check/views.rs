//! Checks that local views deny what was revoked, as soon as they claim to be new enough.

use super::{Rule, Verdict};
use crate::history::History;

/// Checks that every acknowledged revocation reached the view. The view must not have allowed
/// access while it claimed to be newer, and must not have denied other users.
pub(super) fn check(history: &History, verdict: &mut Verdict) {
    for look in &history.looks {
        let (tenant, subject, at) = (&look.tenant, &look.subject, look.position);
        if look.denied_after.is_none() {
            let detail =
                format!("a view of {tenant} never received the revocation of {subject} at {at}");
            verdict.add(Rule::Lost, detail);
        }
        if look.let_in > 0 {
            let detail = format!(
                "a view of {tenant} let {subject} in {} times, cut at {at}, which it knew",
                look.let_in
            );
            verdict.add(Rule::StaleView, detail);
        }
        if look.wrongly_denied {
            let detail = format!("a view of {tenant} denied a subject that nobody revoked");
            verdict.add(Rule::FalseRevocation, detail);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use jeton_core::ids::{Position, SubjectId, TenantId};

    use super::*;
    use crate::history::Look;

    fn rules(change: impl FnOnce(&mut Look)) -> Vec<Rule> {
        let mut look = Look {
            tenant: TenantId::new("acme").unwrap(),
            subject: SubjectId::new("alice").unwrap(),
            position: Position(7),
            denied_after: Some(Duration::from_millis(2)),
            let_in: 0,
            wrongly_denied: false,
        };
        change(&mut look);
        let history = History { looks: vec![look], ..History::default() };
        let mut verdict = Verdict::default();
        check(&history, &mut verdict);
        verdict.violations.iter().map(|violation| violation.rule).collect()
    }

    #[test]
    fn a_view_that_misses_or_invents_a_revocation_is_a_violation() {
        assert_eq!(rules(|_| {}), []);
        assert_eq!(rules(|look| look.denied_after = None), [Rule::Lost]);
        assert_eq!(rules(|look| look.let_in = 1), [Rule::StaleView]);
        assert_eq!(rules(|look| look.wrongly_denied = true), [Rule::FalseRevocation]);
    }
}
