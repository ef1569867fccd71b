//! The sweep of a predicate: marks every matching row as revoked, in limited steps.
//!
//! A *predicate* revokes by criteria such as an address range. It applies at once, because every
//! read compares logins with it. The sweep stores the result in the rows, so that these comparisons
//! can stop. One *pass* scans in three stages: families, sessions, and login records.
//!
//! The oldest predicate of a tenant is swept first. If it needs a full scan, the same pass also
//! serves all other predicates that are active when the pass begins. A burst of 64 predicates
//! therefore needs two passes, not 64. A row that several predicates match is marked with the
//! oldest of them, which is also the one that replies report.
//!
//! A cursor is enough to resume a pass: the order of the rows never changes, and rows that are
//! added meanwhile can't match. Each step is one log entry, so its changes and its cursor are
//! stored atomically.
//!
//! After the pass, logins are no longer compared with its predicates. The predicates' rows are kept
//! for [`limits::RETENTION`].

use bytes::Bytes;

use super::predicate::{self, Predicate, Stage};
use super::{ended, outliving, record_tokens, report};
use crate::codec::{decode_row, encode};
use crate::command::{Criteria, SweepRevocation};
use crate::context::level::Level;
use crate::context::subject_index::NameDigest;
use crate::context::{Context, expiry, subject_index};
use crate::error::ApplyResult;
use crate::family::{self, FamilyRow};
use crate::ids::{FamilyId, Position, SessionId, SubjectId, TenantId, UnixMs};
use crate::record::RecordRow;
use crate::reply::{EventKind, Success};
use crate::rows::keys::{self, SessionIndex, kind};
use crate::session::{self, SessionRow};
use crate::tables::{ReadTables, RowsResult};
use crate::tenant::{self, Tenant, TenantRow, TenantRows};
use crate::{limits, revocation};

/// The number of rows read per batch. Rows may be large, and the budget may run out mid-batch.
const SCAN_BATCH_ROWS: usize = 64;

/// Selects which rows to scan for the logins that a predicate may match: all rows, or a range of an
/// index.
pub(crate) enum CandidateSource {
    /// All rows of the tenant.
    All,
    /// Scan only the logins whose index entries start with this key prefix.
    Index(Vec<u8>),
}

impl CandidateSource {
    /// Selects the narrowest family index for the criteria, or all families.
    pub(crate) fn for_families(tenant_id: &TenantId, matching: &Criteria) -> Self {
        family::index::most_selective(tenant_id, matching.keys()).map_or(Self::All, Self::Index)
    }

    /// Selects the subject's session index if the criteria name a subject, or else all sessions.
    pub(crate) fn for_sessions(tenant_id: &TenantId, matching: &Criteria) -> Self {
        let subject = matching.subject.as_ref().map(SubjectId::as_str);
        let index = |name| keys::session_index(tenant_id, SessionIndex::BySubject, name);
        subject.map_or(Self::All, |name| Self::Index(index(name)))
    }

    /// Selects the subject's records if the criteria name a subject, or else all records that
    /// predicates can match.
    pub(crate) fn for_login_records(tenant_id: &TenantId, matching: &Criteria) -> Self {
        let subject = matching.subject.as_ref().map(NameDigest::from_subject);
        let name = subject.unwrap_or(NameDigest::LOGIN_RECORDS);
        Self::Index(keys::subject::entries(tenant_id, name, kind::RECORD))
    }

    /// Returns the range of row keys that remains to be scanned after the cursor `after`. For a
    /// scan without an index, `kind` selects families, sessions or records.
    pub(crate) fn range(
        &self,
        tenant_id: &TenantId,
        kind: u8,
        after: Option<&Vec<u8>>,
    ) -> (Vec<u8>, Vec<u8>) {
        let (from, to) = match self {
            Self::All => keys::tenant_range(kind, tenant_id),
            Self::Index(prefix) => keys::range(prefix.clone()),
        };
        (after.map_or(from, |after| keys::successor(after)), to)
    }

