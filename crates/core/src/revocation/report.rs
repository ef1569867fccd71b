//! Reports: background scans that write to the feed which logins a revocation has ended.
//!
//! The *feed* is a tenant's ordered list of revocations. A *view* is a resource server's local copy
//! of it, against which the server checks access tokens.
//!
//! A revocation's own feed entry contains only the names that were revoked. That is not enough for
//! a view, because a token's claims name neither the login's device nor its ancestors. Nor is it
//! enough for the receivers of logouts, which need the id of each session.
//!
//! A report scans one index. It starts in the revoking command, and usually finishes there. A
//! longer report is saved with its cursor, and the revocation sweep continues it. Each step is
//! atomic across crashes. A report never changes whether a login is active.
//!
//! Revocations that need the same scan share one report:
//!
//! ```text
//!  position 10  a revocation starts a long scan   span = 10..=10
//!  position 20  another needs the same rows       next_span = 20..=20
//!  position 30  and a third                       next_span = 20..=30
//!  position 40  the scan ends, and starts again   span = 20..=30
//! ```

mod visit;

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::exchange::{self, AncestorRoot, TokenExchangeRow};
use super::feed::{self, Change};
use super::horizon;
use crate::budget::Work;
use crate::codec::{decode_row, read_row};
use crate::command::{Criteria, Suspendable};
use crate::context::Context;
use crate::context::level::Level;
use crate::error::ApplyResult;
use crate::ids::{KeyDigest, Position, TenantId, UnixMs};
use crate::reply::{EventKind, Success};
use crate::rows::keys::{self, SessionIndex, kind};
use crate::tables::{PagedScan, ReadTables, RowsResult};
use crate::tenant::Tenant;
use crate::{family, session};

/// A special value of `SweepRevocation::revocation`. With it, the command continues the tenant's
/// scans for ended logins instead of sweeping a predicate. It is unambiguous because no predicate
/// can have position 0.
pub(crate) const SWEEP_SENTINEL: Position = Position(0);
/// The most rows that the revoking command scans itself before it leaves the rest to the sweep. The
/// limit applies separately to the reports for views and for receivers.
const FIRST_STEP_ROWS: usize = 256;
/// The number of rows read per batch. It is small because rows may be large.
const SCAN_BATCH_ROWS: usize = 32;

/// The reason for scanning the logins that a revocation has ended. If several scans are unfinished,
/// the sweep continues them in the order of these variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Purpose {
    /// Lists the revoked logins that a view can't identify from a token's claims. Views are stale
    /// until the report finishes.
    Views,
    /// Lists the revoked sessions, so that their clients receive back-channel logouts.
    Logouts,
    /// Lists the sessions and families that were revoked by a cutoff which exempts some logins.
    /// Receivers then get one event per revoked login instead of one event for the cutoff, in
    /// addition to the back-channel logouts.
    Events,
    /// A scan after an upgrade. It adds existing logins to the indexes that earlier releases
    /// lacked, and notifies views of those logins that are already revoked.
    Backfill,
}

/// The inclusive range of revocation positions that a report covers.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct RevocationSpan {
    first: Position,
    last: Position,
}

/// An unfinished scan that finds the logins ended by a revocation, and lists them in the revocation
/// feed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PendingReport {
    purpose: Purpose,
    /// The row key prefix to scan. It covers either the logins' rows or their entries in an index.
    prefix: Vec<u8>,
    /// The scan's cursor: the last row key that it has visited.
    after: Option<Vec<u8>>,
    /// The revocations whose logins the current pass lists.
    span: RevocationSpan,
    /// The revocations that arrived while this scan was running, and that need the same rows
    /// scanned. One further pass handles all of them together, so that scans don't pile up.
    next_span: Option<RevocationSpan>,
    /// When the current pass over the rows under `prefix` began.
    pub(crate) at: UnixMs,
}

impl PendingReport {
    fn new(ctx: &Context<'_>, purpose: Purpose, prefix: Vec<u8>) -> Self {
        let span = RevocationSpan { first: ctx.position, last: ctx.position };
        Self { purpose, prefix, after: None, span, next_span: None, at: ctx.now }
    }

    fn key(&self, tenant_id: &TenantId) -> Vec<u8> {
        let digest = *Sha256::digest(&self.prefix).first_chunk().expect("SHA-256 is long enough");
        keys::report(tenant_id, self.purpose as u64, &KeyDigest(digest))
    }

