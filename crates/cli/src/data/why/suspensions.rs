//! Lists the suspensions that block a user, and the command that lifts each.

use std::time::Duration;

use anyhow::{Result, bail};
use jeton_client::admin::{Admin, EventKind, EventSummary};
use jeton_client::{FamilyView, Refusal, RevocationCause};

use jeton_cli_base::output::time;

/// The maximum number of pages of suspensions to search.
const PAGES_MAX: usize = 100;

/// Returns a note for each suspension that affects the user, their logins or their clients.
pub async fn notes(
    admin: &Admin,
    tenant: &str,
    subject: Option<&str>,
    logins: &[FamilyView],
    timeout: Duration,
) -> Vec<String> {
    let all = match in_force(admin, tenant, timeout).await {
        Ok(all) => all,
        Err(error) => {
            return vec![format!("It is unknown whether the user is suspended: {error}.")];
        }
    };
    let subject = subject.or(logins.first().map(|login| login.subject.as_str()));
    let of_roots = all.iter().filter_map(|it| {
        let (what, flag) = match (&*it.subject, &*it.client) {
            ("", "") => ("the whole tenant".to_owned(), "--tenant-wide".to_owned()),
            ("", app) if logins.iter().any(|login| login.client.as_str() == app) => {
                (format!("the app {app}"), format!("--client{}", value(app)))
            }
            (user, _) if subject == Some(user) => {
                (format!("the user {user}"), format!("--subject{}", value(user)))
            }
            _ => return None,
        };
        let since = time::show(it.at_unix_ms);
        let reason = if it.reason.is_empty() { "none was given" } else { &it.reason };
        let what = format!("Logins of {what} have been suspended since {since}. Reason: {reason}");
        Some((what, flag))
    });
    let of_logins = logins.iter().filter_map(|login| {
        let Some(Refusal::Revoked(by) | Refusal::Suspended(by)) = &login.dead else { return None };
        let is_own = by.cause == RevocationCause::Suspension
            && login.parent.is_none()
            && all.iter().all(|it| it.position != by.position.0);
        is_own.then(|| {
            ("A single login is suspended".to_owned(), format!("--family {}", login.family))
        })
    });
    let sentence = |(what, flag)| {
        let command = format!("  jeton resume --tenant{} {flag}", value(tenant));
        [format!("{what}. To lift that, run:"), command, String::new()]
    };
    of_roots.chain(of_logins).flat_map(sentence).collect()
}

async fn in_force(admin: &Admin, tenant: &str, timeout: Duration) -> Result<Vec<EventSummary>> {
    let mut all = Vec::new();
    let mut next = String::new();
    for _ in 0..PAGES_MAX {
        let page = admin.list_events(tenant, EventKind::Suspension, &next, timeout).await?;
        all.extend(page.events);
        next = page.next_page_token;
        if next.is_empty() {
            return Ok(all);
        }
    }
    bail!("the tenant has too many suspensions to search")
}

/// Formats `name` as a flag's value, including the separator, and shell-quotes it if necessary.
fn value(name: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "@._-".contains(it);
    if name.chars().all(is_plain) && !name.starts_with('-') {
        format!(" {name}")
    } else {
        format!("='{}'", name.replace('\'', r"'\''"))
    }
}
