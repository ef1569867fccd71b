//! Queries for a revocation's status, and for the number of logins that it matches.
//!
//! A revocation is identified by its position in the log. It is either a *cutoff*, which names a
//! subject, client, device or session (or none, for the whole tenant), or a *predicate*, which has
//! other criteria, such as an address range.
//!
//! *View* here means the result of a query, not a resource server's local copy of the revocations.

use super::predicate::{Predicate, matches_now};
use super::spared::SparedLogins;
use super::sweep::{CandidateSource, can_match_sessions};
use super::{cutoff_mask, replaced, report, resolve_created_before};
use crate::codec::read_row;
use crate::command::{Criteria, Except};
use crate::error::Error;
use crate::family::{self, index};
use crate::ids::{Position, TenantId, UnixMs};
use crate::reply::{MatchCount, Refusal, RevocationView, RevokedBy};
use crate::revocation::feed::{self, Change};
use crate::revocation::liveness::Liveness;
use crate::revocation::roots::Roots;
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, RowsResult, TablesError};
use crate::tenant::{Tenant, TenantRows};
use crate::{limits, session};

/// The maximum number of index entries to read when estimating how many families a revocation could
/// match.
const INDEX_COUNTED_MAX: usize = 100_000;

/// Returns the status of the [`crate::command::Operation::RevokeWhere`] at the position
/// `revocation`. The status is available for at least [`limits::RETENTION`] after a cutoff was
/// created, or after a predicate's sweep finished.
///
/// # Errors
/// Returns [`Refusal::TenantUnknown`], [`Refusal::NotFound`], or a storage error.
pub fn revocation(
    tables: &dyn ReadTables,
    now: UnixMs,
    tenant: &TenantId,
    revocation: Position,
) -> Result<RevocationView, Error> {
    Tenant::require(tables, tenant)?;
    let active_predicate = read_row(tables, &keys::predicate(tenant, revocation))?;
    if let Some(active) = active_predicate.map(Predicate::view) {
        return Ok(active);
    }

    let finished_predicate: Option<Predicate> =
        read_row(tables, &keys::revocation(tenant, revocation))?;
    if let Some(finished) = finished_predicate {
        if now >= finished.forgotten_at() {
            return Err(Refusal::NotFound.into());
        }
        return Ok(finished.view());
    }

    Ok(cutoff_view(tables, now, tenant, revocation)?.ok_or(Refusal::NotFound)?)
}

/// Builds the status of the cutoff at the position `revocation` from its feed entry. Returns `None`
/// if there is no such cutoff, or if the entry has expired.
fn cutoff_view(
    tables: &dyn ReadTables,
    now: UnixMs,
    tenant_id: &TenantId,
    revocation: Position,
) -> RowsResult<Option<RevocationView>> {
    // `feed::entries` starts after the given position.
    let previous_position = Position(revocation.0.saturating_sub(1));
    let feed_entries = feed::entries(tables, tenant_id, previous_position, 1)?;
    let Some(entry) = feed_entries.into_iter().find(|entry| entry.position == revocation) else {
        return Ok(None);
    };
    if now >= entry.ends_at() {
        return Ok(None);
    }

    for change in entry.changes {
        let Change::Cutoff { subject, client, device, session, except } = change else { continue };
        let matching = Criteria { subject, client, device, session, ..Criteria::default() };

        // The feed doesn't contain the reason, so read it from the cutoff's row.
        let root_names = matching.keys();
        let newest_cutoff =
            read_row(tables, &keys::cutoff(tenant_id, cutoff_mask(root_names), root_names))?;
        let row = match newest_cutoff {
            Some(newest) => replaced::find_at(tables, tenant_id, newest, revocation)?,
            None => None,
        };
        return Ok(Some(RevocationView {
            revocation,
            at: entry.at,
            matching,
            kept: except,
            reason: row.and_then(|row| row.reason),
            sweep: None,
        }));
    }
    Ok(None)
}

