//! Lists a user's logins through the admin API that the web console uses. This adds web sessions
//! (logins stored as records or Redis keys), and the identity that revoked each login.

use std::time::Duration;

use jeton_client::admin::{Admin, LoginKind, LoginState, LoginSummary};
use jeton_client::{Error, FamilyId};

use jeton_cli_base::output::{CliOutput, time};

/// The maximum number of pages to read of each kind of login.
const PAGES_MAX: usize = 100;

/// The logins of one user, as the console lists them.
#[derive(Default)]
pub struct LoginListing {
    families: Vec<LoginSummary>,
    /// The logins that are records or Redis keys.
    pub web_sessions: Vec<LoginSummary>,
    /// Why the listing may lack some web sessions.
    pub incomplete_note: Option<String>,
    /// The cluster's warning about the tenant's logins without an owner.
    pub ownerless: Option<String>,
}

impl LoginListing {
    /// Lists a user's logins of these kinds. A failure is reported in [`Self::incomplete_note`].
    pub async fn fetch(
        admin: &Admin,
        tenant: &str,
        subject: &str,
        kinds: &[LoginKind],
        timeout: Duration,
    ) -> Self {
        let mut listing = Self::default();
        for kind in kinds {
            if let Err(error) = listing.add_kind(admin, tenant, subject, *kind, timeout).await {
                listing.incomplete_note =
                    Some(format!("The user's logins can't all be listed: {error}."));
                break;
            }
        }
        listing.web_sessions.sort_by_key(|session| session.created_at_unix_ms);
        listing
    }

    /// Returns the identity that has revoked or suspended a family, if it is known.
    pub fn revoker(&self, family: FamilyId) -> Option<&str> {
        let id = family.to_string();
        non_empty(&self.families.iter().find(|login| login.id == id)?.ended_by)
    }

    async fn add_kind(
        &mut self,
        admin: &Admin,
        tenant: &str,
        subject: &str,
        kind: LoginKind,
        timeout: Duration,
    ) -> Result<(), Error> {
        let logins =
            if kind == LoginKind::Family { &mut self.families } else { &mut self.web_sessions };
        let mut page_token = String::new();
        for _ in 0..PAGES_MAX {
            let page = admin.list_logins(tenant, subject, kind, &page_token, timeout).await?;
            // Auxiliary records, such as codes and access tokens, aren't logins themselves.
            logins.extend(page.items.into_iter().filter(|login| !login.auxiliary));
            self.ownerless = non_empty(&page.ownerless).map(str::to_owned);
            // `gap` is the node's description of what is missing from the list.
            if !page.gap.is_empty() {
                self.incomplete_note = Some(page.gap);
            }

            page_token = page.next_page_token;
            if page_token.is_empty() {
                return Ok(());
            }
        }

        self.incomplete_note = Some("The user has too many logins to list them all.".to_owned());
        Ok(())
    }
}

/// Returns the sentence that names the identity behind a revocation or suspension, if it is known.
pub fn describe_revoker(identity: Option<&str>) -> String {
    identity.map(|identity| format!(" Requested by: {identity}.")).unwrap_or_default()
}

/// Describes the state of a web session and, if it has ended, the reason.
pub fn describe_web_session(session: &LoginSummary) -> String {
    // `place` is the record's kind, or the Redis key's database.
    let mut text = format!("The login of {} in {}", session.subject, session.place);
    for (preposition, name) in
        [("at", &session.client), ("from", &session.ip), ("on", &session.device)]
    {
        if !name.is_empty() {
            text += &format!(" {preposition} {name}");
        }
    }

    let end = time::format(session.ends_at_unix_ms);
    text += &match session.state() {
        LoginState::Active if session.ends_at_unix_ms == 0 => " is active.".to_owned(),
        LoginState::Active => format!(" is active. It ends at {end} if it isn't extended before."),
        LoginState::Suspended => " is suspended.".to_owned(),
        _ => format!(" ended at {end}, because {}.", session.cause.to_lowercase()),
    };
    if !session.reason.is_empty() {
        text += &format!(" Reason: {}.", session.reason);
    }
    text + &describe_revoker(non_empty(&session.ended_by))
}

/// Returns the JSON fields of a web session.
pub fn web_session_to_json(session: &LoginSummary) -> CliOutput {
    CliOutput::default()
        .json("id", session.id.as_str())
        .json("place", session.place.as_str())
        .json("active", session.state() == LoginState::Active)
        .json_if("client", non_empty(&session.client))
        .json_if("device", non_empty(&session.device))
        .json_if("ip", non_empty(&session.ip))
        .json_if("ended_by", non_empty(&session.ended_by))
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}