    /// Parses the family id from a scanned row key. If the key is an index entry, also returns the
    /// position at which the family was created.
    pub(crate) fn family(&self, key: &[u8]) -> Option<(FamilyId, Option<Position>)> {
        match self {
            Self::All => keys::parse_family(key).map(|(_, family)| (family, None)),
            Self::Index(_) => {
                keys::index_target(key).map(|(created, family)| (family, Some(created)))
            }
        }
    }

    /// Returns the row key of the record that a scanned key refers to.
    pub(crate) fn record<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        match self {
            Self::All => key,
            // The prefix ends with the first byte of the record's row key.
            Self::Index(prefix) => &key[prefix.len() - 1..],
        }
    }

    /// Parses the session id from a scanned row key.
    pub(crate) fn session(&self, key: &[u8]) -> Option<SessionId> {
        match self {
            Self::All => keys::parse_session(key),
            Self::Index(prefix) => SessionId::new(keys::parse_session_entry(prefix, key)?).ok(),
        }
    }

    /// Returns the login's row under `key`. In a full scan, `scanned_value` already is that row.
    /// After an index scan, the row must be read.
    fn row(
        &self,
        tables: &dyn ReadTables,
        key: &[u8],
        scanned_value: &Bytes,
    ) -> RowsResult<Option<Bytes>> {
        match self {
            Self::All => Ok(Some(scanned_value.clone())),
            Self::Index(_) => tables.get(key),
        }
    }
}

/// Returns whether the criteria can match any session. Criteria that name an OAuth client can't,
/// because a session doesn't belong to one client.
pub(crate) fn can_match_sessions(matching: &Criteria) -> bool {
    matching.client.is_none()
}

/// Applies `SweepRevocation`: performs one step of the tenant's reports, or of the sweep of its
/// oldest active predicate. Does nothing if the command names any other predicate.
pub(crate) fn sweep(ctx: &mut Context<'_>, command: &SweepRevocation) -> ApplyResult {
    let rows_max = command.rows_max.clamp(1, limits::SWEEP_ROWS_MAX);
    if command.revocation == report::SWEEP_SENTINEL && ctx.level >= Level::OF_COMPLETE_FEED {
        return report::sweep(ctx, &command.tenant, rows_max);
    }

    let empty_result = Success::Swept { visited: 0, reclaimed: 0, more: false };
    let Some(tenant) = ctx.tenant(&command.tenant)? else { return Ok(empty_result) };
    if tenant.active_predicates.first().is_none_or(|oldest| oldest.position != command.revocation) {
        return Ok(empty_result);
    }

    Ok(step(ctx, &tenant, command.revocation, rows_max)?)
}

/// A predicate that takes part in a sweep pass, together with its stored row.
struct SweptPredicate {
    key: Vec<u8>,
    /// The predicate's row before any change.
    old_row: Bytes,
    predicate: Predicate,
}

/// The predicates that the sweep processes together in one pass over the rows, oldest first. A pass
/// over all of a tenant's logins includes every predicate that was active when the pass started.
struct SweepPass {
    members: Vec<SweptPredicate>,
}

impl SweepPass {
    fn load(rows: TenantRows<'_>, oldest: Position) -> RowsResult<Option<Self>> {
        let mut swept_predicates: Vec<SweptPredicate> = Vec::new();
        for active in &rows.tenant.active_predicates {
            let key = keys::predicate(rows.id(), active.position);
            let Some(old_row) = rows.tables.get(&key)? else { continue };
            let predicate = decode_row(&old_row)?;
            swept_predicates.push(SweptPredicate { key, old_row, predicate });
        }
        let Some(SweptPredicate { predicate: first, .. }) = swept_predicates.first() else {
            return Ok(None);
        };

        // Newer predicates join the oldest predicate's pass only if the pass scans all families,
        // and only at the start of the pass. A predicate's `sweep_pass` identifies the pass that it
        // has joined, by the position of the pass's oldest predicate.
        let is_starting = first.sweep_pass.is_none();
        let is_full_scan = matches!(
            CandidateSource::for_families(rows.id(), &first.matching),
            CandidateSource::All
        );
        swept_predicates.retain(|SweptPredicate { predicate, .. }| {
            let shares_pass = is_full_scan && (is_starting || predicate.sweep_pass == Some(oldest));
            shares_pass || predicate.position == oldest
        });

        for member in &mut swept_predicates {
            member.predicate.sweep_pass = Some(oldest);
        }
        Ok(Some(Self { members: swept_predicates }))
    }