/// A tenant's pending background work for revocations: a predicate's sweep, or unfinished reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueSweep {
    /// The predicate's tenant.
    pub tenant: TenantId,
    /// The position of the predicate to sweep next, which is the tenant's oldest active predicate.
    /// Zero if the tenant has no active predicate, but has an unfinished scan that adds ended
    /// logins to the revocation feed.
    pub revocation: Position,
    /// Whether the tenant has at least [`limits::PREDICATES_HIGH_WATERMARK`] active predicates,
    /// which is close to the maximum. At the maximum, new predicates are refused until a sweep
    /// finishes.
    pub crowded: bool,
}

/// Returns the next pending revocation sweep. Tenants take turns: the search starts with the tenant
/// that follows `after`, and wraps around.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn next_revocation_sweep(
    tables: &dyn ReadTables,
    after: Option<&TenantId>,
) -> Result<Option<DueSweep>, TablesError> {
    // The second iteration wraps around to the first tenant.
    for after in [after, None] {
        let first_key = |kind| -> RowsResult<_> {
            let (from, to) = keys::revocation::range_after_tenant(kind, after);
            Ok(tables.scan(&from, &to, 1)?.pop().map(|(key, _)| key))
        };
        let predicate =
            first_key(kind::PREDICATE)?.and_then(|key| keys::revocation::parse_active(&key));
        let report_tenant = first_key(kind::REPORT)?.and_then(|key| keys::parse_tenant(&key));
        let due_sweeps = predicate
            .into_iter()
            .chain(report_tenant.map(|tenant_id| (tenant_id, report::SWEEP_SENTINEL)));
        let Some((tenant, revocation)) =
            due_sweeps.min_by_key(|(tenant_id, _)| keys::tenant(tenant_id))
        else {
            continue;
        };

        let (from, to) = keys::tenant_range(kind::PREDICATE, &tenant);
        let active_count = tables.scan(&from, &to, limits::PREDICATES_HIGH_WATERMARK)?.len();
        let crowded = active_count >= limits::PREDICATES_HIGH_WATERMARK;
        return Ok(Some(DueSweep { tenant, revocation, crowded }));
    }
    Ok(None)
}

/// Returns the time since which the revocation sweep `due` has been pending.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn sweep_due_since(tables: &dyn ReadTables, due: &DueSweep) -> RowsResult<Option<UnixMs>> {
    if due.revocation == report::SWEEP_SENTINEL {
        return report::views_pending_since(tables, &due.tenant);
    }
    let predicate = read_row::<Predicate>(tables, &keys::predicate(&due.tenant, due.revocation))?;
    Ok(predicate.map(|predicate| predicate.at))
}

/// Selects whether to count the logins that a proposed revocation would end, or the logins that an
/// applied revocation has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MatchScope {
    /// Counts the logins that a revocation with these exceptions would revoke now. These are the
    /// active or suspended logins whose own fields match the criteria.
    Proposed(Except),
    /// Counts the logins whose own fields match the criteria, and whose first revocation was the
    /// one at this position. The count stays the same until the sweep removes their rows.
    Applied(Position),
}

/// Counts the logins that match a revocation, in several steps: first families, then sessions. It
/// visits at most [`limits::COUNT_EXACT_MAX`] rows in each stage; beyond that the count is inexact.
#[derive(Debug, Clone)]
pub(crate) struct LoginMatchCounter {
    /// The criteria. Once the count has begun, their time is on the cluster's clock.
    pub(crate) matching: Criteria,
    scope: MatchScope,
    has_begun: bool,
    /// The exceptions of a proposed revocation, which the first step resolves.
    spared: Option<SparedLogins>,
    in_session_stage: bool,
    /// The cursor: the last row key that the current stage has visited.
    after: Option<Vec<u8>>,
    /// The number of visited families, or of visited sessions in the second stage.
    scanned_count: u64,
    /// The number of matches in the current stage.
    matched_count: u64,
    /// The results of the finished stages.
    count: MatchCount,
}

