//! Converts changes into standard events: OpenID CAEP and RISC, with subjects in the form of RFC
//! 9493.
//!
//! The changes come from a tenant's revocation feed. A *family* is the chain of refresh tokens of
//! one login. A *cutoff* revokes everything issued earlier for its *roots*: a user, a client, a
//! device or a session.
//!
//! | in the feed | event | subject |
//! |---|---|---|
//! | a session ended | `session-revoked` | user and session |
//! | a cutoff | `session-revoked` | its roots; if it has exceptions, each login that it revoked |
//! | a required reauthentication | `session-revoked` | user |
//! | a family revoked | `session-revoked` | user, application, and the family as a session |
//! | an access token revoked | `session-revoked` | application, and its `jti` as a session |
//! | a user suspended, resumed | `account-disabled`, `account-enabled` | user |
//! | something else suspended | `session-revoked` | what was suspended |
//! | a signal | the signal's event type | user, and perhaps a device |
//!
//! A feed entry lists the changes that one command made. A *signal* is an event that was submitted
//! with `SendSignal`. "Subject" has two meanings: a `SubjectId` is a user, whereas an event's
//! subject is the JSON object that identifies what the event is about.

use std::sync::Arc;

use jeton_core::command::{Command, Except, Operation, RequestName, Suspendable};
use jeton_core::error::Error;
use jeton_core::feed::{Change, FeedEntry};
use jeton_core::ids::{
    ClientId, DurationMs, FamilyId, RequestId, SessionId, StreamId, SubjectId, TenantId, UnixMs,
};
use jeton_core::reply::RevocationCause;
use jeton_core::signal::{self, Signal};
use jeton_core::stream::Stream;
use jeton_core::tables::{ReadTables, TablesError};
use jeton_core::{personal_data, read};
use jeton_server_base::resources::random::random;
use jeton_wire::Failure;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

/// A session, a login or a token has ended (CAEP §3.1).
const SESSION_REVOKED: &str = "https://schemas.openid.net/secevent/caep/event-type/session-revoked";
/// An account was disabled (RISC §2.3).
const ACCOUNT_DISABLED: &str =
    "https://schemas.openid.net/secevent/risc/event-type/account-disabled";
/// An account was enabled (RISC §2.4).
const ACCOUNT_ENABLED: &str = "https://schemas.openid.net/secevent/risc/event-type/account-enabled";
/// The event with which a receiver tests its stream (SSF §8.1.4). It needs no subscription, and is
/// sent only to the stream being tested.
pub(crate) const VERIFICATION: &str =
    "https://schemas.openid.net/secevent/ssf/event-type/verification";
/// Notifies clients that a user has signed out (OpenID Connect Back-Channel Logout §2.4).
const LOGOUT: &str = "http://schemas.openid.net/event/backchannel-logout";
/// The stream was paused, disabled or enabled again, or has missed events (SSF §8.1.5).
pub(crate) const STREAM_UPDATED: &str =
    "https://schemas.openid.net/secevent/ssf/event-type/stream-updated";

/// The content of a security event, before it is signed for a receiver.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SecurityEvent {
    /// The event type URI.
    pub(crate) event: Arc<str>,
    /// The `sub_id` claim.
    pub(crate) subject: Value,
    /// The event-specific claims.
    pub(crate) details: Map<String, Value>,
    /// The only stream that receives the event, or `None` for all streams.
    pub(crate) target_stream: Option<StreamId>,
    /// A number that distinguishes this event from the other events of the same command. It is a
    /// hash of the change in the revocation feed, not of the event. So it is the same on every node
    /// and for every delivery attempt, even if the user's data changes.
    pub(crate) part: u64,
}

/// Returns the event types that streams can request.
pub(crate) fn supported_types() -> Vec<String> {
    let built_in = [SESSION_REVOKED, ACCOUNT_DISABLED, ACCOUNT_ENABLED].map(str::to_owned);
    built_in.into_iter().chain(signal::event_types()).collect()
}

/// Expands short event names such as `session-revoked` to their full URIs. Leaves URIs unchanged,
/// and fails for an unknown short name.
pub(crate) fn expand_type_names(requested: &[Arc<str>]) -> Result<Vec<Arc<str>>, String> {
    let known_types = supported_types();
    let short_name = |event: &str| event.rsplit('/').next().unwrap_or_default().to_owned();
    let mut expanded = Vec::new();
    for name in requested {
        if let Some(known) = known_types.iter().find(|known| short_name(known) == **name) {
            expanded.push(Arc::from(known.as_str()));
        } else if name.contains(':') {
            expanded.push(Arc::clone(name));
        } else {
            let short_names: Vec<_> = known_types.iter().map(|known| short_name(known)).collect();
            return Err(format!(
                "names \"{name}\", which is not one of {}",
                short_names.join(", ")
            ));
        }
    }
    Ok(expanded)
}

