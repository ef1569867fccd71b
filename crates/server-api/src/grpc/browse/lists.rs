//! Lists a tenant's current subjects, logins, sessions and locks for the console. A response's
//! `gap` is a notice that explains why its list is incomplete.
//!
//! A *subject* is a user. A *family* is the chain of refresh tokens of one login. A *session* is
//! created through `SessionService`, whereas a *web session* is stored by an application as a
//! record or a Redis key.

use std::collections::BTreeSet;

use jeton_core::ids::{ClientId, LockName, RecordKind, SessionId, SubjectId};
use jeton_core::read;
use jeton_core::read::browse::{self, NameSearch, NewestLogins, WebSessionStore};
use jeton_wire::pb::admin_v1::{self as pb, LoginKind};
use jeton_wire::{Failure, Violation};

use super::reader::{PAGE_ITEMS, TenantReader, invalid_page_token, parse_page, parse_subject};
use super::summaries::{capitalized, string_or_empty};
use crate::grpc::method_table::{Call, MethodResult};

const SUBJECTS_MAX: usize = 50;
const LOCKS_MAX: usize = 100;
/// Maximum number of clients whose indexes are merged to list the newest logins.
const CLIENTS_MAX: usize = 100;
/// Maximum number of listed web sessions per subject. The limit is needed because each page rescans
/// all earlier pages.
pub(super) const WEB_SESSIONS_MAX: usize = 1_000;

pub(super) async fn find_subjects(
    call: Call<pb::FindSubjectsRequest>,
) -> MethodResult<pb::FindSubjectsResponse> {
    let prefix = &call.request.prefix;
    if !prefix.is_empty()
        && let Err(error) = SubjectId::new(prefix)
    {
        return Err(Violation::new("prefix", error.to_string()).into());
    }

    let reader = TenantReader::open(&call, &call.request.tenant).await?;

    let mut matches = Vec::new();
    for spelling in common_spellings(prefix) {
        for mut search in NameSearch::for_subjects(&reader.tenant, &spelling) {
            // Each search may add one match more than the response holds, so that `has_more` is
            // accurate.
            let limit = matches.len() + SUBJECTS_MAX + 1;
            while !search.is_done() && matches.len() < limit {
                matches.extend(reader.read_step(|rows, _| Ok(search.next_subject(rows)?)).await?);
            }
        }

        // The prefix search above misses subjects that have only web sessions. So also look up the
        // search text as a subject's exact name.
        let Ok(exact_subject) = SubjectId::new(&spelling) else { continue };
        for store in [WebSessionStore::Records, WebSessionStore::Redis] {
            let page = list_web_sessions(&reader, &exact_subject, store, "").await?;
            let has_any = !page.items.is_empty() || !page.next_page_token.is_empty();
            if has_any {
                matches.push(exact_subject.clone());
            }
        }
    }

    // Remove duplicates, and put the shortest names first.
    let sorted_matches: BTreeSet<_> =
        matches.iter().map(|subject| (subject.as_str().len(), subject.to_string())).collect();
    let has_more = sorted_matches.len() > SUBJECTS_MAX;
    let subjects = sorted_matches.into_iter().take(SUBJECTS_MAX).map(|(_, name)| name).collect();
    Ok(pb::FindSubjectsResponse { subjects, more: has_more })
}

/// Returns the spellings of `prefix` to search for, because the indexes are case-sensitive.
fn common_spellings(prefix: &str) -> BTreeSet<String> {
    let lowercase_prefix = prefix.trim().to_lowercase();
    let spellings = [
        prefix.to_owned(),
        prefix.trim().to_owned(),
        lowercase_prefix.to_uppercase(),
        capitalized(&lowercase_prefix),
        lowercase_prefix,
    ];
    BTreeSet::from(spellings)
}

pub(super) async fn list_logins(
    call: Call<pb::ListLoginsRequest>,
) -> MethodResult<pb::ListLoginsResponse> {
    let reader = TenantReader::open(&call, &call.request.tenant).await?;
    // An invalid subject fails only where it is used: families can be listed without a subject.
    let subject = parse_subject(&call.request.subject);
    let page_token = &call.request.page_token;

    let list = match call.request.kind() {
        LoginKind::Family if call.request.subject.is_empty() => {
            let (clients, gap) = select_clients(&reader).await?;
            let scan = NewestLogins::for_clients(
                &reader.tenant,
                &clients,
                reader.page_cursor(page_token)?,
            );
            Ok(pb::ListLoginsResponse { gap, ..list_families(&reader, scan).await? })
        }
        LoginKind::Family => {
            let scan = NewestLogins::for_subject(
                &reader.tenant,
                &subject?,
                reader.page_cursor(page_token)?,
            );
            list_families(&reader, scan).await
        }
        LoginKind::Session => list_sessions(&reader, &subject?, page_token).await,
        LoginKind::Record => {
            list_web_sessions(&reader, &subject?, WebSessionStore::Records, page_token).await
        }
        LoginKind::RedisKey => {
            list_web_sessions(&reader, &subject?, WebSessionStore::Redis, page_token).await
        }
        LoginKind::Unspecified => Err(Violation::new("kind", "is missing or unknown").into()),
    };

    let ownerless = reader.services.metrics.logins.ownerless(&reader.tenant);
    Ok(pb::ListLoginsResponse { ownerless: describe_ownerless(&ownerless), ..list? })
}

