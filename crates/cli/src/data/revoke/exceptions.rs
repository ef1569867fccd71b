//! Warns about `--except-…` flags that would spare less than the operator expects.

use jeton_client::{Consistency, Error, FamilyView, Refusal, RevocationCause, SubjectId, Tenant};

use super::RevokeArgs;

/// Returns a warning for each exception that may be ineffective. A failed read produces no warning,
/// because it must not block the logout.
pub async fn doubts(tenant: &Tenant, args: &RevokeArgs) -> Vec<String> {
    let newest = Consistency::Linearizable;
    let timeout = args.connection.timeout;
    let mut doubts = Vec::new();
    for session in &args.except_session {
        let name = format!("session {session}");
        doubts.extend(
            match tenant.get_session(session, newest, timeout).await.map(|it| it.value) {
                Ok(it) => of_state(args, &name, &it.subject, it.dead.as_ref()),
                Err(error) => matches!(error, Error::Refused(_)).then(|| missing(&name)),
            },
        );
    }
    for family in &args.except_family {
        let name = format!("login {family}");
        doubts.extend(match tenant.get_family(*family, newest, timeout).await.map(|it| it.value) {
            Ok(it) => {
                of_state(args, &name, &it.subject, it.dead.as_ref()).or_else(|| of_roots(args, &it))
            }
            Err(error) => matches!(error, Error::Refused(_)).then(|| missing(&name)),
        });
    }
    doubts
}

fn missing(name: &str) -> String {
    format!("There is no active {name} to keep.")
}

fn of_state(
    args: &RevokeArgs,
    name: &str,
    owner: &SubjectId,
    dead: Option<&Refusal>,
) -> Option<String> {
    let is_suspended =
        matches!(dead, Some(Refusal::Revoked(by)) if by.cause == RevocationCause::Suspension);
    if dead.is_some() && !is_suspended {
        return Some(missing(name));
    }
    let subject = args.what.subject.as_ref().filter(|it| *it != owner.as_str())?;
    Some(format!("The {name} belongs to {owner}, not to {subject}."))
}

/// Warns if an excepted family would still end with its session or its parent.
fn of_roots(args: &RevokeArgs, view: &FamilyView) -> Option<String> {
    let is_kept = |id: &str| args.except_session.iter().any(|it| it == id);
    let session = view.session.as_ref().filter(|it| !is_kept(it.as_str()));
    let parent = view.parent.filter(|it| !args.except_family.contains(it));
    let (root, flag) = match session {
        Some(session) => ("session", format!("--except-session {session}")),
        None => ("parent", format!("--except-family {}", parent?)),
    };
    Some(format!("The login {} ends if its {root} does: to keep that, add {flag}.", view.family))
}
