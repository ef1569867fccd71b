//! Builds human-readable summaries of logins, revocations and suspensions.

use std::sync::Arc;

use jeton_core::error::Error;
use jeton_core::ids::UnixMs;
use jeton_core::read::browse::{Ending, EndingTarget, WebSession, if_known};
use jeton_core::read::{self, FamilyView};
use jeton_core::reply::{Refusal, RevocationCause, RevokedBy, SessionView};
use jeton_server_base::resources::read_pacing::MeteredRows;
use jeton_wire::causes::{self, RevocationScope};
use jeton_wire::pb::admin_v1::{EventKind, EventSummary, LoginState, LoginSummary};

use super::reader::TenantReader;

/// Converts a value to a string, or returns an empty string for `None`.
pub(super) fn text(name: Option<impl ToString>) -> String {
    name.map(|name| name.to_string()).unwrap_or_default()
}

pub(super) fn capitalized(words: &str) -> String {
    let mut letters = words.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

fn pairs(all: &[(Arc<str>, Arc<str>)]) -> impl Iterator<Item = (String, String)> {
    all.iter().map(|(name, value)| (name.to_string(), value.to_string()))
}

impl TenantReader {
    pub(super) fn family(
        &self,
        rows: &MeteredRows<'_, '_>,
        login: &FamilyView,
    ) -> Result<LoginSummary, Error> {
        Ok(LoginSummary {
            id: login.family.to_string(),
            subject: login.subject.to_string(),
            client: login.client.to_string(),
            device: text(login.device.as_ref()),
            session: text(login.session.as_ref()),
            ip: text(login.ip.as_ref()),
            created_at_unix_ms: login.created_at.0,
            used_at_unix_ms: if login.generation.0 == 0 { 0 } else { login.rotated_at.0 },
            attributes: pairs(&login.attributes).collect(),
            ..self.state(rows, login.dead.as_ref(), login.idle_expires_at.min(login.expires_at))?
        })
    }

    pub(super) fn session(
        &self,
        rows: &MeteredRows<'_, '_>,
        it: &SessionView,
    ) -> Result<LoginSummary, Error> {
        Ok(LoginSummary {
            id: it.session.to_string(),
            subject: it.subject.to_string(),
            device: text(it.device.as_ref()),
            ip: text(pairs(&it.attributes).find(|pair| pair.0 == "ip").map(|pair| pair.1)),
            created_at_unix_ms: it.created_at.0,
            used_at_unix_ms: it.touched_at.0,
            attributes: pairs(&it.attributes).collect(),
            ..self.state(rows, it.dead.as_ref(), it.idle_expires_at.min(it.expires_at))?
        })
    }

    pub(super) fn web_session(
        &self,
        rows: &MeteredRows<'_, '_>,
        subject: &str,
        it: WebSession,
    ) -> Result<LoginSummary, Error> {
        let dead = it.ended_by.map(Refusal::Revoked);
        Ok(LoginSummary {
            id: it.fingerprint,
            subject: subject.to_owned(),
            place: it.place,
            client: text(it.client),
            device: text(it.device),
            created_at_unix_ms: it.created_at.unwrap_or_default().0,
            ..self.state(rows, dead.as_ref(), it.ends_at.unwrap_or_default())?
        })
    }

    /// Returns a summary with only the state, cause, reason and end time set.
    fn state(
        &self,
        rows: &MeteredRows<'_, '_>,
        dead: Option<&Refusal>,
        expiry: UnixMs,
    ) -> Result<LoginSummary, Error> {
        let has_expired = |at: UnixMs| expiry.0 > 0 && expiry <= at;
        let (state, cause, reason, end) = match dead {
            None => (LoginState::Active, String::new(), None, expiry),
            Some(Refusal::Revoked(by)) if is_suspension(by) && !has_expired(self.now) => {
                (LoginState::Suspended, causes::revocation(by, None), by.reason.as_ref(), expiry)
            }
            Some(Refusal::Revoked(by)) if !is_suspension(by) && !has_expired(by.at) => {
                let made = if_known(read::revocation(rows, self.now, &self.tenant, by.position))?;
                let cause =
                    causes::revocation(by, made.as_ref().map(|it| (&it.matching, &it.kept)));
                (LoginState::Revoked, cause, by.reason.as_ref(), by.at)
            }
            Some(other) => {
                let idle = matches!(other, Refusal::Expired { absolute, idle } if idle < absolute);
                (LoginState::Expired, causes::expiry(idle).to_owned(), None, expiry)
            }
        };
        let state = state.into();
        let cause = capitalized(&cause);
        let reason = text(reason);
        Ok(LoginSummary { state, cause, reason, ends_at_unix_ms: end.0, ..Default::default() })
    }
}

fn is_suspension(by: &RevokedBy) -> bool {
    by.cause == RevocationCause::Suspension
}

/// Summarizes a revocation or suspension, without its target.
pub(super) fn revocation(by: &RevokedBy, scope: Option<RevocationScope<'_>>) -> EventSummary {
    EventSummary {
        kind: if is_suspension(by) { EventKind::Suspension } else { EventKind::Revocation }.into(),
        at_unix_ms: by.at.0,
        position: by.position.0,
        what: match scope {
            None if is_suspension(by) => "Suspended".to_owned(),
            _ => capitalized(&causes::revocation(by, scope)),
        },
        reason: text(by.reason.as_ref()),
        ..EventSummary::default()
    }
}

/// Sets the event's subject, client and family from `login`.
pub(super) fn of_login(event: EventSummary, login: &FamilyView) -> EventSummary {
    let subject = login.subject.to_string();
    let client = login.client.to_string();
    EventSummary { subject, client, family: login.family.to_string(), ..event }
}

pub(super) fn ending(Ending { by, target }: Ending) -> EventSummary {
    let (it, kept) = match target {
        EndingTarget::Login(login) => return of_login(revocation(&by, None), &login),
        EndingTarget::Matching(matching, kept) => (matching, kept),
    };
    let named = [
        ("session", text(it.session.as_ref())),
        ("region", text(it.region.as_ref())),
        ("created_before_unix_ms", text(it.created_before.map(|at| at.0))),
    ];
    let named = named.into_iter().filter(|it| !it.1.is_empty()).map(|it| (it.0.to_owned(), it.1));
    let attributes = pairs(&it.attributes).map(|it| (format!("attribute {}", it.0), it.1));
    EventSummary {
        subject: text(it.subject.as_ref()),
        client: text(it.client.as_ref()),
        device: text(it.device.as_ref()),
        ip: text(it.ip),
        details: named.chain(attributes).collect(),
        ..revocation(&by, Some((&it, &kept)))
    }
}