/// Fails if any of the event types is unsupported. This check is for operators only: receivers may
/// request unsupported types, and the response lists the types that they will get.
pub(crate) fn check_types(events: &[Arc<str>]) -> Result<(), String> {
    let known_types = supported_types();
    for event in events {
        if !known_types.iter().any(|known| **known == **event) {
            return Err(format!("names \"{event}\", which is never sent"));
        }
    }
    Ok(())
}

impl SecurityEvent {
    /// Returns whether the event disables or enables an account.
    pub(crate) fn is_account_state(&self) -> bool {
        [ACCOUNT_DISABLED, ACCOUNT_ENABLED].contains(&&*self.event)
    }

    fn new(event: &str, subject: Value, details: Value) -> Self {
        let Value::Object(details) = details else { unreachable!("events are objects") };
        Self { event: event.into(), subject, details, target_stream: None, part: 0 }
    }

    /// Creates the event for a receiver that has missed events, because it was offline for longer
    /// than the feed's retention. It is a `session-revoked` for the whole tenant, so that the
    /// receiver revokes all older sessions. A receiver that doesn't subscribe to `session-revoked`
    /// gets `stream-updated` instead.
    pub(crate) fn for_missed_events(
        id: &StreamId,
        tenant: &TenantId,
        stream: &Stream,
        now: UnixMs,
    ) -> Self {
        let reason = "This receiver was away for longer than events are kept, and missed some.";
        let is_subscribed_to = |event: &str| {
            stream.events.is_empty() || stream.events.iter().any(|wanted| **wanted == *event)
        };

        let notice = if is_subscribed_to(SESSION_REVOKED) {
            let whole_tenant =
                json!({ "format": "complex", "tenant": opaque_subject(tenant.as_str()) });
            let timestamp_s = now.0 / 1_000;
            let details =
                json!({ "event_timestamp": timestamp_s, "reason_admin": { "en": reason } });
            Self::new(SESSION_REVOKED, whole_tenant, details)
        } else {
            let details = json!({ "status": "enabled", "reason": reason });
            Self::new(STREAM_UPDATED, opaque_subject(id.as_str()), details)
        };
        Self { target_stream: Some(id.clone()), ..notice }
    }

    /// Returns the event's fields with a copy of the subject added. Okta, Apple and other receivers
    /// that implement older drafts expect the subject inside the event (SSF §3.1.1). For CAEP
    /// events, they also expect the user to be wrapped in a member `user`.
    pub(crate) fn fields(&self) -> Map<String, Value> {
        let mut fields = self.details.clone();
        if !self.event.contains("/ssf/") && !self.subject.is_null() {
            let must_wrap_user =
                self.subject["format"] == "iss_sub" && self.event.contains("/caep/");
            let subject = if must_wrap_user {
                json!({ "format": "complex", "user": self.subject })
            } else {
                self.subject.clone()
            };
            fields.entry("subject").or_insert(subject);
        }
        fields
    }
}

fn opaque_subject(id: &str) -> Value {
    json!({ "format": "opaque", "id": id })
}

/// Converts each user and token in a subject identifier to the `opaque` format. This drops their
/// `iss`, which the receiver can take from the enclosing token.
pub(crate) fn as_opaque(subject: &Value) -> Value {
    let Value::Object(members) = subject else { return subject.clone() };
    if let Some(id) = members.get("sub").or(members.get("jti")).and_then(Value::as_str) {
        return opaque_subject(id);
    }
    members.iter().map(|(name, member)| (name.clone(), as_opaque(member))).collect()
}

/// Computes [`SecurityEvent::part`] by hashing the change that caused the event. If one change
/// causes several events, each passes a different `discriminator`.
fn event_part(change: &Change, discriminator: &str) -> u64 {
    let mut digest = Sha256::new();
    // Serializing can't fail, because all map keys in a change are strings.
    digest.update(serde_json::to_vec(change).unwrap_or_default());
    digest.update(discriminator);
    u64::from_be_bytes(digest.finalize().first_chunk().copied().unwrap_or_default())
}

