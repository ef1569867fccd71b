//! Lists a tenant's current subjects, logins, sessions and locks.

use std::collections::BTreeSet;

use jeton_core::ids::{ClientId, LockName, SessionId, SubjectId};
use jeton_core::read;
use jeton_core::read::browse::{self, NameSearch, NewestLogins, WebSessionStore};
use jeton_wire::pb::admin_v1::{self as pb, LoginKind};
use jeton_wire::{Failure, Violation};

use super::reader::{PAGE_ITEMS, TenantReader, parse_page, parse_subject, wrong_page};
use super::summaries::{capitalized, text};
use crate::grpc::method_table::{Call, MethodResult};

const SUBJECTS_MAX: usize = 50;
const LOCKS_MAX: usize = 100;
/// Maximum number of clients whose indexes are merged to list the newest logins.
const CLIENTS_MAX: usize = 100;
/// Maximum number of listed web sessions per subject. Each page rescans all earlier pages.
const WEB_SESSIONS_MAX: usize = 1_000;

pub(super) async fn find_subjects(
    call: Call<pb::FindSubjectsRequest>,
) -> MethodResult<pb::FindSubjectsResponse> {
    let typed = &call.asked.prefix;
    if !typed.is_empty()
        && let Err(error) = SubjectId::new(typed)
    {
        return Err(Violation::new("prefix", error.to_string()).into());
    }
    let reader = TenantReader::open(&call, &call.asked.tenant).await?;
    let lower = typed.trim().to_lowercase();
    let spellings =
        [typed.clone(), typed.trim().to_owned(), lower.to_uppercase(), capitalized(&lower), lower];
    let mut found = Vec::new();
    for spelling in BTreeSet::from(spellings) {
        for mut search in NameSearch::of_subjects(&reader.tenant, &spelling) {
            let enough = found.len() + SUBJECTS_MAX + 1;
            while !search.is_done() && found.len() < enough {
                found.extend(reader.look(|rows, _| Ok(search.next_subject(rows)?)).await?);
            }
        }
        let Ok(whole) = SubjectId::new(&spelling) else { continue };
        for store in [WebSessionStore::Records, WebSessionStore::Redis] {
            let page = web_sessions(&reader, &whole, store, "").await?;
            let has_any = !page.items.is_empty() || !page.next_page_token.is_empty();
            found.extend(has_any.then(|| whole.clone()));
        }
    }
    let found: BTreeSet<_> = found.iter().map(|it| (it.as_str().len(), it.to_string())).collect();
    let more = found.len() > SUBJECTS_MAX;
    let subjects = found.into_iter().take(SUBJECTS_MAX).map(|(_, name)| name).collect();
    Ok(pb::FindSubjectsResponse { subjects, more })
}

pub(super) async fn list_logins(
    call: Call<pb::ListLoginsRequest>,
) -> MethodResult<pb::ListLoginsResponse> {
    let reader = TenantReader::open(&call, &call.asked.tenant).await?;
    let subject = parse_subject(&call.asked.subject);
    let page = &call.asked.page_token;
    match call.asked.kind() {
        LoginKind::Family if call.asked.subject.is_empty() => {
            let (clients, gap) = clients(&reader).await?;
            let walk = NewestLogins::of_clients(&reader.tenant, &clients, reader.before(page)?);
            Ok(pb::ListLoginsResponse { gap, ..families(&reader, walk).await? })
        }
        LoginKind::Family => {
            let walk = NewestLogins::of_subject(&reader.tenant, &subject?, reader.before(page)?);
            families(&reader, walk).await
        }
        LoginKind::Session => sessions(&reader, &subject?, page).await,
        LoginKind::Record => web_sessions(&reader, &subject?, WebSessionStore::Records, page).await,
        LoginKind::RedisKey => web_sessions(&reader, &subject?, WebSessionStore::Redis, page).await,
        LoginKind::Unspecified => Err(Violation::new("kind", "is missing or unknown").into()),
    }
}