impl LoginMatchCounter {
    /// Creates a counter that has not visited any row.
    pub(crate) fn new(matching: Criteria, scope: MatchScope) -> Self {
        let count = MatchCount { exact: true, ..MatchCount::default() };
        let spared = None;
        let after = None;
        Self {
            matching,
            scope,
            has_begun: false,
            spared,
            in_session_stage: false,
            after,
            scanned_count: 0,
            matched_count: 0,
            count,
        }
    }

    /// Visits up to `rows_max` more rows. Returns the count once it is complete.
    ///
    /// # Errors
    /// Returns [`Refusal::TenantUnknown`], a storage error, or the refusal that
    /// [`crate::command::Operation::RevokeWhere`] would return for these criteria.
    pub(crate) fn count_more(
        &mut self,
        tables: &dyn ReadTables,
        now: UnixMs,
        tenant: &TenantId,
        rows_max: usize,
    ) -> Result<Option<MatchCount>, Error> {
        let loaded_tenant = Tenant::require(tables, tenant)?;
        let rows = loaded_tenant.rows(tables, now);

        // On the first call, validate a proposed revocation, and resolve its time and exceptions.
        if !self.has_begun {
            if let MatchScope::Proposed(except) = &self.scope {
                self.matching.check()?;
                except.check()?;
            }
            self.matching = resolve_created_before(rows, &self.matching)?;
            if let MatchScope::Proposed(except) = &self.scope {
                self.spared = Some(SparedLogins::resolve(rows, &self.matching, except)?);
            }
            self.has_begun = true;
        }

        let remaining_rows = limits::COUNT_EXACT_MAX - self.scanned_count;
        let rows_max =
            rows_max.clamp(1, usize::try_from(remaining_rows).unwrap_or(usize::MAX).max(1));
        let visited_count = if self.in_session_stage {
            self.scan_sessions(rows, rows_max)?
        } else {
            self.scan_families(rows, rows_max)?
        };

        // If fewer than `rows_max` rows were visited, the scan has normally reached its end. The
        // exception is a scan of families that stopped because the budget ran out. A scan of
        // sessions never stops for that reason, because sessions have no ancestors to load.
        let is_cut_short = !self.in_session_stage && visited_count > 0 && tables.is_spent();
        let is_complete = visited_count < rows_max && !is_cut_short;
        if !is_complete && self.scanned_count < limits::COUNT_EXACT_MAX {
            return Ok(None);
        }

        self.finish_stage(rows, is_complete)?;
        let needs_session_stage = !self.in_session_stage && can_match_sessions(&self.matching);
        self.in_session_stage = true;
        self.after = None;
        self.scanned_count = 0;
        self.matched_count = 0;
        Ok(if needs_session_stage { None } else { Some(self.count) })
    }

    /// Stores the result of the family or session stage. If the family scan was not complete, the
    /// number of families is extrapolated.
    fn finish_stage(&mut self, rows: TenantRows<'_>, is_complete: bool) -> RowsResult<()> {
        self.count.exact &= is_complete;
        if self.in_session_stage {
            self.count.sessions = self.matched_count;
            return Ok(());
        }

        self.count.families = self.matched_count;
        if !is_complete {
            self.count.families = self.estimate_families(rows)?;
        }
        Ok(())
    }

    /// Extrapolates the number of matching families from those that an incomplete scan has visited.
    fn estimate_families(&self, rows: TenantRows<'_>) -> RowsResult<u64> {
        let source = CandidateSource::for_families(rows.id(), &self.matching);
        let total = match source {
            CandidateSource::All => index::family_count(rows.tables, rows.id())?,
            CandidateSource::Index(_) => {
                let after = None;
                let (from, to) = source.range(rows.id(), kind::FAMILY, after);
                rows.tables.scan(&from, &to, INDEX_COUNTED_MAX)?.len() as u64
            }
        };

        // Estimate the total by assuming that the unvisited families match at the same rate as
        // the visited ones. Families are visited in the order of their random ids or of their
        // creation.
        let matches_times_total =
            u128::from(self.matched_count) * u128::from(total.max(self.scanned_count));
        let estimated_matches = matches_times_total / u128::from(self.scanned_count.max(1));
        Ok(u64::try_from(estimated_matches).unwrap_or(u64::MAX))
    }

