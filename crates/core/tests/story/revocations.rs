//! Story commands for revocations by criteria.
//!
//! ```text
//! cut subject=alice ip=10.0.0.0/8 region=eu attributes=ua:curl before=1m except=f,g spare=s
//! count …                                    counts the matches in a dry run
//! hits 3.0 …                                 counts the matches of a past revocation
//! revocation 3.0                             the progress of its sweep
//! mark 3.0 rows=2                            a step of that sweep
//! next-sweep                                 the sweep that the leader would run next
//! ```

use std::fmt::Write as _;
use std::sync::Arc;

use jeton_core::command::*;
use jeton_core::ids::*;
use jeton_core::read::{self, MatchCounter, MatchScope};
use jeton_core::reply::*;
use jeton_core::tables::ReadTables;

use super::store::unwrap_refusal;
use super::words::{self, StoryCommand};
use super::{Store, Story, T0, id_from_name, sessions};

fn parse_criteria(words: &StoryCommand) -> Criteria {
    Criteria {
        subject: words.get("subject").map(|name| SubjectId::new(name).unwrap()),
        client: words.get("client").map(|name| ClientId::new(name).unwrap()),
        device: words.get("device").map(|name| DeviceId::new(name).unwrap()),
        session: words.get("session").map(sessions::session),
        region: words.get("region").map(Arc::from),
        ip: words.get("ip").map(|text| text.parse().unwrap()),
        attributes: words.attributes().unwrap_or_default(),
        created_before: words.get("before").map(|text| T0.plus(words::parse_duration(text))),
    }
}

/// Parses the exempt families (`except=`) and the exempt sessions (`spare=`).
fn parse_exceptions(words: &StoryCommand) -> Except {
    let list_argument = |name| words.get(name).into_iter().flat_map(|text| text.split(','));
    Except {
        families: list_argument("except").map(|name| FamilyId(id_from_name(name))).collect(),
        sessions: list_argument("spare").map(sessions::session).collect(),
    }
}

/// Parses the script command `cut`, which revokes all logins that match the given criteria.
pub fn parse_operation(words: &StoryCommand) -> Operation {
    let reason = words.get("reason").map(Arc::from);
    let matching = parse_criteria(words);
    let except = parse_exceptions(words);
    let all_users = words.get("users") == Some("all");
    Operation::RevokeWhere(Box::new(RevokeWhere { matching, except, reason, all_users }))
}

/// Parses the script command `mark`, which runs one step of the sweep that marks a predicate's
/// matches as revoked.
pub fn parse_sweep_step(tenant: &TenantId, words: &StoryCommand) -> Operation {
    Operation::SweepRevocation(SweepRevocation {
        tenant: tenant.clone(),
        revocation: words::parse_position(words.noun()),
        rows_max: words.number("rows").unwrap_or(1_000) as u32,
    })
}

impl<S: Store> Story<S> {
    /// Executes `count`, `hits`, `revocation` or `next-sweep`.
    pub(super) fn read_revocations(&mut self, words: &StoryCommand, out: &mut String) {
        let store = &self.store;
        let now = self.now;
        let tenant = &self.tenant;

        match words.verb() {
            "count" | "hits" => {
                let matching = parse_criteria(words);
                let scope = match words.verb() {
                    "count" => MatchScope::Proposed(parse_exceptions(words)),
                    _ => MatchScope::Applied(words::parse_position(words.noun())),
                };
                let count = count_matches(store, now, tenant, matching, scope);
                self.coverage.record_read("RevokeWhere", "MatchCount", &count);

                match count {
                    Ok(MatchCount { families, sessions, exact, records, redis_keys, .. }) => {
                        let estimate_prefix = if exact { "" } else { "about " };
                        write!(out, "{estimate_prefix}{families} families, {sessions} sessions")
                            .unwrap();
                        if records + redis_keys > 0 {
                            write!(out, ", {records} records, {redis_keys} keys").unwrap();
                        }
                        out.push('\n');
                    }
                    Err(refusal) => words::refusal(out, &refusal),
                }
            }
            "revocation" => {
                let position = words::parse_position(words.noun());
                let view = read::revocation(store, now, tenant, position).map_err(unwrap_refusal);
                self.coverage.record_read("GetRevocation", "RevocationView", &view);
                match view {
                    Ok(view) => write_view(out, &view),
                    Err(refusal) => words::refusal(out, &refusal),
                }
            }
            _ => match read::next_revocation_sweep(store, None).unwrap() {
                Some(due) => {
                    let crowded_suffix = if due.crowded { ", crowded" } else { "" };
                    let position = words::format_position(due.revocation);
                    writeln!(out, "{} {position}{crowded_suffix}", due.tenant).unwrap();
                }
                None => writeln!(out, "none").unwrap(),
            },
        }
    }
}

fn count_matches<T: ReadTables>(
    tables: &T,
    now: UnixMs,
    tenant: &TenantId,
    matching: Criteria,
    scope: MatchScope,
) -> Result<MatchCount, Refusal> {
    let mut match_counter = MatchCounter::new(matching, scope);
    loop {
        if let Some(count) =
            match_counter.count_more(tables, now, tenant, 2).map_err(unwrap_refusal)?
        {
            return Ok(count);
        }
    }
}

fn write_view(out: &mut String, view: &RevocationView) {
    let reason = view.reason.as_ref().map(|text| format!(", reason {text}"));
    let exception_count = view.kept.families.len() + view.kept.sessions.len();
    let exceptions_suffix =
        if exception_count > 0 { format!(", but for {exception_count}") } else { String::new() };
    write!(out, "{} at {}", words::format_position(view.revocation), words::format_time(view.at))
        .unwrap();
    write!(out, "{}{exceptions_suffix}: ", reason.unwrap_or_default()).unwrap();

    match view.sweep {
        None => writeln!(out, "a cutoff").unwrap(),
        Some(SweepProgress { looked, rows_estimate, families, sessions, done_at }) => {
            let state = match done_at {
                Some(at) => format!("done {}", words::format_time(at)),
                None => "active".to_owned(),
            };
            let progress_text = format!("marked {families} families, {sessions} sessions");
            writeln!(out, "{state}, looked at {looked} of about {rows_estimate}, {progress_text}")
                .unwrap();
        }
    }
}

/// Formats the result of a revocation by criteria. Returns `None` for other results.
pub fn format_success(success: &Success) -> Option<String> {
    let Success::RevokedWhere(revoked) = success else { return None };
    let label = if revoked.predicate { "Predicate" } else { "Cut" };
    let exception_count = revoked.kept.families.len() + revoked.kept.sessions.len();
    Some(if exception_count > 0 {
        format!("{label}, but for {exception_count}")
    } else {
        label.to_owned()
    })
}

/// Formats an event of a predicate. Returns `None` for other events.
pub fn format_event(kind: &EventKind) -> Option<String> {
    match kind {
        EventKind::Predicate { .. } => Some("all that matches is revoked".to_owned()),
        EventKind::PredicateSwept { revocation, .. } => {
            Some(format!("all that {} has hit is marked", words::format_position(*revocation)))
        }
        _ => None,
    }
}
