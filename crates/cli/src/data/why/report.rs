//! Builds the output of `jeton why`: one entry for each login, with its state and its events.

use std::collections::BTreeMap;

use jeton_client::admin::LoginHistory;
use jeton_client::{FamilyView, LoginEvent, LoginEventKind};

use super::CriteriaByPosition;
use super::listing::{LoginListing, describe_web_session, web_session_to_json};
use super::sentences::{describe_from_history, describe_login, format_event, is_unexpired_sign_in};
use jeton_cli_base::output::CliOutput;
use jeton_cli_base::output::refusal::{self, refused};

/// One login's part of the report.
struct LoginReport<'a> {
    json_fields: CliOutput,
    description: String,
    events: Vec<&'a LoginEvent>,
}

impl LoginReport<'_> {
    fn into_json(self) -> CliOutput {
        let history = self.events.into_iter().map(event_to_json);
        self.json_fields.json("why", self.description).parts("history", history)
    }
}

/// Builds the report by joining the logins' current state with their history.
pub fn build_report(
    logins: &[FamilyView],
    listing: &LoginListing,
    history: &LoginHistory,
    criteria: &CriteriaByPosition,
    history_error: Option<String>,
) -> CliOutput {
    let mut events_by_family = BTreeMap::<_, Vec<_>>::new();
    for event in &history.events {
        events_by_family.entry(event.family).or_default().push(event);
    }

    let mut family_reports = Vec::new();
    for login in logins {
        let revoker = listing.revoker(login.family);
        let events = events_by_family.remove(&login.family).unwrap_or_default();
        let refusal_output = login.dead.clone().map(|refusal| refused(refusal).json_only());
        let json_fields = CliOutput::default()
            .json("family", login.family.to_string())
            .json("client", login.client.to_string())
            .json("active", login.dead.is_none())
            .json_if("ip", login.ip.as_deref())
            .json_if("ended_by", revoker)
            .part("dead", refusal_output);
        let description = describe_login(login, &events, criteria, revoker);
        family_reports.push(LoginReport { json_fields, description, events });
    }

    let mut web_sessions = Vec::new();
    for session in &listing.web_sessions {
        // The history files a web session's events under a family id. The listing's `session.id` is
        // a prefix of that id.
        let history_id = events_by_family
            .keys()
            .find(|history_id| history_id.to_string().starts_with(&session.id))
            .copied();
        let events = history_id
            .and_then(|history_id| events_by_family.remove(&history_id))
            .unwrap_or_default();
        web_sessions.push(LoginReport {
            json_fields: web_session_to_json(session),
            description: describe_web_session(session),
            events,
        });
    }

    // The remaining events belong to families that the cluster did not return. Describe those
    // logins from their events alone.
    for (family, events) in events_by_family {
        // A web session that is missing from an incomplete listing may still be active.
        if listing.incomplete_note.is_some()
            && events.iter().all(|event| is_unexpired_sign_in(event))
        {
            continue;
        }
        let json_fields = CliOutput::default()
            .json("family", family.to_string())
            .json("client", events[0].client.to_string())
            .json("active", false);
        let description = describe_from_history(&events);
        family_reports.push(LoginReport { json_fields, description, events });
    }

    let missing_history_note = history_error.or_else(|| partial_history_note(logins, history));
    let empty_note = (family_reports.is_empty() && web_sessions.is_empty())
        .then_some("No login was found, active or ended.");

    let mut output = CliOutput::default();
    for (index, LoginReport { description, events, .. }) in
        family_reports.iter().chain(&web_sessions).enumerate()
    {
        let description = if index == 0 { description.clone() } else { format!("\n{description}") };
        output =
            output.note(description).notes(events.iter().filter_map(|event| format_event(event)));
    }

    let members = history.members.iter().map(|member| {
        CliOutput::default()
            .json("node_id", member.node_id)
            .json("since_unix_ms", member.since.map(|since| since.0))
            .json("lost", member.lost)
    });
    output
        .notes(empty_note)
        .notes(missing_history_note)
        .parts("logins", family_reports.into_iter().map(LoginReport::into_json))
        .parts("web_sessions", web_sessions.into_iter().map(LoginReport::into_json))
        .parts("members", members)
}

/// Returns a warning that events may be missing, unless some node has recorded every event since
/// the oldest of `logins` was created.
fn partial_history_note(logins: &[FamilyView], history: &LoginHistory) -> Option<String> {
    let earliest_login = logins.iter().map(|login| login.created_at).min()?;
    if history.members.iter().any(|member| member.knows_all(earliest_login)) {
        return None;
    }
    Some("No node has the whole history of this, so events may be missing here.".to_owned())
}

fn event_to_json(event: &LoginEvent) -> CliOutput {
    let output = CliOutput::default()
        .json("at_unix_ms", event.at.0)
        .json("client", event.client.as_str())
        .json_if("device", event.device.as_ref().map(|device| device.as_str()))
        .json_if("ip", event.ip.as_deref());
    match &event.kind {
        LoginEventKind::SignedIn(expires_at) => {
            output.json("event", "signed_in").json("until_unix_ms", expires_at.0)
        }
        LoginEventKind::Refreshed(elapsed) => {
            output.json("event", "refreshed").json("after_ms", elapsed.0)
        }
        LoginEventKind::Reused(reuse) => output
            .json("event", "reused")
            .json("revoked", reuse.revoked)
            .json_if("age_ms", reuse.age.map(|age| age.0)),
        LoginEventKind::Revoked(revoked_by) => {
            output.json("event", "revoked").json("cause", refusal::cause(revoked_by.cause))
        }
    }
}
