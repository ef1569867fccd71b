//! Checks that a resource server's view denies access to a revoked user. The view may lag, but it
//! must deny access once it reports being up to date as of a time after the revocation.
//!
//! A *view* is the client library's in-memory copy of a tenant's revocations.

use super::{CheckReport, Rule};
use crate::history::History;

/// Checks that every acknowledged revocation reached the view. The view must not have allowed the
/// revoked user while it claimed to be more recent than the revocation, and must not have denied a
/// user who was never revoked.
pub(super) fn check(history: &History, report: &mut CheckReport) {
    for propagation in &history.view_delays {
        let tenant = &propagation.tenant;
        let subject = &propagation.subject;
        let position = propagation.position;

        if propagation.denied_after.is_none() {
            let detail = format!(
                "a view of {tenant} never received the revocation of {subject} at {position}"
            );
            report.add(Rule::Lost, detail, &[propagation]);
        }

        if propagation.wrongly_allowed > 0 {
            let detail = format!(
                "a view of {tenant} allowed {subject} {} times after the cutoff at {position}",
                propagation.wrongly_allowed
            );
            report.add(Rule::StaleView, detail, &[propagation]);
        }

        if propagation.wrongly_denied {
            let detail = format!("a view of {tenant} denied a subject that nobody revoked");
            report.add(Rule::FalseRevocation, detail, &[propagation]);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use jeton_core::ids::{Position, SubjectId, TenantId};

    use super::*;
    use crate::history::{Tick, ViewDelay};

    /// Builds the `ViewDelay` of a correctly working view, modifies it with `change`, and returns
    /// the rules that the checker then reports as violated.
    fn violated_rules(change: impl FnOnce(&mut ViewDelay)) -> Vec<Rule> {
        let mut delay = ViewDelay {
            tenant: TenantId::new("acme").unwrap(),
            subject: SubjectId::new("alice").unwrap(),
            position: Position(7),
            acknowledged: Tick(1),
            denied_after: Some(Duration::from_millis(2)),
            wrongly_allowed: 0,
            wrongly_denied: false,
        };
        change(&mut delay);

        let history = History { view_delays: vec![delay], ..History::default() };
        let mut report = CheckReport::default();
        check(&history, &mut report);
        report.violations.iter().map(|violation| violation.rule).collect()
    }

    #[test]
    fn view_that_allows_a_revoked_user_or_denies_an_active_user_is_a_violation() {
        assert_eq!(violated_rules(|_| {}), []);
        assert_eq!(violated_rules(|delay| delay.denied_after = None), [Rule::Lost]);
        assert_eq!(violated_rules(|delay| delay.wrongly_allowed = 1), [Rule::StaleView]);
        assert_eq!(violated_rules(|delay| delay.wrongly_denied = true), [Rule::FalseRevocation]);
    }
}
