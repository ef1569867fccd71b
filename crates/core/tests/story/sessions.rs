//! Story commands and reply formatting for sessions and suspensions.

use std::fmt::Write as _;

use bytes::Bytes;
use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::reply::*;
use jeton_core::{limits, read};

use super::store::unwrap_refusal;
use super::words::{self, StoryCommand};
use super::{Store, Story, T0};

pub fn session(name: &str) -> SessionId {
    SessionId::new(name).unwrap()
}

/// Parses `session s subject=alice …`.
pub fn parse_create(words: &StoryCommand) -> CreateSession {
    CreateSession {
        session: session(words.noun()),
        subject: SubjectId::new(words.get("subject").unwrap_or("alice")).unwrap(),
        device: words.get("device").map(|name| DeviceId::new(name).unwrap()),
        attributes: words.attributes().unwrap_or_default(),
        payload: Bytes::from(words.get("payload").unwrap_or_default().to_owned()),
        lifetime: words.get("lifetime").map(words::parse_duration),
        idle: words.get("idle").map(words::parse_duration),
        authenticated_at: words.get("authenticated").map(words::parse_position),
        proof: parse_proof(words),
    }
}

/// Parses `proof=pwd,otp acr=gold at=+1m`.
fn parse_proof(words: &StoryCommand) -> Option<Proof> {
    let methods = words.get("proof")?.split(',').map(Into::into).collect();
    let at = words.get("at").map(|at| T0.plus(words::parse_duration(at)));
    Some(Proof { methods, context: words.get("acr").map(Into::into), at })
}

/// Parses `touch-session s version=1 payload=…`.
pub fn parse_touch(words: &StoryCommand) -> TouchSession {
    TouchSession {
        session: session(words.noun()),
        version: words.number("version"),
        attributes: words.attributes(),
        payload: words.get("payload").map(|text| Bytes::from(text.to_owned())),
        client: words.get("client").map(|name| ClientId::new(name).unwrap()),
        proof: parse_proof(words),
    }
}

/// Parses the target of `suspend` or `resume`: `subject=alice`, `client=web`, `family=f` or
/// `tenant`.
pub fn suspendable(words: &StoryCommand) -> Suspendable {
    if let Some(subject) = words.get("subject") {
        return Suspendable::Subject(SubjectId::new(subject).unwrap());
    }
    if let Some(client) = words.get("client") {
        return Suspendable::Client(ClientId::new(client).unwrap());
    }
    if let Some(family) = words.get("family") {
        return Suspendable::Family(FamilyId(super::id_from_name(family)));
    }

    assert_eq!(words.noun(), "tenant", "subject=, client=, family= or tenant");
    Suspendable::Tenant
}

impl<S: Store> Story<S> {
    /// Executes `show-session`, `sessions` or `clients`.
    pub(super) fn read_sessions(&mut self, words: &StoryCommand, out: &mut String) {
        let store = &self.store;
        let now = self.now;
        let tenant = &self.tenant;
        let rows_max = words.number("max").map_or(limits::PAGE_ROWS_MAX, |max| max as u32);

        match words.verb() {
            "show-session" => {
                let view = read::session(store, now, tenant, &session(words.noun()))
                    .map_err(unwrap_refusal);
                self.coverage.record_read("GetSession", "SessionView", &view);
                match view {
                    Ok(view) => write_session(out, &view),
                    Err(refusal) => words::refusal(out, &refusal),
                }
            }
            "sessions" => {
                let subject = SubjectId::new(words.noun()).unwrap();
                let after = words.get("after").map(session);
                let include_ended = words.get("ended").is_some();
                let after = after.as_ref();
                let page =
                    read::sessions(store, now, tenant, &subject, after, rows_max, include_ended);
                let page = page.map_err(unwrap_refusal);
                self.coverage.record_read("ListSessions", "Page", &page);

                match page {
                    Ok(page) => {
                        page.rows.iter().for_each(|view| write_session(out, view));
                        writeln!(out, "{}", format_next_cursor(page.next)).unwrap();
                    }
                    Err(refusal) => words::refusal(out, &refusal),
                }
            }
            _ => {
                let after = words.get("after").map(|name| ClientId::new(name).unwrap());
                let session = session(words.noun());
                let after = after.as_ref();
                let page = read::session_clients(store, now, tenant, &session, after, rows_max);
                let page = page.map_err(unwrap_refusal);
                self.coverage.record_read("ListSessionClients", "Page", &page);

                match page {
                    Ok(page) => {
                        let client_ids: Vec<_> = page.rows.iter().map(ClientId::as_str).collect();
                        writeln!(
                            out,
                            "{}; {}",
                            client_ids.join(" "),
                            format_next_cursor(page.next)
                        )
                        .unwrap();
                    }
                    Err(refusal) => words::refusal(out, &refusal),
                }
            }
        }
    }
}