    /// Returns whether this scan is responsible for listing the logins that were revoked at the
    /// position `revocation`.
    fn covers(&self, revocation: Position) -> bool {
        self.purpose == Purpose::Backfill
            || (self.span.first..=self.span.last).contains(&revocation)
    }

    /// Continues the scan for up to `rows_left` rows, and subtracts the number of visited rows from
    /// `rows_left`. Returns whether the scan has reached its end.
    fn advance(
        &mut self,
        ctx: &mut Context<'_>,
        tenant: &Tenant,
        rows_left: &mut usize,
    ) -> RowsResult<bool> {
        loop {
            let (range_start, to) = keys::range(self.prefix.clone());
            let from = self.after.as_deref().map_or(range_start, keys::successor);
            let page_rows = (*rows_left).clamp(1, SCAN_BATCH_ROWS);
            let page = ctx.tables.scan(&from, &to, page_rows)?;

            for (key, _) in &page {
                if *rows_left == 0 {
                    return Ok(false);
                }
                visit::visit_login(ctx, tenant, self, key)?;
                self.after = Some(key.to_vec());
                *rows_left = if is_step_budget_spent(ctx) { 0 } else { *rows_left - 1 };
            }

            if page.len() < page_rows {
                return Ok(true);
            }
        }
    }
}

fn is_step_budget_spent(ctx: &Context<'_>) -> bool {
    ctx.tables.budget().is_some_and(|budget| budget.spent() > Work::STEP)
}

/// Starts one scan for ended logins under each row key prefix. A scan that doesn't finish within
/// this command is saved, so that the sweep continues it.
fn begin(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    purpose: Purpose,
    prefixes: Vec<Vec<u8>>,
) -> RowsResult<()> {
    let Some(tenant) = ctx.tenant(tenant_id)? else { return Ok(()) };
    let mut rows_left = if is_step_budget_spent(ctx) { 0 } else { FIRST_STEP_ROWS };

    for prefix in prefixes {
        let mut report = PendingReport::new(ctx, purpose, prefix);
        let key = report.key(tenant_id);
        if let Some(mut running) = read_row::<PendingReport>(ctx.tables, &key)? {
            // A scan of the same rows is already running for an earlier revocation. Queue this
            // revocation for that scan's next pass.
            running.next_span.get_or_insert(report.span).last = ctx.position;
            ctx.write(key, &running)?;
            continue;
        }

        let is_finished = report.advance(ctx, &tenant, &mut rows_left)?;
        if !is_finished {
            ctx.write(key, &report)?;
        }
    }
    Ok(())
}

/// Returns the narrowest key prefix that covers all sessions that this cutoff can end.
fn session_prefix(tenant_id: &TenantId, matching: &Criteria) -> Option<Vec<u8>> {
    Some(match matching {
        // Sessions don't belong to a client, so a cutoff that names one ends no session.
        Criteria { client: Some(_), .. } => return None,
        Criteria { session: Some(session), .. } => keys::session(tenant_id, session),
        Criteria { subject: Some(subject), .. } => {
            keys::session_index(tenant_id, SessionIndex::BySubject, subject.as_str())
        }
        Criteria { device: Some(device), .. } => session::devices::prefix(tenant_id, device),
        _ => keys::tenant_range(kind::SESSION, tenant_id).0,
    })
}

/// Returns the narrowest key prefix that covers all families that this cutoff matches.
fn family_prefix(tenant_id: &TenantId, matching: &Criteria) -> Vec<u8> {
    let [subject, client, device, session] = matching.keys();
    // Prefer the subject's index to the device's, because many users may share a device name.
    let device = if subject.is_some() { None } else { device };
    family::index::most_selective(tenant_id, [subject, client, device, session])
        .unwrap_or_else(|| keys::tenant_range(kind::FAMILY, tenant_id).0)
}

/// Starts the scans that notify stream receivers of each login that the current command's cutoff
/// has ended.
pub(super) fn start_for_receivers(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    matching: &Criteria,
    has_exceptions: bool,
) -> RowsResult<()> {
    let mut prefixes = Vec::from_iter(session_prefix(tenant_id, matching));

    // After an upgrade, the index of sessions by device is incomplete until its backfill has
    // finished. While the backfill is pending, scan all sessions instead.
    if prefixes.first().is_some_and(|prefix| prefix[0] == kind::DEVICE_SESSION) {
        let all_sessions = keys::tenant_range(kind::SESSION, tenant_id).0;
        let backfill = PendingReport::new(ctx, Purpose::Backfill, all_sessions);
        if ctx.tables.get(&backfill.key(tenant_id))?.is_some() {
            prefixes = vec![backfill.prefix];
        }
    }

    if !has_exceptions {
        return begin(ctx, tenant_id, Purpose::Logouts, prefixes);
    }

    prefixes.push(family_prefix(tenant_id, matching));
    begin(ctx, tenant_id, Purpose::Events, prefixes)
}

