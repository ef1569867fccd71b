//! Builds human-readable summaries of logins, revocations and suspensions.
//!
//! A `FamilyView` or `SessionView` is a stored login as a read returns it. `RevokedBy` describes a
//! revocation or a suspension, and the *revoker* is the identity that made it. In a summary,
//! `cause` is Jeton's explanation, and `reason` is the text that was sent with the revocation.

use std::sync::Arc;

use jeton_core::error::Error;
use jeton_core::ids::{Position, UnixMs};
use jeton_core::read::browse::{
    AffectedLogins, RevocationOrSuspension, WebSession, ignore_not_found, revoker,
};
use jeton_core::read::{self, FamilyView};
use jeton_core::reply::{Refusal, RevocationCause, RevokedBy, SessionView};
use jeton_core::text::hex;
use jeton_server_base::resources::read_pacing::MeteredRows;
use jeton_wire::Failure;
use jeton_wire::causes::{self, RevocationScope};
use jeton_wire::pb::admin_v1::{EventKind, EventSummary, LoginState, LoginSummary};

use super::reader::TenantReader;

/// The console identifies a web session by this many leading bytes of its login-history id.
const FINGERPRINT_BYTES: usize = 4;

/// Converts a value to a string, or returns an empty string for `None`.
pub(super) fn string_or_empty(name: Option<impl ToString>) -> String {
    name.map(|name| name.to_string()).unwrap_or_default()
}

pub(super) fn capitalized(sentence: &str) -> String {
    let mut letters = sentence.chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
}

fn string_pairs(pairs: &[(Arc<str>, Arc<str>)]) -> impl Iterator<Item = (String, String)> {
    pairs.iter().map(|(name, value)| (name.to_string(), value.to_string()))
}

impl TenantReader {
    /// Adds the identity that made each revocation or suspension to its details, under `by`.
    pub(super) async fn add_revokers(&self, events: &mut [EventSummary]) -> Result<(), Failure> {
        let query = self.read_step(|rows, _| {
            for event in events {
                if matches!(event.kind(), EventKind::Revocation | EventKind::Suspension)
                    && let Some(identity) = revoker(rows, &self.tenant, Position(event.position))?
                {
                    event.details.insert("by".to_owned(), identity.to_string());
                }
            }
            Ok(())
        });
        query.await
    }

    pub(super) fn summarize_family(
        &self,
        rows: &MeteredRows<'_, '_>,
        login: &FamilyView,
    ) -> Result<LoginSummary, Error> {
        let was_rotated = login.generation.0 > 0;
        Ok(LoginSummary {
            id: login.family.to_string(),
            subject: login.subject.to_string(),
            client: login.client.to_string(),
            device: string_or_empty(login.device.as_ref()),
            session: string_or_empty(login.session.as_ref()),
            ip: string_or_empty(login.ip.as_ref()),
            created_at_unix_ms: login.created_at.0,
            used_at_unix_ms: if was_rotated { login.rotated_at.0 } else { 0 },
            attributes: string_pairs(&login.attributes).collect(),
            ..self.summarize_state(
                rows,
                // `dead` is the reason why the login can't be used, or `None` if it is active.
                login.dead.as_ref(),
                login.idle_expires_at.min(login.expires_at),
            )?
        })
    }

    pub(super) fn summarize_session(
        &self,
        rows: &MeteredRows<'_, '_>,
        session: &SessionView,
    ) -> Result<LoginSummary, Error> {
        let ip_attribute = string_pairs(&session.attributes).find(|(name, _)| name == "ip");
        Ok(LoginSummary {
            id: session.session.to_string(),
            subject: session.subject.to_string(),
            device: string_or_empty(session.device.as_ref()),
            ip: ip_attribute.map(|(_, ip)| ip).unwrap_or_default(),
            created_at_unix_ms: session.created_at.0,
            used_at_unix_ms: session.touched_at.0,
            attributes: string_pairs(&session.attributes).collect(),
            ..self.summarize_state(
                rows,
                session.dead.as_ref(),
                session.idle_expires_at.min(session.expires_at),
            )?
        })
    }

    pub(super) fn summarize_web_session(
        &self,
        rows: &MeteredRows<'_, '_>,
        subject: &str,
        session: WebSession,
    ) -> Result<LoginSummary, Error> {
        let refusal = session.ended_by.map(Refusal::Revoked);
        Ok(LoginSummary {
            id: hex::encode(&session.history_id[..FINGERPRINT_BYTES]),
            subject: subject.to_owned(),
            place: session.location,
            ip: string_or_empty(session.ip),
            auxiliary: session.is_auxiliary,
            client: string_or_empty(session.client),
            device: string_or_empty(session.device),
            created_at_unix_ms: session.created_at.unwrap_or_default().0,
            ..self.summarize_state(rows, refusal.as_ref(), session.ends_at.unwrap_or_default())?
        })
    }