    /// Counts a matching family or session if the revocation applies to it.
    fn add(
        &mut self,
        roots: &Roots<'_>,
        is_live: bool,
        revoked_by: Option<&RevokedBy>,
        ends_at: UnixMs,
    ) {
        self.matched_count += u64::from(self.applies_to(roots, is_live, revoked_by, ends_at));
    }

    /// Returns whether the revocation applies to a matching login that expires at `ends_at`.
    /// `is_live` is also true for a suspended login. `revoked_by` is the login's earliest
    /// revocation, if any.
    pub(crate) fn applies_to(
        &self,
        roots: &Roots<'_>,
        is_live: bool,
        revoked_by: Option<&RevokedBy>,
        ends_at: UnixMs,
    ) -> bool {
        match &self.scope {
            MatchScope::Proposed(_) => {
                let is_spared = self.spared.as_ref().is_some_and(|spared| spared.spares(roots));
                is_live && !is_spared
            }
            MatchScope::Applied(revocation) => revoked_by.is_some_and(|revoked_by| {
                revoked_by.position == *revocation && revoked_by.at < ends_at
            }),
        }
    }

    fn scan_families(&mut self, rows: TenantRows<'_>, rows_max: usize) -> RowsResult<usize> {
        let source = CandidateSource::for_families(rows.id(), &self.matching);
        let (from, to) = source.range(rows.id(), kind::FAMILY, self.after.as_ref());
        let scanned_rows = rows.tables.scan(&from, &to, rows_max)?;

        let mut visited_count = 0;
        for (key, _) in &scanned_rows {
            if visited_count > 0 && rows.tables.is_spent() {
                break;
            }
            visited_count += 1;

            let Some((family, created)) = source.family(key) else { continue };
            let Some(loaded_family) = family::load(rows, family)? else { continue };
            let row = &loaded_family.row;
            let is_id_reused = created.is_some_and(|created| created != row.created);
            if is_id_reused || !matches_now(&self.matching, rows, &row.matched_fields())? {
                continue;
            }

            let liveness = loaded_family.liveness(rows.now);
            let is_live = matches!(liveness, Liveness::Active | Liveness::Suspended(_));
            self.add(
                &row.roots(family),
                is_live,
                loaded_family.revoked.as_ref(),
                row.idle_expires_at,
            );
        }

        if let Some((key, _)) = scanned_rows[..visited_count].last() {
            self.after = Some(key.to_vec());
        }
        self.scanned_count += visited_count as u64;
        Ok(visited_count)
    }

    fn scan_sessions(&mut self, rows: TenantRows<'_>, rows_max: usize) -> RowsResult<usize> {
        let source = CandidateSource::for_sessions(rows.id(), &self.matching);
        let (from, to) = source.range(rows.id(), kind::SESSION, self.after.as_ref());
        let (session_ids, scanned) = match &self.matching.session {
            // The criteria name one session, so no scan is needed. A count of 0 scanned rows
            // signals to the caller that no more sessions follow.
            Some(session) => (vec![session.clone()], 0),
            None => {
                let scanned_rows = rows.tables.scan(&from, &to, rows_max)?;
                self.after = scanned_rows.last().map(|(key, _)| key.to_vec());
                let session_ids =
                    scanned_rows.iter().filter_map(|(key, _)| source.session(key)).collect();
                (session_ids, scanned_rows.len())
            }
        };
        self.scanned_count += scanned as u64;

        for session_id in session_ids {
            let Some(loaded_session) = session::load(rows, &session_id)? else { continue };
            let row = &loaded_session.row;
            if matches_now(&self.matching, rows, &row.matched_fields(&session_id))? {
                let is_live = loaded_session.ended(rows.now).is_none();
                self.add(
                    &row.roots(&session_id),
                    is_live,
                    loaded_session.revoked.as_ref(),
                    row.idle_expires_at,
                );
            }
        }
        Ok(scanned)
    }
}