/// Starts scans that add to the revocation feed the logins which the current command affects
/// indirectly: through their device, or through an ancestor in a token exchange. A view can't
/// identify those logins from a token's claims.
pub(super) fn start_for_views(ctx: &mut Context<'_>) -> RowsResult<()> {
    if ctx.level < Level::OF_COMPLETE_FEED {
        return Ok(());
    }

    // All changes of one command belong to the same tenant, so take the tenant from the first
    // change.
    let Some((tenant_id, _)) = ctx.changes.first() else {
        return Ok(());
    };
    let tenant_id = tenant_id.clone();
    let has_exchanges = has_rows(ctx.tables, kind::EXCHANGE, &tenant_id)?;

    let mut prefixes = Vec::new();
    for (tenant, change) in std::mem::take(&mut ctx.changes) {
        if let Change::Cutoff { subject, client, device: device @ Some(_), session, .. } = &change {
            let matching = Criteria {
                subject: subject.clone(),
                client: client.clone(),
                device: device.clone(),
                session: session.clone(),
                ..Criteria::default()
            };
            prefixes.extend(session_prefix(&tenant_id, &matching));
            prefixes.push(family_prefix(&tenant_id, &matching));
        }

        if has_exchanges {
            prefixes.extend(descendant_prefixes(&tenant_id, &change));
        }
        if !stays_suspended(ctx.tables, &tenant_id, &change)? {
            ctx.changes.push((tenant, change));
        }
    }

    begin(ctx, &tenant_id, Purpose::Views, prefixes)
}

/// Returns whether a change resumes a family that is still suspended through an ancestor. A view
/// stores only one suspension per family, so this change would wrongly lift both.
fn stays_suspended(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    change: &Change,
) -> RowsResult<bool> {
    let Change::Resumed { what: Suspendable::Family(family) } = change else { return Ok(false) };
    let exchange = read_row::<TokenExchangeRow>(tables, &exchange::key(tenant_id, *family))?;
    Ok(exchange.is_some_and(|exchange| exchange.is_suspended))
}

/// Returns the key prefixes of the exchanged families whose ancestors a change can affect.
#[deny(clippy::wildcard_enum_match_arm, reason = "each new change needs its own arm")]
fn descendant_prefixes(tenant_id: &TenantId, change: &Change) -> Vec<Vec<u8>> {
    let root = match change {
        Change::FamilyRevoked { family, .. } => AncestorRoot::Family(*family),
        Change::SessionEnded { session } | Change::Cutoff { session: Some(session), .. } => {
            AncestorRoot::Session(session)
        }
        Change::Reauthentication { subject } | Change::Cutoff { subject: Some(subject), .. } => {
            AncestorRoot::Subject(subject)
        }
        Change::Cutoff { device: Some(device), .. } => AncestorRoot::Device(device),
        Change::Cutoff { client: Some(client), .. } => AncestorRoot::Client(client),
        // This cutoff revokes the whole tenant. A view then denies all older tokens by itself,
        // except those of the sessions that the cutoff exempts. So only the families of those
        // sessions need to be scanned.
        Change::Cutoff { except, .. } => {
            let exempt_session_ids = except.sessions.iter().map(|session| [session.as_str()]);
            return exempt_session_ids
                .map(|name| keys::family_index(tenant_id, keys::index::SESSION, &name))
                .collect();
        }
        Change::Suspended { what } | Change::Resumed { what } => match what {
            Suspendable::Subject(subject) => AncestorRoot::Subject(subject),
            Suspendable::Client(client) => AncestorRoot::Client(client),
            Suspendable::Family(family) => AncestorRoot::Family(*family),
            Suspendable::Tenant => return Vec::new(),
        },
        // These changes revoke no family: they deny one access token, or only inform receivers.
        Change::AccessTokenRevoked { .. }
        | Change::Signal(_)
        | Change::Ended(_)
        | Change::WasOver { .. } => return Vec::new(),
        _ => return Vec::new(),
    };
    vec![root.prefix(tenant_id)]
}

fn has_rows(tables: &dyn ReadTables, kind: u8, tenant_id: &TenantId) -> RowsResult<bool> {
    let (from, to) = keys::tenant_range(kind, tenant_id);
    Ok(!tables.scan(&from, &to, 1)?.is_empty())
}

