//! Checks that a request which saves its session after a logout never makes the login active again.
//! Also checks that all other logins stay active.

use std::fmt::Display;
use std::time::Duration;

use super::{CheckReport, Rule};
use crate::history::web::{Access, LoginHistory, LoginKind, LoginUse, ObservedLogin};
use crate::history::{Call, Tick};

/// For this long after a revocation, `SET` must not restore a Redis session. Jeton guarantees 10 s;
/// the difference is a margin for clock skew.
const LATE_SET_REFUSAL_WINDOW: Duration = Duration::from_secs(8);

/// Checks the recorded reads and saves of one login. A call that overlaps the logout may see the
/// login as active or as ended. Once any call has seen the login as ended, all later calls must see
/// it as ended, too.
pub fn check_login(login: &LoginHistory) -> CheckReport {
    let mut report = CheckReport::default();
    if let Some((rule, description)) = find_violation(login) {
        let logout_line = login.ended.map(|(ending, call)| format!("{call}  {ending:?}"));
        let uses = login.uses.iter().map(|login_use| login_use as &dyn Display);
        let involved_operations: Vec<_> =
            logout_line.iter().map(|line| line as &dyn Display).chain(uses).collect();
        report.add(
            rule,
            format!("{:?} {} {description}", login.kind, login.name),
            &involved_operations,
        );
    }
    report
}

/// Returns the rule that the login's history violates, if any, with a description.
fn find_violation(login: &LoginHistory) -> Option<(Rule, &'static str)> {
    let first_seen_ended_at = login
        .uses
        .iter()
        .filter(|login_use| login_use.seen == ObservedLogin::Ended)
        .map(|login_use| login_use.call.returned)
        .min();
    let logout = login.ended.map(|(_, call)| call);

    if let Some(seen_ended_at) = first_seen_ended_at
        && logout.is_none_or(|logout| seen_ended_at < logout.invoked)
    {
        return Some((Rule::FalseRevocation, "was ended by nobody"));
    }

    // Find the earliest time at which the login is known to have ended: when the logout call
    // returned, or when a read or save reported the login as ended.
    let logout = logout?;
    let known_ended_at = match first_seen_ended_at {
        Some(seen_ended_at) => Tick::min(seen_ended_at, logout.returned),
        None => logout.returned,
    };

    for login_use in &login.uses {
        let is_active_after_end =
            login_use.call.invoked > known_ended_at && login_use.seen == ObservedLogin::Active;
        if is_active_after_end && !may_see_new_login(login, logout, login_use) {
            return Some((Rule::SucceededWhenDead, "is active after its end"));
        }
    }
    None
}

