//! The sentences with which `jeton why` describes a login, its events, and the cause of its end.

use jeton_client::{
    FamilyView, LoginEvent, LoginEventKind, Refusal, Reuse, RevocationCause, RevocationProgress,
    RevokedBy,
};
use jeton_wire::causes;

use super::CriteriaByPosition;
use super::listing::describe_revoker;
use jeton_cli_base::output::{duration, refusal, time};

/// Returns sentences that describe a login for the operator: its current state and, if it has
/// ended, the reason.
pub fn describe_login(
    login: &FamilyView,
    events: &[&LoginEvent],
    criteria: &CriteriaByPosition,
    revoker: Option<&str>,
) -> String {
    let device = login.device.as_ref().map(|device| format!(" on {device}")).unwrap_or_default();
    let intro = format!("The login of {} at {}{device}", login.subject, login.client);
    let last_refresh = match login.generation.0 {
        0 => "It was never refreshed".to_owned(),
        _ => format!("It was last refreshed at {}", time::format(login.rotated_at.0)),
    };

    // `dead` is the reason why the login can't be used, and `by` describes the revocation or
    // suspension.
    match &login.dead {
        None => format!(
            "{intro} is active. {last_refresh}, and ends at {} if it isn't refreshed before.",
            time::format(login.idle_expires_at.0.min(login.expires_at.0)),
        ),
        Some(Refusal::Revoked(by) | Refusal::Suspended(by)) => {
            let (reason, advice) =
                describe_cause(by, events, criteria.get(&by.position).and_then(Option::as_ref));
            // A family created by token exchange is revoked along with its parent, and reports the
            // same cause. Log position 0 marks a parent that expired instead.
            let may_be_inherited =
                by.cause == RevocationCause::Family && login.parent.is_some() && by.position.0 > 0;
            let reason = if may_be_inherited {
                "this login, or the one that it was exchanged from, was revoked"
            } else {
                reason.as_str()
            };
            let grace = describe_grace(login, by);
            let revoker = describe_revoker(revoker);
            format!("{intro} {}{revoker}{grace}{advice}", refusal::describe_revocation(by, reason))
        }
        Some(Refusal::Expired { .. }) => {
            let idle_expiry = login.idle_expires_at.0;
            let lifetime_expired = login.expires_at.0 <= idle_expiry;
            let reason = if lifetime_expired {
                "its lifetime was over"
            } else {
                "nothing refreshed it in time"
            };
            let expiry_time = time::format(login.expires_at.0.min(idle_expiry));
            format!("{intro} ended at {expiry_time}, because {reason}. {last_refresh}.")
        }
        Some(other) => format!("{intro} is not active: {}.", jeton_wire::refusal::message(other)),
    }
}

/// Returns a sentence about the login's grace if that explains its revocation, or an empty string.
fn describe_grace(login: &FamilyView, revoked_by: &RevokedBy) -> String {
    // If Jeton has never rotated the token, the application's framework detected the reuse, and
    // Jeton's grace period played no part.
    let was_rotated = login.generation.0 > 0;
    if revoked_by.cause != RevocationCause::Reuse || !was_rotated {
        String::new()
    } else if login.grace.0 == 0 {
        " This login's grace, the time for repeating a refresh, was 0.".to_owned()
    } else {
        format!(" Its grace was {}.", duration::format(login.grace.0))
    }
}

/// Describes when and why a login ended, using only its history, because its family is no longer
/// available. `events` must not be empty.
pub fn describe_from_history(events: &[&LoginEvent]) -> String {
    let intro = format!("A login at {} has ended", events[0].client);
    for event in events.iter().rev() {
        match &event.kind {
            // Without a session of its own, the login is a web session that was deleted.
            LoginEventKind::Revoked(by)
                if by.cause == RevocationCause::Session && event.session.is_none() =>
            {
                let at = time::format(by.at.0);
                return format!("{intro} at {at}, because the application ended or replaced it.");
            }
            LoginEventKind::Revoked(by) => {
                let (reason, _advice) = describe_cause(by, events, None);
                return format!("{intro} at {}, because {reason}.", time::format(by.at.0));
            }
            LoginEventKind::SignedIn(expires_at) if !is_unexpired_sign_in(event) => {
                return format!("{intro} at {} at the latest.", time::format(expires_at.0));
            }
            _ => {}
        }
    }
    format!("{intro}.")
}

pub fn is_unexpired_sign_in(event: &LoginEvent) -> bool {
    matches!(event.kind, LoginEventKind::SignedIn(expires_at) if time::now() < expires_at)
}

/// Formats an event as a line of text. Skips revocations, which the login's description covers.
pub fn format_event(event: &LoginEvent) -> Option<String> {
    let description = match &event.kind {
        LoginEventKind::SignedIn(_) => format!("signed in{}", describe_source(event)),
        LoginEventKind::Refreshed(elapsed) => {
            format!(
                "refreshed after {}{}",
                duration::format_rounded(elapsed.0),
                describe_source(event)
            )
        }
        LoginEventKind::Reused(reuse) => {
            format!("a spent refresh token was presented again{}", describe_reuse(event, reuse))
        }
        LoginEventKind::Revoked(_) => return None,
    };
    Some(format!("  {}  {description}", time::format(event.at.0)))
}

fn describe_source(event: &LoginEvent) -> String {
    let ip = event.ip.as_ref().map(|ip| format!(" from {ip}")).unwrap_or_default();
    let device = event.device.as_ref().map(|device| format!(" on {device}")).unwrap_or_default();
    format!("{ip}{device}")
}

/// Describes the reuse of a spent token: from which address and by which OAuth client the token was
/// presented, and how long after its rotation.
fn describe_reuse(event: &LoginEvent, reuse: &Reuse) -> String {
    let age_suffix = reuse
        .age
        .map(|age| format!(", {} after it was exchanged", duration::format_rounded(age.0)));
    format!(
        "{} (client {}{})",
        describe_source(event),
        event.client,
        age_suffix.unwrap_or_default()
    )
}

/// Returns a description of a revocation's cause, and advice for the operator.
fn describe_cause(
    revoked_by: &RevokedBy,
    events: &[&LoginEvent],
    revocation: Option<&RevocationProgress>,
) -> (String, String) {
    if revoked_by.cause == RevocationCause::Reuse {
        let reuse_details = events.iter().find_map(|event| match &event.kind {
            LoginEventKind::Reused(reuse) if event.position == revoked_by.position => {
                Some(describe_reuse(event, reuse))
            }
            _ => None,
        });
        let reuse_details = reuse_details.unwrap_or_default();
        let reason = format!(
            "a spent refresh token was presented again{reuse_details}, so it may have been stolen"
        );
        let advice = " If logins from before a theft are still active, end them with jeton revoke. \
                      If the app itself has repeated a refresh, your authorization server should \
                      give new logins more grace.";
        return (reason, advice.to_owned());
    }

    // Criteria are "exact" if they name only a subject, client, device or session.
    let advice = if revocation.is_some_and(|progress| !progress.matching.is_exact()) {
        format!(" See, with the same --tenant: jeton revocation show {}", revoked_by.position)
    } else {
        String::new()
    };
    let criteria = revocation.map(|progress| (&progress.matching, &progress.kept));
    (causes::describe_revocation(revoked_by, criteria), advice)
}
