//! Human-readable reasons why a login has ended, shared by the console and the command line.

use jeton_types::command::{Criteria, Except};
use jeton_types::reply::{RevocationCause, RevokedBy};

/// The criteria and the exceptions of a revocation.
pub type RevocationScope<'a> = (&'a Criteria, &'a Except);

/// Describes a revocation in a clause that can follow "because". A `scope` makes the description
/// more specific.
#[must_use]
pub fn describe_revocation(revoked_by: &RevokedBy, scope: Option<RevocationScope<'_>>) -> String {
    let cause = describe_cause(revoked_by, scope.map(|(criteria, _)| criteria));
    let spared_counts = scope.map(|(_, except)| (except.sessions.len(), except.families.len()));
    match spared_counts {
        None | Some((0, 0)) => cause.to_owned(),
        Some((1, 0)) => format!("{cause}, except for one session"),
        Some((0, 1)) => format!("{cause}, except for one login"),
        Some((sessions, families)) => {
            format!("{cause}, except for {} logins or sessions", sessions + families)
        }
    }
}

fn describe_cause(revoked_by: &RevokedBy, criteria: Option<&Criteria>) -> &'static str {
    // Log position 0 means that nothing was explicitly revoked: something that the login depends
    // on, such as its session, has expired.
    let is_expiry = revoked_by.position.0 == 0;
    match revoked_by.cause {
        _ if is_expiry => "what it belongs to has expired",
        RevocationCause::Family => "the login was revoked",
        RevocationCause::Token => "its token was revoked, as apps do when their user logs out",
        RevocationCause::Reuse => "a spent refresh token was presented again",
        RevocationCause::Cutoff | RevocationCause::Predicate => {
            criteria.map_or("it was revoked together with other logins", describe_criteria)
        }
        RevocationCause::Reauthentication => "an operator or app required the user to log in again",
        RevocationCause::CodeReplay => {
            "its authorization code was presented again, so it may have been stolen"
        }
        RevocationCause::Evicted => "a newer login took its place, since their number is limited",
        RevocationCause::Session => "the session ended",
        RevocationCause::AccessToken => "an access token was revoked",
        RevocationCause::Suspension => match criteria {
            Some(Criteria { subject: Some(_), .. }) => "the user is suspended",
            Some(Criteria { client: Some(_), .. }) => "the app is suspended",
            Some(_) => "the whole tenant is suspended",
            None => "it can be used again when the suspension is lifted",
        },
        _ => "it was revoked",
    }
}

/// Describes an expiry in a clause that can follow "because".
#[must_use]
pub fn describe_expiry(was_idle: bool) -> &'static str {
    if was_idle { "it was not used in time" } else { "its lifetime was over" }
}

fn describe_criteria(criteria: &Criteria) -> &'static str {
    let Criteria { subject, client, device, session, .. } = criteria;
    match (subject, client, device, session) {
        // There are criteria besides these four ids, such as an IP range.
        _ if !criteria.is_exact() => "all logins that matched a search were revoked",
        (Some(_), None, _, Some(_)) => "what the user had in one session was revoked",
        (None, None, _, Some(_)) => "the session was revoked",
        (_, Some(_), _, Some(_)) | (Some(_), Some(_), ..) => "the user was logged out of this app",
        (Some(_), None, None, _) => "the user was logged out everywhere",
        (Some(_), None, Some(_), _) => "the user was logged out on this device",
        (None, None, Some(_), _) => "all users were logged out on this device",
        (None, Some(_), Some(_), _) => "all users were logged out of this app on this device",
        (None, Some(_), None, _) => "all users were logged out of this app",
        (None, None, None, _) => "all users of the tenant were logged out",
    }
}
