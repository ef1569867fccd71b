//! Builds the timeline of a subject's logins from two sources. The history of logins provides
//! addresses, devices, thefts and older events. The replicated state provides each login's last
//! refresh, and those revocations and expiries for which the history has no event.

use std::collections::BTreeSet;

use jeton_core::ids::FamilyId;
use jeton_core::read::browse::{self, NewestLogins, ignore_not_found};
use jeton_core::read::{self, FamilyView};
use jeton_core::reply::{LoginEventKind, Refusal};
use jeton_core::text::hex;
use jeton_wire::pb::admin_v1::{self as pb, EventKind, EventSummary, LoginState, LoginSummary};
use jeton_wire::pb::v1::LoginEvent;
use jeton_wire::pb::v1::login_event::Kind;
use jeton_wire::{Violation, login};

use super::events::summarize_theft;
use super::reader::{TenantReader, parse_subject};
use super::summaries::{summarize_revocation, with_login};
use crate::grpc::login_history;
use crate::grpc::method_table::{Call, MethodResult};

const EVENTS_MAX: usize = 50;

pub(super) async fn get_timeline(
    call: Call<pb::GetTimelineRequest>,
) -> MethodResult<pb::GetTimelineResponse> {
    let subject = parse_subject(&call.request.subject)?;
    let family_filter = parse_family(&call.request.family)?;
    let reader = TenantReader::open(&call, &call.request.tenant).await?;
    let now = reader.now;
    let tenant = &reader.tenant;

    // Collect the events from the members' histories.
    let history = login_history::query_all_members(
        &reader.services,
        tenant,
        Some(subject.clone()),
        call.deadline,
    )
    .await;
    let matches_filter =
        |entry: &&LoginEvent| family_filter.is_none_or(|family| entry.family_id == family.0[..]);
    let mut events: Vec<_> =
        history.events.iter().filter(matches_filter).filter_map(summarize_history_event).collect();
    events.iter_mut().for_each(|event| event.subject = subject.to_string());

    // Add the events that can be derived from the stored logins.
    let (logins, next_page) = match family_filter {
        Some(family) => {
            let query = reader.read_step(|rows, _| {
                ignore_not_found(read::past_family(rows, now, tenant, family))
            });
            (Vec::from_iter(query.await?.filter(|login| login.subject == subject)), String::new())
        }
        None => {
            let mut scan = NewestLogins::for_subject(tenant, &subject, reader.page_cursor("")?);
            reader.fill_page(|rows| scan.step(rows, now, tenant)).await?
        }
    };

    let mut response = pb::GetTimelineResponse::default();
    for login in &logins {
        let summary = reader.read_step(|rows, _| reader.summarize_family(rows, login)).await?;
        events.extend(
            events_from_state(login, &summary).into_iter().map(|entry| with_login(entry, login)),
        );
        response.login = family_filter.map(|_| summary);
    }
    sort_and_dedup(&mut events);

    // Add a notice (`gap`) if the timeline may be incomplete: it is truncated, or no member's
    // history reaches back to the earliest login. The range below starts at 1, because a
    // `since_unix_ms` of 0 means that the member has provided no history.
    let earliest_login = logins.iter().map(|login| login.created_at.0).min().unwrap_or(u64::MAX);
    if events.len() > EVENTS_MAX || !next_page.is_empty() {
        response.gap = "These are the newest events. Each login's page has its own.".into();
    } else if !history
        .members
        .iter()
        .any(|member| (1..=earliest_login).contains(&member.since_unix_ms))
    {
        response.gap = "No node has the whole history, so events may be missing.".into();
    }

    response.last_theft = events.iter().rfind(|entry| entry.kind() == EventKind::Theft).cloned();
    response.events = events.split_off(events.len().saturating_sub(EVENTS_MAX));

    let suspension =
        reader.read_step(|rows, _| browse::subject_suspension(rows, now, tenant, &subject)).await?;
    response.suspension = suspension.map(|by| summarize_revocation(&by, None));

    // Report the subject's last logout only if there was a theft, and the logout came after the
    // last one. A logout is a pair of its position and its time, so `logout.0.0` is its position.
    let logout =
        reader.read_step(|rows, _| Ok(browse::last_logout(rows, tenant, &subject)?)).await?;
    let logout_after_theft = logout
        .zip(response.last_theft.as_ref())
        .filter(|(logout, theft)| logout.0.0 > theft.position);
    response.logged_out_at_unix_ms = logout_after_theft.map_or(0, |((_, at), _)| at.0);
    Ok(response)
}