    /// Returns the oldest predicate of this pass. Its criteria determine which rows the pass scans.
    fn oldest_predicate(&mut self) -> &mut Predicate {
        &mut self.members[0].predicate
    }

    /// Returns the predicate with this log position, or `None` if it is not part of this pass. In
    /// that case its own pass marks the rows that it matches.
    fn predicate_at(&mut self, position: Position) -> Option<&mut Predicate> {
        let mut predicates = self.members.iter_mut().map(|member| &mut member.predicate);
        predicates.find(|predicate| predicate.position == position)
    }

    fn record_scanned(&mut self, rows: usize) {
        for member in &mut self.members {
            member.predicate.progress.looked += rows as u64;
        }
    }

    /// Moves the cursor to the start of the next stage that this pass needs.
    fn begin_next_stage(&mut self, level: Level) {
        let needs_session_stage =
            self.members.iter().any(|member| can_match_sessions(&member.predicate.matching));
        let oldest_predicate = self.oldest_predicate();
        oldest_predicate.stage = match oldest_predicate.stage {
            Stage::Families if needs_session_stage => Stage::Sessions,
            Stage::Families | Stage::Sessions if level >= Level::OF_LOGIN_RECORDS => Stage::Records,
            _ => Stage::Done,
        };
        oldest_predicate.after = None;
    }
}

/// Continues the sweep of the predicate at the position `revocation` for up to `rows_max` rows.
/// Returns the command's reply, in which `reclaimed` is the number of rows marked as revoked.
fn step(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    revocation: Position,
    rows_max: u32,
) -> RowsResult<Success> {
    let Some(mut pass) = SweepPass::load(ctx.tenant_rows(tenant), revocation)? else {
        return Ok(Success::Swept { visited: 0, reclaimed: 0, more: false });
    };

    let mut remaining_rows = rows_max as usize;
    let mut revoked_count = 0;
    while remaining_rows > 0
        && pass.oldest_predicate().stage != Stage::Done
        && !ctx.tables.is_spent()
    {
        let batch_size = remaining_rows.min(SCAN_BATCH_ROWS);
        let (scanned, matched) = sweep_rows(ctx, tenant, &mut pass, batch_size)?;
        pass.record_scanned(scanned);
        revoked_count += matched;

        // If the batch was not full although the budget is not exhausted, the current stage has no
        // more rows.
        if scanned < batch_size && !ctx.tables.is_spent() {
            pass.begin_next_stage(ctx.level);
        }
        remaining_rows -= scanned;
    }

    let done = pass.oldest_predicate().stage == Stage::Done;
    if done {
        finish_pass(ctx, tenant, pass)?;
    } else {
        for SweptPredicate { key, old_row, predicate } in pass.members {
            ctx.put(key, Some(&old_row), encode(&predicate));
        }
    }
    let visited = rows_max - remaining_rows as u32;
    Ok(Success::Swept { visited, reclaimed: revoked_count, more: !done })
}

