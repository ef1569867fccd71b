//! Warns about `--except-…` flags that may not protect the logins that the operator wants to keep.

use jeton_client::{Consistency, Error, FamilyView, Refusal, RevocationCause, SubjectId, Tenant};

use super::RevokeArgs;

/// Reads each session and family that an `--except-…` flag names, and returns a warning for each
/// flag that may have no effect. Read failures are ignored, because they must not block the logout.
pub async fn collect_warnings(tenant: &Tenant, args: &RevokeArgs) -> Vec<String> {
    let consistency = Consistency::Linearizable;
    let timeout = args.connection.timeout;
    let mut warnings = Vec::new();

    for session in &args.except_session {
        let label = format!("session {session}");
        let warning = match tenant.get_session(session, consistency, timeout).await {
            Ok(read) => state_warning(args, &label, &read.value.subject, read.value.dead.as_ref()),
            Err(Error::Refused(_)) => Some(missing_warning(&label)),
            Err(_) => None,
        };
        warnings.extend(warning);
    }

    for family in &args.except_family {
        let label = format!("login {family}");
        let warning = match tenant.get_family(*family, consistency, timeout).await {
            Ok(read) => state_warning(args, &label, &read.value.subject, read.value.dead.as_ref())
                .or_else(|| revoked_dependency_warning(args, &read.value)),
            Err(Error::Refused(_)) => Some(missing_warning(&label)),
            Err(_) => None,
        };
        warnings.extend(warning);
    }

    warnings
}

fn missing_warning(name: &str) -> String {
    format!("There is no active {name} to keep.")
}

/// Returns a warning if the exempted session or family has already ended, or belongs to a different
/// user than `--subject`.
fn state_warning(
    args: &RevokeArgs,
    label: &str,
    owner: &SubjectId,
    end_reason: Option<&Refusal>,
) -> Option<String> {
    let is_suspended =
        matches!(end_reason, Some(Refusal::Revoked(by)) if by.cause == RevocationCause::Suspension);
    if end_reason.is_some() && !is_suspended {
        return Some(missing_warning(label));
    }

    let subject = args.what.subject.as_ref().filter(|subject| *subject != owner.as_str())?;
    Some(format!("The {label} belongs to {owner}, not to {subject}."))
}

/// Returns a warning if a family is exempted from the revocation, but its session or parent family
/// is not. Revoking that session or parent would still revoke the family.
fn revoked_dependency_warning(args: &RevokeArgs, view: &FamilyView) -> Option<String> {
    let is_session_exempt = |id: &str| args.except_session.iter().any(|session| session == id);
    let (dependency, flag) = if let Some(session) = &view.session
        && !is_session_exempt(session.as_str())
    {
        ("session", format!("--except-session {session}"))
    } else if let Some(parent) = view.parent
        && !args.except_family.contains(&parent)
    {
        ("parent", format!("--except-family {parent}"))
    } else {
        return None;
    };
    Some(format!(
        "The login {} ends if its {dependency} does: to keep that, add {flag}.",
        view.family
    ))
}