/// Formats the cursor of the next page, or `end` after the last page.
fn format_next_cursor(cursor: Option<impl std::fmt::Display>) -> String {
    cursor.map_or("end".to_owned(), |next| format!("next {next}"))
}

fn write_session(out: &mut String, view: &SessionView) {
    write!(out, "{} of {}", view.session, view.subject).unwrap();
    if let Some(device) = &view.device {
        write!(out, " on {device}").unwrap();
    }

    let creation_position = words::format_position(view.created);
    let authenticated_at = words::format_position(view.authenticated_at);
    write!(
        out,
        ", version {}, created {creation_position}, authenticated {authenticated_at}",
        view.version
    )
    .unwrap();
    let idle_expiry = words::format_time(view.idle_expires_at);
    let expiry = words::format_time(view.expires_at);
    write!(out, ", idle {idle_expiry}, ends {expiry}, clients {}", view.clients).unwrap();

    for (name, value) in &view.attributes {
        write!(out, ", {name}: {value}").unwrap();
    }
    if let Some(proof) = &view.proof {
        write!(out, ", signed in by {}", proof.methods.join(" and ")).unwrap();
        if let Some(context) = &proof.context {
            write!(out, " as {context}").unwrap();
        }
        write!(out, " {}", words::format_time(proof.at.unwrap())).unwrap();
    }
    if !view.payload.is_empty() {
        write!(out, ", payload {}", String::from_utf8_lossy(&view.payload)).unwrap();
    }

    match &view.dead {
        None => writeln!(out, ", alive").unwrap(),
        Some(cause) => {
            write!(out, ", dead: ").unwrap();
            words::refusal(out, cause);
        }
    }
}

/// Formats the result of a session or suspension command. Returns `None` for other results.
pub fn format_success(success: &Success) -> Option<String> {
    Some(match success {
        Success::SessionCreated(created) => {
            let expiry = words::format_time(created.expires_at);
            let idle_expiry = words::format_time(created.idle_expires_at);
            format!("session created, ends {expiry}, idle {idle_expiry}")
        }
        Success::SessionTouched(touched) => {
            let idle_expiry = words::format_time(touched.idle_expires_at);
            format!("session touched, version {}, idle {idle_expiry}", touched.version)
        }
        Success::SessionEnded(ended) => {
            let status = if ended.already { "was dead already" } else { "session ended" };
            let client_ids: Vec<_> = ended.clients.iter().map(ClientId::as_str).collect();
            let more_suffix = if ended.more { " and more" } else { "" };
            let client_list =
                if client_ids.is_empty() { "nobody".to_owned() } else { client_ids.join(" ") };
            format!("{status}: notify {client_list}{more_suffix}")
        }
        Success::Suspended { already: false } => "suspended".to_owned(),
        Success::Suspended { already: true } => "was suspended already".to_owned(),
        Success::Resumed { already: false } => "resumed".to_owned(),
        Success::Resumed { already: true } => "was not suspended".to_owned(),
        _ => return None,
    })
}

/// Formats a session or suspension event. Returns `None` for other events.
pub fn format_event(kind: &EventKind) -> Option<String> {
    let describe = |what: &Suspendable| match what {
        Suspendable::Subject(subject) => format!("subject {subject}"),
        Suspendable::Client(client) => format!("client {client}"),
        Suspendable::Family(_) => "the family".to_owned(),
        Suspendable::Tenant => "the tenant".to_owned(),
    };

    Some(match kind {
        EventKind::SessionEnded { session, subject } => {
            format!("session {session} of {subject} ended")
        }
        EventKind::Suspended { what } => format!("{} suspended", describe(what)),
        EventKind::Resumed { what } => format!("{} resumed", describe(what)),
        _ => return None,
    })
}
