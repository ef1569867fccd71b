//! Builds the timeline of a subject's logins from two sources. The history has addresses, devices,
//! thefts and old events. The state has each login's last refresh, and the revocations and expiries
//! that no event reports.

use std::collections::BTreeSet;

use jeton_core::ids::FamilyId;
use jeton_core::read::browse::{self, NewestLogins, if_known};
use jeton_core::read::{self, FamilyView};
use jeton_core::reply::{LoginEventKind, Refusal};
use jeton_core::text::hex;
use jeton_wire::pb::admin_v1::{self as pb, EventKind, EventSummary, LoginState, LoginSummary};
use jeton_wire::pb::v1::LoginEvent;
use jeton_wire::pb::v1::login_event::Kind;
use jeton_wire::{Violation, login};

use super::events::theft;
use super::reader::{TenantReader, parse_subject};
use super::summaries::{of_login, revocation};
use crate::grpc::login_history;
use crate::grpc::method_table::{Call, MethodResult};

const EVENTS_MAX: usize = 50;

pub(super) async fn get_timeline(
    call: Call<pb::GetTimelineRequest>,
) -> MethodResult<pb::GetTimelineResponse> {
    let subject = parse_subject(&call.asked.subject)?;
    let only = parse_family(&call.asked.family)?;
    let reader = TenantReader::open(&call, &call.asked.tenant).await?;
    let now = reader.now;
    let id = &reader.tenant;
    let history =
        login_history::of_all(&reader.services, id, Some(subject.clone()), call.until).await;
    let is_asked = |it: &&LoginEvent| only.is_none_or(|family| it.family_id == family.0[..]);
    let mut events: Vec<_> =
        history.events.iter().filter(is_asked).filter_map(remembered).collect();
    events.iter_mut().for_each(|event| event.subject = subject.to_string());

    let (logins, older) = match only {
        Some(family) => {
            let found = reader.look(|rows, _| if_known(read::past_family(rows, now, id, family)));
            (Vec::from_iter(found.await?.filter(|it| it.subject == subject)), String::new())
        }
        None => {
            let mut walk = NewestLogins::of_subject(id, &subject, reader.before("")?);
            reader.newest(|rows| walk.step(rows, now, id)).await?
        }
    };
    let mut answer = pb::GetTimelineResponse::default();
    for login in &logins {
        let summary = reader.look(|rows, _| reader.family(rows, login)).await?;
        events.extend(stored(login, &summary).into_iter().map(|it| of_login(it, login)));
        answer.login = only.map(|_| summary);
    }
    put_in_order(&mut events);

    let begun = logins.iter().map(|login| login.created_at.0).min().unwrap_or(u64::MAX);
    if events.len() > EVENTS_MAX || !older.is_empty() {
        answer.gap = "These are the newest events. Each login's page has its own.".into();
    } else if !history.members.iter().any(|it| (1..=begun).contains(&it.since_unix_ms)) {
        answer.gap = "No node has the whole history, so events may be missing.".into();
    }
    answer.last_theft = events.iter().rfind(|it| it.kind() == EventKind::Theft).cloned();
    answer.events = events.split_off(events.len().saturating_sub(EVENTS_MAX));
    let suspension = reader.look(|rows, _| browse::suspension_of(rows, now, id, &subject)).await?;
    answer.suspension = suspension.map(|by| revocation(&by, None));
    let logout = reader.look(|rows, _| Ok(browse::last_logout(rows, id, &subject)?)).await?;
    let later =
        logout.zip(answer.last_theft.as_ref()).filter(|(it, theft)| it.0.0 > theft.position);
    answer.logged_out_at_unix_ms = later.map_or(0, |((_, at), _)| at.0);
    Ok(answer)
}

fn parse_family(text: &str) -> Result<Option<FamilyId>, Violation> {
    let wrong = || Violation::new("family", "must have 32 hexadecimal digits");
    (!text.is_empty()).then(|| hex::decode_array(text).map(FamilyId).ok_or_else(wrong)).transpose()
}

fn event(kind: EventKind, at_unix_ms: u64, what: &str) -> EventSummary {
    EventSummary { kind: kind.into(), at_unix_ms, what: what.to_owned(), ..Default::default() }
}

/// Summarizes an event from the login history.
fn remembered(it: &LoginEvent) -> Option<EventSummary> {
    let family = hex::encode(&it.family_id);
    let client = it.client.clone();
    let what = match it.kind.as_ref()? {
        Kind::SignedInUntilUnixMs(_) => event(EventKind::SignIn, it.at_unix_ms, "Signed in"),
        Kind::RefreshedAfterMs(_) => event(EventKind::Refresh, it.at_unix_ms, "Refreshed"),
        Kind::Reused(reuse) => theft(it, reuse),
        Kind::Revoked(_) => {
            let LoginEventKind::Revoked(by) = login::decode(it.clone()).ok()?.kind else {
                return None;
            };
            // Omit the address: it belongs to the login, not to the caller that revoked it.
            return Some(EventSummary { family, client, ..revocation(&by, None) });
        }
    };
    let position = it.position;
    let device = it.device.clone();
    let ip = it.ip.clone();
    Some(EventSummary { position, family, client, device, ip, ..what })
}

/// Derives events from a login's stored row.
fn stored(login: &FamilyView, summary: &LoginSummary) -> Vec<EventSummary> {
    let began = event(EventKind::SignIn, login.created_at.0, "Signed in");
    let device = summary.device.clone();
    let mut events = vec![EventSummary { position: login.created.0, device, ..began }];
    if login.generation.0 > 0 {
        let what = match login.generation.0 {
            1 => "Refreshed".to_owned(),
            times => format!("Refreshed, the latest of {times} times"),
        };
        let last = event(EventKind::Refresh, login.rotated_at.0, &what);
        events.push(EventSummary { ip: summary.ip.clone(), ..last });
    }
    events.extend(match (summary.state(), &login.dead) {
        (LoginState::Revoked, Some(Refusal::Revoked(by))) => {
            Some(EventSummary { what: summary.cause.clone(), ..revocation(by, None) })
        }
        (LoginState::Suspended, Some(Refusal::Revoked(by))) => Some(revocation(by, None)),
        (_, Some(_)) => Some(event(EventKind::Expiry, summary.ends_at_unix_ms, &summary.cause)),
        (_, None) => None,
    });
    events
}

/// Sorts events by time, and removes duplicates. The history's copy wins, because it has the
/// address and device. A theft replaces the revocation that it caused.
fn put_in_order(events: &mut Vec<EventSummary>) {
    let rank = |it: &EventSummary| match it.kind() {
        EventKind::SignIn => 0,
        EventKind::Refresh => 1,
        EventKind::Theft => 2,
        _ => 3,
    };
    events.sort_by_key(|it| (it.at_unix_ms, rank(it)));
    let mut seen = BTreeSet::new();
    events.retain(|it| {
        let when = if rank(it) < 2 { it.at_unix_ms } else { it.position };
        seen.insert((it.family.clone(), rank(it).min(2), when))
    });
}