/// Schedules scans that add every tenant's existing logins to the new indexes. For tenants with
/// streams, also starts recording which feed entries the sweep removes. Called when
/// [`Level::OF_COMPLETE_FEED`] comes into force.
pub(crate) fn begin_backfill(ctx: &mut Context<'_>) -> RowsResult<()> {
    let mut tenants = PagedScan::new(keys::all(kind::TENANT), SCAN_BATCH_ROWS);
    while let Some(page) = tenants.next(ctx.tables)? {
        for tenant_id in page.iter().filter_map(|(key, _)| keys::parse_tenant(key)) {
            begin_tenant_backfill(ctx, &tenant_id)?;
        }
    }
    Ok(())
}

fn begin_tenant_backfill(ctx: &mut Context<'_>, tenant_id: &TenantId) -> RowsResult<()> {
    // Use the indexes to test whether the tenant has logins, because index rows are small.
    for (login_kind, index_kind) in
        [(kind::FAMILY, kind::FAMILY_INDEX), (kind::SESSION, kind::SESSION_INDEX)]
    {
        if has_rows(ctx.tables, index_kind, tenant_id)? {
            let prefix = keys::tenant_range(login_kind, tenant_id).0;
            let report = PendingReport::new(ctx, Purpose::Backfill, prefix);
            ctx.write(report.key(tenant_id), &report)?;
        }
    }

    if has_rows(ctx.tables, kind::STREAM, tenant_id)? {
        horizon::begin_recording(ctx, tenant_id)?;
    }
    Ok(())
}

/// Returns the tenant's unfinished scan for ended logins that the sweep must continue next, if any.
fn next_pending(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
) -> RowsResult<Option<PendingReport>> {
    let (from, to) = keys::tenant_range(kind::REPORT, tenant_id);
    tables.scan(&from, &to, 1)?.first().map(|(_, row)| decode_row(row)).transpose()
}

/// Returns the start time of an unfinished scan for the revoked logins that views must receive, or
/// `None` if there is no such scan. Views are stale until the scan finishes.
pub(super) fn views_pending_since(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
) -> RowsResult<Option<UnixMs>> {
    // Reports for views sort first, so it is enough to look at the next report.
    let for_views =
        next_pending(tables, tenant_id)?.filter(|report| report.purpose == Purpose::Views);
    Ok(for_views.map(|report| report.at))
}

/// Continues the tenant's unfinished reports (the scans that add ended logins to the revocation
/// feed), and visits at most `rows_max` rows.
pub(super) fn sweep(ctx: &mut Context<'_>, tenant_id: &TenantId, rows_max: u32) -> ApplyResult {
    let tenant = ctx.tenant(tenant_id)?;
    let mut rows_left = rows_max as usize;
    while rows_left > 0
        && let Some(mut report) = next_pending(ctx.tables, tenant_id)?
    {
        let key = report.key(tenant_id);
        // If the scan is unfinished, save its progress. If it has finished but further revocations
        // are queued, restart it for them. Otherwise remove its row. For a deleted tenant, the scan
        // counts as finished immediately.
        let is_finished = match &tenant {
            Some(tenant) => report.advance(ctx, tenant, &mut rows_left)?,
            None => true,
        };
        if !is_finished {
            ctx.write(key, &report)?;
        } else if let Some(span) = report.next_span.take() {
            ctx.write(key, &PendingReport { span, after: None, at: ctx.now, ..report })?;
        } else {
            ctx.remove(&key)?;
        }
        // Count the report's own row, so that the loop is bounded even if the scans find nothing.
        rows_left = rows_left.saturating_sub(1);
    }

    if !ctx.changes.is_empty() {
        let no_family = None;
        ctx.event(tenant_id, no_family, EventKind::EndsReported);
    }
    // Write the changes without starting further scans for the descendants of the reported
    // families. The token exchange index lists descendants at every depth, so this scan has covered
    // them already.
    feed::write_changes(ctx)?;

    // If the budget ran out, subtract at least 1, so that `visited_count` is smaller than
    // `rows_max`. The leader then waits longer before it proposes the next sweep step, which limits
    // the load that large rows cause.
    if is_step_budget_spent(ctx) {
        rows_left = rows_left.max(1);
    }
    let visited_count = rows_max - rows_left as u32;
    // A report removes no logins, so it reclaims nothing.
    Ok(Success::Swept {
        visited: visited_count,
        reclaimed: 0,
        more: next_pending(ctx.tables, tenant_id)?.is_some(),
    })
}