    /// Returns a partial summary of a login: its state, the cause and the stated reason of any
    /// revocation or suspension, and its end time. `refusal` explains why the login can't be used,
    /// and is `None` for an active login.
    fn summarize_state(
        &self,
        rows: &MeteredRows<'_, '_>,
        refusal: Option<&Refusal>,
        expiry: UnixMs,
    ) -> Result<LoginSummary, Error> {
        // An `expiry` of 0 means that the login has no end time.
        let had_expired_by = |at: UnixMs| expiry.0 > 0 && expiry <= at;
        let summary = LoginSummary { ends_at_unix_ms: expiry.0, ..Default::default() };
        let Some(refusal) = refusal else {
            return Ok(LoginSummary { state: LoginState::Active.into(), ..summary });
        };

        if let Refusal::Revoked(revocation) = refusal {
            if is_suspension(revocation) && !had_expired_by(self.now) {
                return Ok(LoginSummary {
                    state: LoginState::Suspended.into(),
                    cause: capitalized(&causes::describe_revocation(revocation, None)),
                    reason: string_or_empty(revocation.reason.as_ref()),
                    ended_by: string_or_empty(revoker(rows, &self.tenant, revocation.position)?),
                    ..summary
                });
            }
            if !is_suspension(revocation) && !had_expired_by(revocation.at) {
                return self.summarize_revoked_state(rows, revocation);
            }
        }

        // A login that expired before it was revoked, or while suspended, counts as expired.
        let is_idle_expiry =
            matches!(refusal, Refusal::Expired { absolute, idle } if idle < absolute);
        let cause = capitalized(causes::describe_expiry(is_idle_expiry));
        Ok(LoginSummary { state: LoginState::Expired.into(), cause, ..summary })
    }

    /// Returns the state, cause, stated reason and end time of a revoked login.
    fn summarize_revoked_state(
        &self,
        rows: &MeteredRows<'_, '_>,
        revocation: &RevokedBy,
    ) -> Result<LoginSummary, Error> {
        // A revocation by criteria has a row with those criteria and their exceptions (`kept`).
        let stored =
            ignore_not_found(read::revocation(rows, self.now, &self.tenant, revocation.position))?;
        let scope = stored.as_ref().map(|stored| (&stored.matching, &stored.kept));
        Ok(LoginSummary {
            state: LoginState::Revoked.into(),
            cause: capitalized(&causes::describe_revocation(revocation, scope)),
            reason: string_or_empty(revocation.reason.as_ref()),
            ended_by: string_or_empty(revoker(rows, &self.tenant, revocation.position)?),
            ends_at_unix_ms: revocation.at.0,
            ..Default::default()
        })
    }
}

fn is_suspension(by: &RevokedBy) -> bool {
    by.cause == RevocationCause::Suspension
}

/// Summarizes a revocation or suspension. The caller fills in the affected subject and client.
pub(super) fn summarize_revocation(
    revoked_by: &RevokedBy,
    scope: Option<RevocationScope<'_>>,
) -> EventSummary {
    EventSummary {
        kind: if is_suspension(revoked_by) { EventKind::Suspension } else { EventKind::Revocation }
            .into(),
        at_unix_ms: revoked_by.at.0,
        position: revoked_by.position.0,
        what: match scope {
            None if is_suspension(revoked_by) => "Suspended".to_owned(),
            _ => capitalized(&causes::describe_revocation(revoked_by, scope)),
        },
        reason: string_or_empty(revoked_by.reason.as_ref()),
        ..EventSummary::default()
    }
}

/// Sets the event's subject, client and family from `login`.
pub(super) fn with_login(event: EventSummary, login: &FamilyView) -> EventSummary {
    let subject = login.subject.to_string();
    let client = login.client.to_string();
    EventSummary { subject, client, family: login.family.to_string(), ..event }
}

/// Summarizes a revocation or suspension, with the login or the criteria that it applies to.
pub(super) fn summarize_ending(
    RevocationOrSuspension { by, target }: RevocationOrSuspension,
) -> EventSummary {
    let (criteria, exceptions) = match target {
        AffectedLogins::Login(login) => return with_login(summarize_revocation(&by, None), &login),
        AffectedLogins::Matching(matching, exceptions) => (matching, exceptions),
    };

    let details = [
        ("session", string_or_empty(criteria.session.as_ref())),
        ("region", string_or_empty(criteria.region.as_ref())),
        ("created_before_unix_ms", string_or_empty(criteria.created_before.map(|at| at.0))),
    ];
    let details = details
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| (name.to_owned(), value));
    let attributes = string_pairs(&criteria.attributes)
        .map(|(name, value)| (format!("attribute {name}"), value));

    EventSummary {
        subject: string_or_empty(criteria.subject.as_ref()),
        client: string_or_empty(criteria.client.as_ref()),
        device: string_or_empty(criteria.device.as_ref()),
        ip: string_or_empty(criteria.ip),
        details: details.chain(attributes).collect(),
        ..summarize_revocation(&by, Some((&criteria, &exceptions)))
    }
}