/// Converts entries of a feed into events.
pub(crate) struct EventConverter<'a> {
    pub(crate) tables: &'a dyn ReadTables,
    pub(crate) tenant: &'a TenantId,
    pub(crate) now: UnixMs,
    /// The tenant's issuer URL, used as `iss` in subject identifiers.
    pub(crate) issuer: &'a str,
}

impl EventConverter<'_> {
    /// Returns the events of a feed entry, in order.
    pub(crate) fn events(&self, entry: &FeedEntry) -> Result<Vec<SecurityEvent>, TablesError> {
        let mut events = Vec::new();
        let for_back_channel_logout = false;
        for change in new_changes(entry, for_back_channel_logout) {
            if has_event_per_login(entry, change) || is_from_erasure(entry, change) {
                continue;
            }
            for (discriminator, converted) in self.convert_change(entry.at, change)? {
                let part = event_part(change, &discriminator);
                events.push(SecurityEvent { part, ..converted });
            }
        }
        Ok(events)
    }

    /// Converts one change in the revocation feed to security events. Each event comes with a
    /// string that distinguishes it from the change's other events, as input for [`event_part`].
    fn convert_change(
        &self,
        at: UnixMs,
        change: &Change,
    ) -> Result<Vec<(String, SecurityEvent)>, TablesError> {
        let revocation_event = |subject, message: &str| {
            let timestamp_s = at.0 / 1_000;
            let details =
                json!({ "event_timestamp": timestamp_s, "reason_admin": { "en": message } });
            SecurityEvent::new(SESSION_REVOKED, subject, details)
        };
        let account_event = |event, user| {
            SecurityEvent::new(event, user, json!({ "event_timestamp": at.0 / 1_000 }))
        };

        let security_event = match change {
            Change::SessionEnded { session } => revocation_event(
                self.session_subject(session)?,
                "The user has signed out, or was signed out.",
            ),
            Change::FamilyRevoked { family, cause } => {
                revocation_event(self.family_subject(*family)?, describe_cause(*cause))
            }
            // `but_for_some` means that the cutoff had exceptions, and `more` that the list of
            // revoked logins is truncated. With a complete list, each login gets its own event.
            Change::Ended(ended) if ended.but_for_some && !ended.more => {
                let message = "All but the excepted ones were revoked.";
                let mut events = Vec::new();
                for session in &ended.sessions {
                    events.push((
                        session.to_string(),
                        revocation_event(self.session_subject(session)?, message),
                    ));
                }
                for family in &ended.families {
                    events.push((
                        family.to_string(),
                        revocation_event(self.family_subject(*family)?, message),
                    ));
                }
                return Ok(events);
            }
            Change::Cutoff { subject, client, device, session, .. } => {
                let members = [
                    ("user", subject.as_ref().and_then(|id| self.user_subject(id))),
                    ("application", client.as_ref().map(|id| opaque_subject(id.as_str()))),
                    ("device", device.as_ref().map(|id| opaque_subject(id.as_str()))),
                    ("session", session.as_ref().map(|id| opaque_subject(id.as_str()))),
                ];
                revocation_event(self.complex_subject(members), "Everything older was revoked.")
            }
            Change::Reauthentication { subject } => {
                let subject = self.complex_subject([("user", self.user_subject(subject))]);
                revocation_event(subject, "The user has to sign in again.")
            }
            // Wrap the token in a complex subject, because receivers need not support `jwt_id` as a
            // top-level subject (CAEP Interoperability §2.5).
            Change::AccessTokenRevoked { jti, client } => {
                let token = json!({ "format": "jwt_id", "iss": self.issuer, "jti": jti.as_str() });
                let members = [
                    ("application", Some(opaque_subject(client.as_str()))),
                    ("session", Some(token)),
                ];
                revocation_event(self.complex_subject(members), "The access token was revoked.")
            }
            // Account events apply only to users (RISC §2.3). Other suspensions become
            // `session-revoked`.
            Change::Suspended { what: what @ Suspendable::Subject(_) } => {
                account_event(ACCOUNT_DISABLED, self.suspended_subject(what)?)
            }
            Change::Resumed { what: what @ Suspendable::Subject(_) } => {
                account_event(ACCOUNT_ENABLED, self.suspended_subject(what)?)
            }
            Change::Suspended { what } => {
                revocation_event(self.suspended_subject(what)?, "Access was suspended.")
            }
            Change::Resumed { .. } => return Ok(Vec::new()),
            Change::Signal(signal) => self.convert_signal(signal, at),
            // A kind of change that this release doesn't know.
            _ => return Ok(Vec::new()),
        };
        Ok(vec![(String::new(), security_event)])
    }

    fn convert_signal(&self, signal: &Signal, at: UnixMs) -> SecurityEvent {
        let details: Map<String, Value> = serde_json::from_str(&signal.details).unwrap_or_default();
        let mut event = SecurityEvent::new(&signal.event, Value::Null, Value::Object(details));
        event.target_stream = signal.stream.clone();

        event.subject = match (&signal.subject, &signal.stream) {
            (Some(subject), _) => {
                let details = &mut event.details;
                details.entry("event_timestamp").or_insert_with(|| (at.0 / 1_000).into());
                // Receivers may require a reason (CAEP Interoperability §3).
                let reason = || json!({ "en": "The authorization server has reported it." });
                details.entry("reason_admin").or_insert_with(reason);

                // Move a device from the signal's details into the subject identifier.
                let device =
                    details.get("subject").and_then(|members| members.get("device")).cloned();
                if device.is_some() {
                    details.remove("subject");
                }
                self.complex_subject([("user", self.user_subject(subject)), ("device", device)])
            }
            (None, stream) => opaque_subject(stream.as_ref().map_or("", StreamId::as_str)),
        };
        event
    }

    /// Returns a user's subject identifier, or `None` if the user has been erased.
    fn user_subject(&self, subject: &SubjectId) -> Option<Value> {
        if *subject == personal_data::erased_subject() {
            return None;
        }
        Some(json!({ "format": "iss_sub", "iss": self.issuer, "sub": subject.as_str() }))
    }

    /// Builds a complex subject identifier from the members that are present. If `user` is the only
    /// member, returns it as a simple subject. If there are no members, the subject is the whole
    /// tenant.
    fn complex_subject<const N: usize>(&self, members: [(&str, Option<Value>); N]) -> Value {
        let members = members.into_iter().filter_map(|(name, id)| Some((name.to_owned(), id?)));
        let mut members: Map<String, Value> = members.collect();

        if members.is_empty() {
            members.insert("tenant".to_owned(), opaque_subject(self.tenant.as_str()));
        } else if let Some(user) = members.remove("user") {
            if members.is_empty() {
                return user;
            }
            members.insert("user".to_owned(), user);
        }

        members.insert("format".to_owned(), "complex".into());
        Value::Object(members)
    }

    fn session_subject(&self, session: &SessionId) -> Result<Value, TablesError> {
        let subject = read::session_subject(self.tables, self.tenant, session)?;
        let user = subject.and_then(|subject| self.user_subject(&subject));
        Ok(self
            .complex_subject([("user", user), ("session", Some(opaque_subject(session.as_str())))]))
    }

    fn family_subject(&self, family: FamilyId) -> Result<Value, TablesError> {
        let family_view = none_if_refused(read::family_including_ended(
            self.tables,
            self.now,
            self.tenant,
            family,
        ))?;
        let user = family_view.as_ref().and_then(|view| self.user_subject(&view.subject));
        let client = family_view.map(|view| opaque_subject(view.client.as_str()));
        let session = Some(opaque_subject(&family.to_string()));
        Ok(self.complex_subject([("user", user), ("application", client), ("session", session)]))
    }

    fn suspended_subject(&self, suspended: &Suspendable) -> Result<Value, TablesError> {
        Ok(match suspended {
            Suspendable::Subject(subject) => {
                self.complex_subject([("user", self.user_subject(subject))])
            }
            Suspendable::Client(client) => {
                self.complex_subject([("application", Some(opaque_subject(client.as_str())))])
            }
            Suspendable::Family(family) => self.family_subject(*family)?,
            Suspendable::Tenant => self.complex_subject([]),
        })
    }

    /// Returns an entry's logouts for one client (OpenID Connect Back-Channel Logout 1.0): the
    /// ended sessions in which a user had signed in to that client. With `pairwise`, omits `sub`,
    /// since the client knows users by other ids.
    pub(crate) fn logout_events(
        &self,
        entry: &FeedEntry,
        client: &ClientId,
        pairwise: bool,
    ) -> Result<Vec<SecurityEvent>, TablesError> {
        let mut events = Vec::new();
        let for_back_channel_logout = true;
        for change in new_changes(entry, for_back_channel_logout) {
            let mut add_logout_event = |discriminator: &str, subject| {
                let event = SecurityEvent::new(LOGOUT, subject, json!({}));
                events.push(SecurityEvent { part: event_part(change, discriminator), ..event });
            };

            let ended_sessions = match change {
                Change::SessionEnded { session } => std::slice::from_ref(session),
                Change::Ended(ended) => match &ended.subject {
                    Some(subject) if !pairwise => {
                        add_logout_event("", json!({ "sub": subject.as_str() }));
                        continue;
                    }
                    _ => &ended.sessions,
                },
                _ => continue,
            };

            for session in ended_sessions {
                let user = read::signed_in(self.tables, self.now, self.tenant, session, client);
                let Some(user) = none_if_refused(user)?.flatten() else { continue };

                let sid = session.as_str();
                let subject = if pairwise || user == personal_data::erased_subject() {
                    json!({ "sid": sid })
                } else {
                    json!({ "sub": user.as_str(), "sid": sid })
                };
                add_logout_event(sid, subject);
            }
        }
        Ok(events)
    }
}