/// Returns whether `read` may legitimately have found an active session after `logout`. That is
/// possible if a Redis `SET` took effect more than [`LATE_SET_REFUSAL_WINDOW`] after the logout,
/// because such a `SET` counts as a new login.
fn may_see_new_login(login: &LoginHistory, logout: Call, read: &LoginUse) -> bool {
    let is_late = |save: &LoginUse| {
        // The latest time at which the save can have taken effect and been visible to the read.
        let latest_effect_at = match save.seen {
            ObservedLogin::Unknown => read.call.returned,
            _ => save.call.returned.min(read.call.returned),
        };
        save.call.invoked < read.call.returned
            && latest_effect_at.since(logout.invoked) > LATE_SET_REFUSAL_WINDOW
    };

    login.kind == LoginKind::RedisSession
        && login.uses.iter().any(|login_use| login_use.access == Access::Save && is_late(login_use))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::web::Access::{Read, Save};
    use crate::history::web::Ending;
    use crate::history::web::LoginKind::{Family, RedisSession, WebSession};
    use crate::history::web::ObservedLogin::{Accepted, Active, Ended, Unknown};

    /// One read or save of a login: the call's start and end time in seconds, whether it reads or
    /// saves, and its result.
    type Use = (u64, u64, Access, ObservedLogin);

    /// Runs the checker on a login whose reads and saves are `uses`. If `is_ended` is true, the
    /// history also contains an erasure of the user, from second 10 to second 15.
    fn check_uses(kind: LoginKind, is_ended: bool, uses: &[Use]) -> CheckReport {
        let call = |from: u64, to: u64| Call {
            invoked: Tick(from * 1_000_000),
            returned: Tick(to * 1_000_000),
        };
        let to_login_use =
            |&(from, to, access, seen): &Use| LoginUse { call: call(from, to), access, seen };

        let ended = is_ended.then(|| (Ending::Erasure, call(10, 15)));
        let uses = uses.iter().map(to_login_use).collect();
        check_login(&LoginHistory { name: "cookie".into(), kind, ended, uses })
    }

    fn first_violated_rule(kind: LoginKind, is_ended: bool, uses: &[Use]) -> Option<Rule> {
        check_uses(kind, is_ended, uses).violations.first().map(|violation| violation.rule)
    }

    #[test]
    fn login_reported_as_active_after_it_has_ended_is_a_violation() {
        let resurrection_violation = Some(Rule::SucceededWhenDead);
        for kind in [WebSession, RedisSession, Family] {
            // The last read is concurrent with the erasure, so it may still see the login.
            let valid_uses = [(1, 2, Read, Active), (11, 12, Read, Ended), (11, 17, Read, Active)];
            assert_eq!(first_violated_rule(kind, true, &valid_uses), None);
            assert_eq!(
                first_violated_rule(kind, true, &[(16, 17, Read, Active)]),
                resurrection_violation
            );
            assert_eq!(
                first_violated_rule(kind, true, &[(11, 12, Read, Ended), (13, 14, Read, Active)]),
                resurrection_violation
            );
        }
        assert_eq!(
            first_violated_rule(WebSession, true, &[(16, 17, Save, Active)]),
            resurrection_violation
        );
    }

    #[test]
    fn ended_redis_session_may_reappear_only_through_a_save_long_after_the_logout() {
        let resurrection_violation = Some(Rule::SucceededWhenDead);
        let check_read_after =
            |kind, save| first_violated_rule(kind, true, &[save, (30, 31, Read, Active)]);

        // Neither save justifies an active session at second 30. The first save is within
        // `LATE_SET_REFUSAL_WINDOW` of the logout, and the second save starts after the read.
        assert_eq!(
            check_read_after(RedisSession, (16, 17, Save, Accepted)),
            resurrection_violation
        );
        assert_eq!(
            check_read_after(RedisSession, (32, 33, Save, Accepted)),
            resurrection_violation
        );

        // Each of these saves may have taken effect after `LATE_SET_REFUSAL_WINDOW` had passed, but
        // before the read. The read may therefore see a new login.
        assert_eq!(check_read_after(RedisSession, (16, 25, Save, Accepted)), None);
        assert_eq!(check_read_after(RedisSession, (16, 17, Save, Unknown)), None);

        assert_eq!(check_read_after(WebSession, (16, 25, Save, Unknown)), resurrection_violation);
    }

    #[test]
    fn login_that_ends_without_a_logout_is_a_violation() {
        let logged_out = Some(Rule::FalseRevocation);
        assert_eq!(
            first_violated_rule(
                WebSession,
                false,
                &[(1, 2, Save, Unknown), (20, 21, Read, Active)]
            ),
            None
        );
        assert_eq!(first_violated_rule(RedisSession, false, &[(20, 21, Read, Ended)]), logged_out);
        assert_eq!(
            first_violated_rule(WebSession, true, &[(1, 2, Save, Ended)]),
            logged_out,
            "the login was reported as ended before the erasure was invoked"
        );
    }

    #[test]
    fn a_violation_prints_its_operations_with_their_times() {
        assert_eq!(
            check_uses(Family, true, &[(61, 62, Read, Active)]).violations[0].to_string(),
            "SucceededWhenDead: Family cookie is active after its end\n  \
             00:00:10.000000 to 00:00:15.000000  Erasure\n  \
             00:01:01.000000 to 00:01:02.000000  Read: Active"
        );
    }
}
