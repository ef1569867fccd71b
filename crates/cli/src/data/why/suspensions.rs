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
    let suspensions = match list_suspensions(admin, tenant, timeout).await {
        Ok(suspensions) => suspensions,
        Err(error) => {
            return vec![format!("It is unknown whether the user is suspended: {error}.")];
        }
    };

    let subject = subject.or(logins.first().map(|login| login.subject.as_str()));
    let mut notes = Vec::new();
    for suspension in &suspensions {
        // An empty string means that the suspension doesn't name a subject, or a client.
        let (description, flag) = match (&*suspension.subject, &*suspension.client) {
            ("", "") => ("the whole tenant".to_owned(), "--tenant-wide".to_owned()),
            ("", app) if logins.iter().any(|login| login.client.as_str() == app) => {
                (format!("the app {app}"), format!("--client{}", quote_flag_value(app)))
            }
            (user, _) if subject == Some(user) => {
                (format!("the user {user}"), format!("--subject{}", quote_flag_value(user)))
            }
            _ => continue,
        };

        let suspended_since = time::format(suspension.at_unix_ms);
        let reason =
            if suspension.reason.is_empty() { "none was given" } else { &suspension.reason };
        let requester_suffix =
            suspension.details.get("by").map(|name| format!(", by {name}")).unwrap_or_default();
        let description = format!(
            "Logins of {description} have been suspended since \
             {suspended_since}{requester_suffix}. Reason: {reason}"
        );
        notes.extend(note_lines(&description, tenant, &flag));
    }

    // The cluster's list omits suspensions of single families. So a suspended login whose log
    // position matches no listed suspension was suspended individually. Skip logins with a parent,
    // which may have inherited the suspension.
    for login in logins {
        let Some(Refusal::Revoked(blocked_by) | Refusal::Suspended(blocked_by)) = &login.dead
        else {
            continue;
        };
        let is_family_suspension = blocked_by.cause == RevocationCause::Suspension
            && login.parent.is_none()
            && suspensions.iter().all(|suspension| suspension.position != blocked_by.position.0);
        if is_family_suspension {
            let flag = format!("--family {}", login.family);
            notes.extend(note_lines("A single login is suspended", tenant, &flag));
        }
    }
    notes
}

/// Formats a suspension's description, the command that lifts it, and an empty line.
fn note_lines(description: &str, tenant: &str, flag: &str) -> [String; 3] {
    let command = format!("  jeton resume --tenant{} {flag}", quote_flag_value(tenant));
    [format!("{description}. To lift that, run:"), command, String::new()]
}

async fn list_suspensions(
    admin: &Admin,
    tenant: &str,
    timeout: Duration,
) -> Result<Vec<EventSummary>> {
    let mut suspensions = Vec::new();
    let mut page_token = String::new();
    for _ in 0..PAGES_MAX {
        let page = admin.list_events(tenant, EventKind::Suspension, &page_token, timeout).await?;
        suspensions.extend(page.events);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(suspensions);
        }
    }

    bail!("the tenant has too many suspensions to search")
}

/// Formats `name` for appending to a flag in a shell command: as ` name` if that is safe, otherwise
/// quoted as `='name'`.
fn quote_flag_value(name: &str) -> String {
    let is_shell_safe = |c: char| c.is_ascii_alphanumeric() || "@._-".contains(c);
    if name.chars().all(is_shell_safe) && !name.starts_with('-') {
        format!(" {name}")
    } else {
        format!("='{}'", name.replace('\'', r"'\''"))
    }
}