/// Returns whether `change` is a cutoff that is reported as one event for each revoked login.
///
/// A security event can't express that a cutoff exempts some logins. So a cutoff with exceptions
/// gets no event of its own if the feed entry lists every session and family that it revoked.
fn has_event_per_login(entry: &FeedEntry, change: &Change) -> bool {
    let Change::Cutoff { except, .. } = change else { return false };
    let has_exceptions = *except != Except::default();
    let is_truncated_list = |other: &Change| matches!(other, Change::Ended(ended) if ended.more);
    has_exceptions && !entry.changes.iter().any(is_truncated_list)
}

/// Returns whether `change` is the `Resumed` that erasing a user adds to the feed. It only makes
/// watchers drop the user's name from their suspensions, and must not become `account-enabled`.
fn is_from_erasure(entry: &FeedEntry, change: &Change) -> bool {
    let is_cutoff_of_same_user = |other: &Change| {
        matches!(other, Change::Cutoff { .. }) && other.subject() == change.subject()
    };
    matches!(change, Change::Resumed { .. }) && entry.changes.iter().any(is_cutoff_of_same_user)
}

/// Returns a human-readable reason for a family's revocation.
fn describe_cause(cause: RevocationCause) -> &'static str {
    match cause {
        RevocationCause::Reuse => "A used refresh token was presented again.",
        RevocationCause::CodeReplay => "Its authorization code was presented again.",
        RevocationCause::Evicted => "The user has too many logins: a newer one replaced this one.",
        RevocationCause::Session => "The user has signed out, or was signed out.",
        _ => "Its refresh tokens were revoked.",
    }
}