/// Builds the warning about logins that have no subject, or "" if there are none. `kinds` holds
/// their count for each record kind, sorted by descending count.
fn describe_ownerless(kinds: &[(RecordKind, u64)]) -> String {
    let Some(((kind, _), other_kinds)) = kinds.split_first() else { return String::new() };
    let total: u64 = kinds.iter().map(|(_, count)| count).sum();
    let logins = if total == 1 { "login" } else { "logins" };
    let others = if other_kinds.is_empty() { "" } else { " and others" };
    format!(
        "This tenant has {total} {logins} with no owner (record kind {kind}{others}). Jeton \
         can't find or end such logins by user. Set the option `subject` or `user` of the app's \
         adapter. Earlier logouts then apply to each login at its next use."
    )
}

/// Returns the clients whose logins are listed, and a notice if some clients are omitted.
async fn select_clients(reader: &TenantReader) -> Result<(Vec<ClientId>, String), Failure> {
    let query =
        reader.read_step(|rows, _| Ok(browse::clients(rows, &reader.tenant, CLIENTS_MAX + 1)?));
    let all_clients = query.await?;
    if all_clients.len() <= CLIENTS_MAX {
        return Ok((all_clients, String::new()));
    }

    let login_counts = reader.services.metrics.logins.for_tenant(&reader.tenant);
    let most_used = match login_counts {
        Some(counts) => counts.clients.into_iter().map(|(client, _)| client).collect(),
        None => all_clients,
    };
    Ok((most_used, format!("This list has only the logins of the {CLIENTS_MAX} most used apps.")))
}

async fn list_families(
    reader: &TenantReader,
    mut scan: NewestLogins,
) -> MethodResult<pb::ListLoginsResponse> {
    let query = reader.fill_page(|rows| {
        let (families, cursor) = scan.step(rows, reader.now, &reader.tenant)?;
        let mut summaries = Vec::new();
        for family in &families {
            summaries.push(reader.summarize_family(rows, family)?);
        }
        Ok((summaries, cursor))
    });
    let (items, next_page_token) = query.await?;
    Ok(pb::ListLoginsResponse { items, next_page_token, ..Default::default() })
}

async fn list_sessions(
    reader: &TenantReader,
    subject: &SubjectId,
    page_token: &str,
) -> MethodResult<pb::ListLoginsResponse> {
    let page_cursor = match page_token {
        "" => None,
        token => Some(SessionId::new(token).map_err(|_| invalid_page_token())?),
    };

    let query = reader.read_step(|rows, _| {
        let now = reader.now;
        let tenant = &reader.tenant;
        let limit = PAGE_ITEMS as u32;
        let include_ended = true;
        let page =
            read::sessions(rows, now, tenant, subject, page_cursor.as_ref(), limit, include_ended)?;
        let items = page
            .rows
            .iter()
            .map(|session| reader.summarize_session(rows, session))
            .collect::<Result<_, _>>()?;
        Ok(pb::ListLoginsResponse {
            items,
            next_page_token: string_or_empty(page.next),
            ..Default::default()
        })
    });
    query.await
}

/// Lists one page of a subject's web sessions. The page token is an offset into the whole list.
async fn list_web_sessions(
    reader: &TenantReader,
    subject: &SubjectId,
    store: WebSessionStore,
    page_token: &str,
) -> MethodResult<pb::ListLoginsResponse> {
    let mut session_offset = parse_page(page_token)?.unwrap_or(0);
    let mut list = pb::ListLoginsResponse::default();
    while list.items.len() < PAGE_ITEMS {
        if session_offset >= WEB_SESSIONS_MAX {
            list.gap =
                "This user has too many to list them all. A logout ends the others, too.".into();
            return Ok(list);
        }

        let query = reader.read_step(|rows, _| {
            let owner = (&reader.tenant, subject);
            let offset_and_limit = (session_offset, PAGE_ITEMS);
            let (sessions, more) =
                browse::web_sessions(rows, reader.now, owner, store, offset_and_limit)?;
            for session in sessions {
                list.items.push(reader.summarize_web_session(rows, subject.as_str(), session)?);
            }
            Ok(more)
        });
        let has_more = query.await?;
        if !has_more {
            return Ok(list);
        }
        session_offset += PAGE_ITEMS;
    }
    Ok(pb::ListLoginsResponse { next_page_token: session_offset.to_string(), ..list })
}

pub(super) async fn list_locks(
    call: Call<pb::ListLocksRequest>,
) -> MethodResult<pb::ListLocksResponse> {
    let page_token = &call.request.page_token;
    let page_cursor = match page_token.as_str() {
        "" => None,
        token => Some(LockName::new(token).map_err(|_| invalid_page_token())?),
    };

    let reader = TenantReader::open(&call, &call.request.tenant).await?;
    let tenant = &reader.tenant;
    // Read one extra lock to find out whether there is a next page.
    let limit = LOCKS_MAX + 1;
    let lock_rows = reader
        .read_step(|rows, meta| browse::locks(rows, meta, tenant, page_cursor.as_ref(), limit))
        .await?;

    // If the extra lock exists, the page token is the name of this page's last lock.
    let next_page_token = if lock_rows.len() > LOCKS_MAX {
        let (last_name, _) = &lock_rows[LOCKS_MAX - 1];
        last_name.to_string()
    } else {
        String::new()
    };
    let locks = lock_rows.into_iter().take(LOCKS_MAX).map(|(name, view)| pb::LockSummary {
        lock: name.to_string(),
        holder: string_or_empty(view.held.as_ref().map(|lease| &lease.holder)),
        fence: view.held.as_ref().map_or(0, |lease| lease.fence.0),
        remaining_ms: view.held.as_ref().map_or(0, |lease| lease.remaining.0),
        waiters: view.waiters,
    });
    Ok(pb::ListLocksResponse { locks: locks.collect(), next_page_token })
}