fn parse_family(text: &str) -> Result<Option<FamilyId>, Violation> {
    let invalid_family_error = || Violation::new("family", "must have 32 hexadecimal digits");
    (!text.is_empty())
        .then(|| hex::decode_array(text).map(FamilyId).ok_or_else(invalid_family_error))
        .transpose()
}

fn new_event(kind: EventKind, at_unix_ms: u64, what: &str) -> EventSummary {
    EventSummary { kind: kind.into(), at_unix_ms, what: what.to_owned(), ..Default::default() }
}

/// Summarizes an event from the login history.
fn summarize_history_event(entry: &LoginEvent) -> Option<EventSummary> {
    let family = hex::encode(&entry.family_id);
    let client = entry.client.clone();
    let summary = match entry.kind.as_ref()? {
        Kind::SignedInUntilUnixMs(_) => new_event(EventKind::SignIn, entry.at_unix_ms, "Signed in"),
        Kind::RefreshedAfterMs(_) => new_event(EventKind::Refresh, entry.at_unix_ms, "Refreshed"),
        Kind::Reused(reuse) => summarize_theft(entry, reuse),
        Kind::Revoked(_) => {
            let LoginEventKind::Revoked(by) = login::decode(entry.clone()).ok()?.kind else {
                return None;
            };
            // Omit the address: it belongs to the login, not to the caller that revoked it.
            return Some(EventSummary { family, client, ..summarize_revocation(&by, None) });
        }
    };

    let position = entry.position;
    let device = entry.device.clone();
    let ip = entry.ip.clone();
    Some(EventSummary { position, family, client, device, ip, ..summary })
}

/// Derives events from a login's stored row.
fn events_from_state(login: &FamilyView, summary: &LoginSummary) -> Vec<EventSummary> {
    let sign_in = new_event(EventKind::SignIn, login.created_at.0, "Signed in");
    let device = summary.device.clone();
    let mut events = vec![EventSummary { position: login.created.0, device, ..sign_in }];

    if login.generation.0 > 0 {
        let refresh_description = match login.generation.0 {
            1 => "Refreshed".to_owned(),
            times => format!("Refreshed, the latest of {times} times"),
        };
        let last_refresh = new_event(EventKind::Refresh, login.rotated_at.0, &refresh_description);
        events.push(EventSummary { ip: summary.ip.clone(), ..last_refresh });
    }

    // If the login can't be used, `dead` holds the reason. Add an event for that reason.
    events.extend(match (summary.state(), &login.dead) {
        (LoginState::Revoked, Some(Refusal::Revoked(by))) => {
            Some(EventSummary { what: summary.cause.clone(), ..summarize_revocation(by, None) })
        }
        (LoginState::Suspended, Some(Refusal::Revoked(by))) => Some(summarize_revocation(by, None)),
        (_, Some(_)) => Some(new_event(EventKind::Expiry, summary.ends_at_unix_ms, &summary.cause)),
        (_, None) => None,
    });
    events
}

/// Sorts events by time, and removes duplicates. If both the history and the state report an event,
/// the history's version is kept, because it has the address and device. A theft replaces the
/// revocation that it caused.
fn sort_and_dedup(events: &mut Vec<EventSummary>) {
    // The rank orders events with the same time. Of two duplicates the first is kept, so a theft
    // must sort before its revocation. The sort is stable, so the history's events stay first.
    let sort_rank = |summary: &EventSummary| match summary.kind() {
        EventKind::SignIn => 0,
        EventKind::Refresh => 1,
        EventKind::Theft => 2,
        _ => 3,
    };
    events.sort_by_key(|summary| (summary.at_unix_ms, sort_rank(summary)));

    let mut seen_events = BTreeSet::new();
    events.retain(|summary| {
        // Build the key that detects duplicate events. Sign-ins and refreshes (ranks 0 and 1) are
        // identified by their time, and other events by their position. All higher ranks count as
        // 2, so that a theft and the revocation that it caused get the same key.
        let time_or_position =
            if sort_rank(summary) < 2 { summary.at_unix_ms } else { summary.position };
        seen_events.insert((summary.family.clone(), sort_rank(summary).min(2), time_or_position))
    });
}