/// Returns the changes of a feed entry that receivers don't know yet. Skips each change that
/// directly follows a `WasOver` marker. The marker means that the login had already ended, so
/// receivers were notified earlier.
///
/// With `for_back_channel_logout`, a marked change is skipped only if the marker states that the
/// OAuth clients were notified, too.
fn new_changes(entry: &FeedEntry, for_back_channel_logout: bool) -> impl Iterator<Item = &Change> {
    let mut skip_next = false;
    entry.changes.iter().filter(move |change| {
        let is_new = !skip_next;
        skip_next = match change {
            Change::WasOver { clients_know } => *clients_know || !for_back_channel_logout,
            _ => false,
        };
        is_new && !matches!(change, Change::WasOver { .. })
    })
}

/// Converts a read's refusal to `None`, since it means that the rows no longer exist. Storage
/// errors are passed on.
fn none_if_refused<V>(found: Result<V, Error>) -> Result<Option<V>, TablesError> {
    match found {
        Ok(view) => Ok(Some(view)),
        Err(error) => error.refusal().map(|_| None),
    }
}

/// Builds the command that sends a receiver an event about its own stream.
pub(crate) fn stream_event_command(
    tenant: &TenantId,
    stream: &StreamId,
    event: &str,
    details: &Value,
) -> Result<Command, Failure> {
    let event = event.into();
    let details = details.to_string().into();
    let signal = Signal { subject: None, stream: Some(stream.clone()), event, details };
    Ok(Command {
        tenant: Some(tenant.clone()),
        request: Some(RequestName { id: RequestId(random()?), age: DurationMs(0) }),
        operation: Operation::SendSignal(Box::new(signal)),
        caller: None,
    })
}