/// Returns the clients whose logins are listed, and a notice if some clients are omitted.
async fn clients(reader: &TenantReader) -> Result<(Vec<ClientId>, String), Failure> {
    let all = reader.look(|rows, _| Ok(browse::clients(rows, &reader.tenant, CLIENTS_MAX + 1)?));
    let all = all.await?;
    if all.len() <= CLIENTS_MAX {
        return Ok((all, String::new()));
    }
    let counted = reader.services.metrics.logins.of(&reader.tenant);
    let largest = counted.map_or(all, |it| it.clients.into_iter().map(|it| it.0).collect());
    Ok((largest, format!("This list has only the logins of the {CLIENTS_MAX} most used apps.")))
}

async fn families(
    reader: &TenantReader,
    mut walk: NewestLogins,
) -> MethodResult<pb::ListLoginsResponse> {
    let page = reader.newest(|rows| {
        let (found, rest) = walk.step(rows, reader.now, &reader.tenant)?;
        Ok((found.iter().map(|it| reader.family(rows, it)).collect::<Result<_, _>>()?, rest))
    });
    let (items, next_page_token) = page.await?;
    Ok(pb::ListLoginsResponse { items, next_page_token, gap: String::new() })
}

async fn sessions(
    reader: &TenantReader,
    subject: &SubjectId,
    page: &str,
) -> MethodResult<pb::ListLoginsResponse> {
    let after = (!page.is_empty()).then(|| SessionId::new(page)).transpose();
    let after = after.map_err(|_| wrong_page())?;
    let page = reader.look(|rows, _| {
        let now = reader.now;
        let id = &reader.tenant;
        let most = PAGE_ITEMS as u32;
        let page = read::sessions(rows, now, id, subject, after.as_ref(), most, true)?;
        let items =
            page.rows.iter().map(|it| reader.session(rows, it)).collect::<Result<_, _>>()?;
        Ok(pb::ListLoginsResponse { items, next_page_token: text(page.next), gap: String::new() })
    });
    page.await
}

async fn web_sessions(
    reader: &TenantReader,
    subject: &SubjectId,
    store: WebSessionStore,
    page: &str,
) -> MethodResult<pb::ListLoginsResponse> {
    let mut skipped = parse_page(page)?.unwrap_or(0);
    let mut list = pb::ListLoginsResponse::default();
    while list.items.len() < PAGE_ITEMS {
        if skipped >= WEB_SESSIONS_MAX {
            list.gap =
                "This user has too many to list them all. A logout ends the others, too.".into();
            return Ok(list);
        }
        let more = reader.look(|rows, _| {
            let whose = (&reader.tenant, subject);
            let range = (skipped, PAGE_ITEMS);
            let (found, more) = browse::web_sessions(rows, reader.now, whose, store, range)?;
            for session in found {
                list.items.push(reader.web_session(rows, subject.as_str(), session)?);
            }
            Ok(more)
        });
        if !more.await? {
            return Ok(list);
        }
        skipped += PAGE_ITEMS;
    }
    Ok(pb::ListLoginsResponse { next_page_token: skipped.to_string(), ..list })
}

pub(super) async fn list_locks(
    call: Call<pb::ListLocksRequest>,
) -> MethodResult<pb::ListLocksResponse> {
    let page = &call.asked.page_token;
    let after = (!page.is_empty()).then(|| LockName::new(page)).transpose();
    let after = after.map_err(|_| wrong_page())?;
    let reader = TenantReader::open(&call, &call.asked.tenant).await?;
    let id = &reader.tenant;
    let most = LOCKS_MAX + 1;
    let found =
        reader.look(|rows, meta| browse::locks(rows, meta, id, after.as_ref(), most)).await?;
    let next_page_token = text(found.get(LOCKS_MAX).map(|_| &found[LOCKS_MAX - 1].0));
    let locks = found.into_iter().take(LOCKS_MAX).map(|(name, view)| pb::LockSummary {
        lock: name.to_string(),
        holder: text(view.held.as_ref().map(|it| &it.holder)),
        fence: view.held.as_ref().map_or(0, |it| it.fence.0),
        remaining_ms: view.held.as_ref().map_or(0, |it| it.remaining.0),
        waiters: view.waiters,
    });
    Ok(pb::ListLocksResponse { locks: locks.collect(), next_page_token })
}
