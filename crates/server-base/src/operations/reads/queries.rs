//! Executes the queries: each function reads rows, and converts them into a response.
//!
//! These functions wait for no read barrier: the calling code must ensure that the state is fresh
//! enough. `rows` is a `RowReader`, which carries the tenant and the time. A *step* is one short
//! access to the state, and the state may change between the steps of an async function. A type
//! named `…View` is a stored item as a read returns it.

use std::sync::Arc;
use std::time::Duration;

use jeton_core::access::{Access, AccessClaims, forming};
use jeton_core::command::{
    Binding, Command, Criteria, Operation, PresentedRefreshToken, RecordName, RequestName,
    RevokeWhere, UpdateRecord,
};
use jeton_core::error::Error;
use jeton_core::ids::{
    ClientId, DurationMs, FamilyId, LockName, Mac, Position, RecordKind, RequestId, SessionId,
    TenantId, UnixMs,
};
use jeton_core::limits;
use jeton_core::read::{self, FamilyQuery, MatchCounter, MatchScope};
use jeton_core::reply::{
    FlightState, MatchCount, Page as RowPage, RecordPage, RecordView, Refusal, SessionView,
};
use jeton_core::tables::ReadTables;
use jeton_raft::Node;
use jeton_wire::answer::Page;
use jeton_wire::lock::{r#await, get_lock};
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::query::{
    ClientPageQuery, FamilyPageQuery, FlightQuery, RecordPageQuery, SessionPageQuery,
};
use jeton_wire::record::{find_records, get_record};
use jeton_wire::revocation::{check_access, get_revocation, revoke_where};
use jeton_wire::session::{get_session, list_session_clients, list_sessions};
use jeton_wire::token::count_families::{self, Count};
use jeton_wire::token::{get_family, list_families, validate};
use tokio::time::Instant;

use super::rows::{ROWS_PER_STEP, ReadError, RowReader};
use super::{PendingRead, ReadResult};
use crate::admission::Permit;
use crate::calls::local_state::read_state;
use crate::operations::lock_waiters::{FlightWaiter, WaitingCaller};
use crate::operations::mac_keys::{MacCheck, MacKeys};
use crate::operations::response_queue::ResponseQueue;
use crate::resources::random::random;

/// A presented token and, for a native token, its MAC. Queries verify the MAC first, so that a
/// caller without a genuine token can't learn which families exist.
type TokenWithMac<'a> = (&'a PresentedRefreshToken, Option<&'a Mac>);

pub(super) fn validate(
    rows: &RowReader<'_>,
    keys: &MacKeys,
    (token, mac): TokenWithMac<'_>,
    client: Option<&ClientId>,
    binding: &Binding,
) -> ReadResult {
    verify_token(rows, keys, token, mac)?;

    // An empty binding means that the resource server has no proof of possession to check.
    let binding = (*binding != Binding::default()).then_some(binding);
    let family = rows.read_rows(|tables, _| {
        read::validate(tables, rows.now, rows.tenant, token, client, binding)
    })?;
    Ok(Response::Validate(validate::encode_response(rows.read_mark, family)?))
}

pub(super) fn family(rows: &RowReader<'_>, id: FamilyId) -> ReadResult {
    let family = rows.read_rows(|tables, _| read::family(tables, rows.now, rows.tenant, id))?;
    Ok(Response::GetFamily(get_family::encode_response(rows.read_mark, family)?))
}

pub(super) fn family_by_token(
    rows: &RowReader<'_>,
    keys: &MacKeys,
    (token, mac): TokenWithMac<'_>,
) -> ReadResult {
    verify_token(rows, keys, token, mac)?;
    let family =
        rows.read_rows(|tables, _| read::family_by_token(tables, rows.now, rows.tenant, token))?;
    Ok(Response::GetFamily(get_family::encode_response(rows.read_mark, family)?))
}

/// Fails unless the presented token is genuine. This node has already caught up through a read
/// barrier, so it can refuse an unknown token without checking again.
fn verify_token(
    rows: &RowReader<'_>,
    keys: &MacKeys,
    token: &PresentedRefreshToken,
    mac: Option<&Mac>,
) -> Result<(), ReadError> {
    match keys.verify(rows.tenant, token, mac)? {
        MacCheck::Genuine => Ok(()),
        MacCheck::Forged => Err(Refusal::NotFound.into()),
        MacCheck::Unknown => Err(keys.unknown_token_refusal(rows.tenant)?.into()),
    }
}

/// The maximum number of access tokens that are checked in one step, during which no command is
/// applied. A step also ends when its work budget is spent, but most checks read only a few rows.
const CHECKS_PER_STEP: usize = 8;

pub(super) fn check_access(rows: &RowReader<'_>, tokens: &[AccessClaims]) -> ReadResult {
    let horizon = token_horizon_if_needed(rows, tokens)?;
    let verdicts = rows.read_rows(|tables, _| check_tokens(rows, tables, tokens, horizon))?;
    Ok(Response::CheckAccess(check_access::encode_response(rows.read_mark, verdicts)))
}

/// Returns the earliest issue time that an access token of this cluster can have
/// ([`Node::token_horizon`]). Skips that lookup and returns `None` if none of `tokens` was issued
/// before the cluster was formed.
fn token_horizon_if_needed(
    rows: &RowReader<'_>,
    tokens: &[AccessClaims],
) -> Result<Option<UnixMs>, ReadError> {
    let node = rows.reads.node;
    let formed_at = node.formed_at();
    if !tokens.iter().any(|token| forming::predates(&token.as_claims(), formed_at)) {
        return Ok(None);
    }

    Ok(Some(read_state(node, |tables, meta| node.token_horizon(tables, meta, rows.tenant))?))
}

/// Checks access tokens against the recorded revocations. `horizon` is the earliest issue time that
/// a token of this cluster can have. An older token with a position claim (`jpos`) is denied too,
/// because the cluster can't know whether it was revoked.
fn check_tokens(
    rows: &RowReader<'_>,
    tables: &dyn ReadTables,
    tokens: &[AccessClaims],
    horizon: Option<UnixMs>,
) -> Result<Vec<Access>, Error> {
    let mut verdicts = read::check_access(tables, rows.now, rows.tenant, tokens)?;

    let Some(horizon) = horizon else { return Ok(verdicts) };
    for (verdict, token) in verdicts.iter_mut().zip(tokens) {
        if *verdict == Access::Active && forming::predates(&token.as_claims(), horizon) {
            *verdict = forming::denial(horizon);
        }
    }
    Ok(verdicts)
}

/// Checks access tokens a few at a time, because no command can be applied while rows are being
/// read. Later tokens may be checked against a newer state than the read's consistency requires,
/// but never against an older state.
pub(super) async fn check_many(rows: RowReader<'_>, tokens: &[AccessClaims]) -> ReadResult {
    let horizon = token_horizon_if_needed(&rows, tokens)?;
    let mut verdicts = Vec::with_capacity(tokens.len());

    while verdicts.len() < tokens.len() {
        let step = rows.paced_step(|tables| {
            let mut step_verdicts = Vec::new();
            // Check one token at a time, and end the step once its work budget is spent.
            for token in tokens[verdicts.len()..].chunks(1).take(CHECKS_PER_STEP) {
                step_verdicts.extend(check_tokens(&rows, tables, token, horizon)?);
                if tables.is_spent() {
                    break;
                }
            }
            Ok(step_verdicts)
        });
        let step_verdicts = step.await?;
        verdicts.extend(step_verdicts);
        // Let other tasks run. This budget is tokio's, and is unrelated to the work budget.
        tokio::task::coop::consume_budget().await;
    }

    Ok(Response::CheckAccess(check_access::encode_response(rows.read_mark, verdicts)))
}

/// Maximum number of index rows that a count scans. Beyond that, the result is a lower bound.
const COUNT_SCAN_ROWS_MAX: u32 = 100_000;

pub(super) async fn list_family_page(rows: RowReader<'_>, request: &FamilyPageQuery) -> ReadResult {
    let FamilyPageQuery { query, after, families_max } = request;
    let page = rows.read_page(
        *after,
        *families_max,
        list_families::estimated_size,
        |tables, after, limit| {
            let family_batch = read::families(
                tables,
                rows.now,
                rows.tenant,
                query,
                after.copied(),
                limit as usize,
            )?;
            Ok(RowPage { rows: family_batch.families, next: family_batch.next })
        },
    );

    let RowPage { rows: families, next } = page.await?;
    let next = next.map(|after| list_families::encode_page_token(rows.tenant, query, after));
    let page = Page { rows: families, next };
    Ok(Response::ListFamilies(list_families::encode_response(rows.read_mark, page)?))
}

pub(super) async fn count_families(rows: RowReader<'_>, query: &FamilyQuery) -> ReadResult {
    let mut cursor = None;
    let mut family_count = 0;
    let mut scanned_rows = 0;

    let count = loop {
        let step = rows.next_step(|tables| {
            read::families(tables, rows.now, rows.tenant, query, cursor, ROWS_PER_STEP as usize)
        });
        let family_batch = step.await?;
        family_count += family_batch.families.len() as u64;
        scanned_rows += ROWS_PER_STEP;
        cursor = family_batch.next;

        let exact_max = limits::COUNT_EXACT_MAX;
        if family_count > exact_max {
            break Count { families: exact_max, at_least: true };
        }
        if cursor.is_none() || scanned_rows >= COUNT_SCAN_ROWS_MAX {
            break Count { families: family_count, at_least: cursor.is_some() };
        }
    };

    Ok(Response::CountFamilies(count_families::encode_response(rows.read_mark, count)))
}

pub(super) fn session(rows: &RowReader<'_>, id: &SessionId) -> ReadResult {
    let session = rows.read_rows(|tables, _| read::session(tables, rows.now, rows.tenant, id))?;
    Ok(Response::GetSession(get_session::encode_response(rows.read_mark, session)?))
}

pub(super) async fn list_session_page(
    rows: RowReader<'_>,
    request: &SessionPageQuery,
) -> ReadResult {
    let SessionPageQuery { subject, ended, after, rows_max } = request;
    let page = rows.read_page(after.clone(), *rows_max, session_bytes, |tables, after, limit| {
        read::sessions(tables, rows.now, rows.tenant, subject, after, limit, *ended)
    });
    Ok(Response::ListSessions(list_sessions::encode_response(rows.read_mark, page.await?)?))
}

pub(super) async fn session_clients(rows: RowReader<'_>, request: &ClientPageQuery) -> ReadResult {
    let ClientPageQuery { session, after, rows_max } = request;
    let size = |client: &ClientId| client.as_str().len();
    let page = rows.read_page(after.clone(), *rows_max, size, |tables, after, limit| {
        read::session_clients(tables, rows.now, rows.tenant, session, after, limit)
    });
    Ok(Response::ListSessionClients(list_session_clients::encode_response(
        rows.read_mark,
        page.await?,
    )))
}

/// Approximate size of an encoded session without its payload, in bytes.
fn session_bytes(view: &SessionView) -> usize {
    const SESSION_OVERHEAD_BYTES: usize = 256;
    const ATTRIBUTE_OVERHEAD_BYTES: usize = 8;

    let pairs = view
        .attributes
        .iter()
        .map(|(name, value)| name.len() + value.len() + ATTRIBUTE_OVERHEAD_BYTES);
    let device = view.device.as_ref().map_or(0, |device| device.as_str().len());
    let names = view.session.as_str().len() + view.subject.as_str().len() + device;
    SESSION_OVERHEAD_BYTES + names + pairs.sum::<usize>()
}

/// Timeout for the command that renews a record.
const RENEW_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn record(rows: &RowReader<'_>, kind: &RecordKind, name: &RecordName) -> ReadResult {
    let record = rows.read_rows(|tables, _| match name {
        RecordName::Key(key) => read::record(tables, rows.now, rows.tenant, kind, key),
        RecordName::Index(index) => read::newest_record(tables, rows.now, rows.tenant, kind, index),
    })?;

    if record.to_renew {
        renew(rows.reads.node, rows.tenant, &record);
    }
    Ok(Response::GetRecord(get_record::encode_response(rows.read_mark, record)))
}

/// Reads a record that a logout is about to delete, even if the record is suspended. This read
/// doesn't renew the record's idle lifetime.
pub(super) fn record_to_delete(
    rows: &RowReader<'_>,
    kind: &RecordKind,
    name: &RecordName,
) -> ReadResult {
    let record = rows.read_rows(|tables, _| match name {
        RecordName::Key(key) => read::record_to_delete(tables, rows.now, rows.tenant, kind, key),
        RecordName::Index(index) => {
            read::newest_record_to_delete(tables, rows.now, rows.tenant, kind, index)
        }
    })?;
    Ok(Response::GetRecord(get_record::encode_response(rows.read_mark, record)))
}

/// Submits a command that renews the idle lifetime of a record, without waiting for its reply. If
/// the command is lost, the next read of the record submits another.
fn renew(node: &Node, tenant: &TenantId, record: &RecordView) {
    let Ok(id) = random() else { return };
    let touch = UpdateRecord::touch(record.kind.clone(), record.key);
    let command = Command {
        tenant: Some(tenant.clone()),
        request: Some(RequestName { id: RequestId(id), age: DurationMs(0) }),
        operation: Operation::UpdateRecord(Box::new(touch)),
        caller: None,
    };
    Permit::internal().submit_and_forget(node, command, Instant::now() + RENEW_TIMEOUT);
}

pub(super) async fn list_record_page(rows: RowReader<'_>, request: &RecordPageQuery) -> ReadResult {
    let RecordPageQuery { kind, index, after, records_max, include_suspended } = request;
    let size = |record: &RecordView| record.value.len();
    let page = rows.read_page(*after, *records_max, size, |tables, after, limit| {
        let read_page = if *include_suspended { read::records_to_delete } else { read::records };
        let page = read_page(tables, rows.now, rows.tenant, kind, index, after, limit)?;
        Ok(RowPage { rows: page.records, next: page.next })
    });

    let RowPage { rows: records, next } = page.await?;
    Ok(Response::FindRecords(find_records::encode_response(
        rows.read_mark,
        RecordPage { records, next },
    )))
}

pub(super) fn read_lock(rows: &RowReader<'_>, name: &LockName) -> ReadResult {
    let lock = rows.read_rows(|tables, meta| read::lock(tables, meta, rows.tenant, name))?;
    Ok(Response::GetLock(get_lock::encode_response(rows.read_mark, &lock)))
}

/// Reads the result that a lock's holder has published (single flight). Returns `None` if the
/// holder is still working and the caller wants to wait.
pub(super) fn read_single_flight_result(
    rows: &RowReader<'_>,
    request: &FlightQuery,
) -> Option<ReadResult> {
    let FlightQuery { lock, after, wait } = request;
    let flight =
        rows.read_rows(|tables, meta| read::flight(tables, meta, rows.tenant, lock, *after));
    match flight {
        Ok(FlightState::Flying(_)) if wait.0 > 0 => None,
        Ok(flight) => Some(Ok(Response::Await(r#await::encode_response(rows.read_mark, flight)))),
        Err(error) => Some(Err(error)),
    }
}

/// Builds the entry for a caller that waits until a lock's holder publishes its result (single
/// flight).
pub(super) fn flight_waiter(
    pending: &PendingRead,
    request: &FlightQuery,
    queue: &Arc<ResponseQueue>,
) -> FlightWaiter {
    let deadline = Instant::now() + Duration::from_millis(request.wait.0);
    FlightWaiter {
        tenant: pending.read.tenant.clone(),
        query: request.clone(),
        caller: WaitingCaller::new(queue, pending.slot, deadline.min(pending.deadline)),
    }
}

pub(super) fn read_revocation(rows: &RowReader<'_>, position: Position) -> ReadResult {
    let revocation =
        rows.read_rows(|tables, _| read::revocation(tables, rows.now, rows.tenant, position))?;
    Ok(Response::GetRevocation(get_revocation::encode_response(rows.read_mark, &revocation)))
}

/// Counts what a revocation by criteria would revoke, without revoking it.
pub(super) async fn dry_run(rows: RowReader<'_>, request: &RevokeWhere) -> ReadResult {
    let match_count = finish_count(&rows, MatchCounter::dry_run(request.clone())).await?;
    Ok(Response::RevokeWhere(revoke_where::encode_dry_run_response(rows.read_mark, match_count)))
}

/// Counts everything that matches the criteria.
pub(crate) async fn count_matching(
    rows: &RowReader<'_>,
    criteria: Criteria,
    scope: MatchScope,
) -> Result<MatchCount, ReadError> {
    finish_count(rows, MatchCounter::new(criteria, scope)).await
}

async fn finish_count(
    rows: &RowReader<'_>,
    mut scan: MatchCounter,
) -> Result<MatchCount, ReadError> {
    loop {
        let step = rows.next_step(|tables| {
            scan.count_more(tables, rows.now, rows.tenant, ROWS_PER_STEP as usize)
        });
        if let Some(count) = step.await? {
            return Ok(count);
        }
    }
}