/// Deactivates the predicates of a finished pass. Their results can be queried for another
/// [`limits::RETENTION`].
fn finish_pass(ctx: &mut Context<'_>, tenant: &Tenant, pass: SweepPass) -> RowsResult<()> {
    let predicates = tenant.predicates.saturating_sub(pass.members.len() as u16);
    for SweptPredicate { key, old_row, mut predicate } in pass.members {
        ctx.delete(&key, &old_row);
        predicate.stage = Stage::Done;
        predicate.progress.done_at = Some(ctx.now);
        let finished_key = keys::revocation(&tenant.id, predicate.position);
        subject_index::update(ctx, &finished_key, &[], predicate.name().as_slice())?;
        expiry::write(ctx, finished_key, &predicate, predicate.forgotten_at())?;

        let revocation = predicate.position;
        let progress = predicate.progress;
        let no_family = None;
        ctx.event(&tenant.id, no_family, EventKind::PredicateSwept { revocation, progress });
    }

    tenant::store(ctx, &tenant.id, &TenantRow { predicates, ..tenant.row.clone() })
}

/// Visits the next rows of the current stage, until the budget runs out. Returns how many it
/// visited, and how many of them matched.
fn sweep_rows(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    pass: &mut SweepPass,
    rows_max: usize,
) -> RowsResult<(usize, u32)> {
    let tenant_id = &tenant.id;
    let oldest_predicate = pass.oldest_predicate();
    let (source, kind) = match oldest_predicate.stage {
        Stage::Records => (
            CandidateSource::for_login_records(tenant_id, &oldest_predicate.matching),
            kind::RECORD,
        ),
        Stage::Families => {
            (CandidateSource::for_families(tenant_id, &oldest_predicate.matching), kind::FAMILY)
        }
        _ => (CandidateSource::for_sessions(tenant_id, &oldest_predicate.matching), kind::SESSION),
    };
    let (from, to) = source.range(tenant_id, kind, oldest_predicate.after.as_ref());
    let rows = ctx.tables.scan(&from, &to, rows_max)?;

    let mut scanned_count = 0;
    let mut revoked_count = 0;
    for (key, scanned_value) in &rows {
        let was_revoked = match kind {
            kind::FAMILY => mark_family(ctx, tenant, pass, &source, key, scanned_value)?,
            kind::RECORD => mark_record(ctx, tenant, pass, source.record(key))?,
            _ => mark_session(ctx, tenant, pass, &source, key, scanned_value)?,
        };
        if was_revoked {
            revoked_count += 1;
        }
        scanned_count += 1;
        if ctx.tables.is_spent() {
            break;
        }
    }

    if let Some((key, _)) = rows[..scanned_count].last() {
        pass.oldest_predicate().after = Some(key.to_vec());
    }
    Ok((scanned_count, revoked_count))
}

/// Returns whether the sweep can skip a login, because its retention has ended and none of its
/// access tokens can still be valid.
fn is_forgotten(ctx: &Context<'_>, tenant: &Tenant, retention_end: UnixMs) -> RowsResult<bool> {
    Ok(ctx.now >= retention_end && outliving::revocable_rows(ctx, tenant)?.now >= retention_end)
}

/// Marks a family's row as revoked if a predicate matches. Returns whether it did.
fn mark_family(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    pass: &mut SweepPass,
    source: &CandidateSource,
    key: &[u8],
    scanned_value: &Bytes,
) -> RowsResult<bool> {
    let tenant_id = &tenant.id;
    let Some((family, created)) = source.family(key) else { return Ok(false) };
    let key = keys::family(tenant_id, family);
    let Some(bytes) = source.row(ctx.tables, &key, scanned_value)? else { return Ok(false) };
    let mut row = FamilyRow::decode(&bytes)?;

    // A newer family may have reused the id. That family has its own index entry. Also skip a row
    // that is already marked as revoked.
    let is_id_reused = created.is_some_and(|created| created != row.created);
    if is_id_reused
        || row.own_revocation.is_some()
        || is_forgotten(ctx, tenant, row.forgotten_at())?
    {
        return Ok(false);
    }

    let matching_revocation =
        predicate::find_active_match(tenant, &row.matched_fields(), &row.roots(family));
    let Some(revoked_by) = matching_revocation else { return Ok(false) };
    let Some(predicate) = pass.predicate_at(revoked_by.position) else { return Ok(false) };
    predicate.progress.families += 1;

    // Avoid a redundant event for stream receivers if the family had already ended.
    if ended::has_streams(ctx, tenant_id)? {
        let existing_revocation = family::find_revocation(ctx.tenant_rows(tenant), family)?;
        let earlier_revocation = existing_revocation
            .filter(|earlier_revocation| earlier_revocation.position < revoked_by.position);
        let tokens_expired = tenant.tokens_expired_at(row.idle_expires_at) <= revoked_by.at;
        if earlier_revocation.is_some() || tokens_expired {
            ended::record_already_notified(ctx, tenant_id);
        }
    }

    let cause = revoked_by.cause;
    row.mark_revoked(revoked_by);
    ctx.put(key, Some(&bytes), row.encode());
    ctx.event(tenant_id, Some(family), EventKind::FamilyRevoked { cause });
    Ok(true)
}

/// Marks a session's row as ended if a predicate matches. Returns whether it did.
fn mark_session(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    pass: &mut SweepPass,
    source: &CandidateSource,
    key: &[u8],
    scanned_value: &Bytes,
) -> RowsResult<bool> {
    let tenant_id = &tenant.id;
    let Some(session) = source.session(key) else { return Ok(false) };
    let key = keys::session(tenant_id, &session);
    let Some(bytes) = source.row(ctx.tables, &key, scanned_value)? else { return Ok(false) };
    let mut row: SessionRow = decode_row(&bytes)?;
    if row.own_revocation.is_some() || is_forgotten(ctx, tenant, row.forgotten_at())? {
        return Ok(false);
    }

    let matching_revocation =
        predicate::find_active_match(tenant, &row.matched_fields(&session), &row.roots(&session));
    let Some(revoked_by) = matching_revocation else { return Ok(false) };
    let Some(predicate) = pass.predicate_at(revoked_by.position) else { return Ok(false) };
    predicate.progress.sessions += 1;

    // Avoid a redundant event for stream receivers if the session had already ended.
    if ended::has_streams(ctx, tenant_id)? {
        let rows = ctx.tenant_rows(tenant);
        let existing_revocation = session::permanent_revocation(rows, &session, row.created)?;
        let earlier_revocation = existing_revocation
            .filter(|earlier_revocation| earlier_revocation.position < revoked_by.position);
        let tokens_expired = tenant.tokens_expired_at(row.idle_expires_at) <= revoked_by.at;
        if let Some(earlier) = earlier_revocation {
            // Whether the earlier revocation already sends the session's clients their logouts.
            let clients_know = ctx.level >= Level::OF_COMPLETE_FEED
                || revocation::names_session_or_subject(rows, &row.roots(&session), &earlier)?;
            ended::record_already_ended(ctx, tenant_id, clients_know);
        } else if tokens_expired {
            ended::record_already_notified(ctx, tenant_id);
        }
    }

    row.own_revocation = Some(revoked_by);
    ctx.put(key, Some(&bytes), encode(&row));
    let subject = row.subject;
    let no_family = None;
    ctx.event(tenant_id, no_family, EventKind::SessionEnded { session, subject });
    Ok(true)
}

/// Marks a login record as revoked if a predicate matches. Returns whether it did.
fn mark_record(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    pass: &mut SweepPass,
    key: &[u8],
) -> RowsResult<bool> {
    let Some(bytes) = ctx.tables.get(key)? else { return Ok(false) };
    let mut row: RecordRow = decode_row(&bytes)?;
    let Some(revoked_by) = row.revoking_predicate(tenant) else { return Ok(false) };
    let Some(mark) = row.login.as_mut().filter(|mark| mark.revoked.is_none()) else {
        return Ok(false);
    };
    let Some(predicate) = pass.predicate_at(revoked_by.position) else { return Ok(false) };
    // The progress counts login records as sessions.
    predicate.progress.sessions += 1;

    // No index entry depends on this field.
    mark.revoked = Some(revoked_by.clone());
    ctx.put(key.to_vec(), Some(&bytes), encode(&row));
    record_tokens::deny(ctx, tenant, &row, &revoked_by)?;
    Ok(true)
}
