//! Cutoffs: a single row revokes all older logins of a root, regardless of their number.
//!
//! A *root* is something that logins belong to, such as a subject. A login's *origin* is the
//! position in the log at which it began.
//!
//! ```text
//!  position 10  Alice signs in on her phone and her laptop
//!  position 20  cutoff for (Alice, phone)    revokes the phone's login only
//!  position 30  Alice signs in on her phone  active: origin 30 is after the cutoff
//! ```
//!
//! A cutoff names any combination of subject, client, device and session. Its *mask* has one bit
//! for each name that is set. A cutoff without any name applies to the whole tenant. It revokes the
//! matching logins whose origin is strictly before its position. Every command has its own
//! position, so a cutoff and a new family can be in the same log entry, in either order. Logins are
//! compared with cutoffs when they are read, so a revocation never has to enumerate them.
//!
//! `RequireReauthentication` is a subject's cutoff that is compared with a login's
//! `authenticated_at` instead of its origin. Logins without `authenticated_at` are unaffected.
//!
//! Revoking a [`grant`] writes a separate type of cutoff. A revocation by other criteria is a
//! [`predicate`]. Cutoffs and predicates can exempt some families and sessions ([`spared`]).
//!
//! A cutoff replaces the older cutoff with the same key. The older one is archived ([`replaced`]),
//! so that replies still name the revocation that came first.
//!
//! A tenant's row records which masks its cutoffs have ever used. Checking a login only looks up
//! cutoffs with those masks.

pub mod access;
pub(crate) mod denial;
pub(crate) mod ended;
pub(crate) mod exchange;
pub mod feed;
pub(crate) mod grant;
pub(crate) mod horizon;
pub(crate) mod liveness;
pub(crate) mod outliving;
pub(crate) mod predicate;
mod record_tokens;
pub(crate) mod replaced;
pub(crate) mod report;
pub(crate) mod resumed;
pub(crate) mod revoker;
pub(crate) mod roots;
mod spared;
pub(crate) mod suspension;
pub(crate) mod sweep;
pub(crate) mod view;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use jeton_types::mask::{
    BIT_NAMES, CLIENT, DEVICE, MASK_COUNT, SESSION, SUBJECT, masked,
};

use crate::codec::{decode_row, read_row};
use crate::command::{Criteria, Except, RequireReauthentication, RevokeWhere};
use crate::context::caller_clock::CallerClock;
use crate::context::expiry::{self, SweepAction};
use crate::context::level::{self, Level};
use crate::context::{Context, clock};
use crate::error::{ApplyResult, Error};
use crate::ids::{self, CallerMs, DurationMs, Position, UnixMs};
use crate::limits;
use crate::planted::PlantedFault;
use crate::record::logins;
use crate::reply::{EventKind, Refusal, RevocationCause, RevokedBy, RevokedWhere, Success};
use crate::revocation::access::{Claims, RevocationMark};
use crate::revocation::roots::{FirstRevocation, Roots};
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult, unmetered};
use crate::tenant::{self, RestoreEffects, Tenant, TenantRow, TenantRows};

use spared::SparedLogins;

/// How long a cutoff is stored. It must outlast every login that it revokes.
///
/// A family that was created just before the cutoff can be stored for the maximum family lifetime
/// plus the retention. That time is doubled to cover families that are created after the cutoff,
/// from an authentication before it.
pub(crate) const CUTOFF_LIFETIME: DurationMs =
    DurationMs(2 * (limits::FAMILY_LIFETIME_MAX.0 + limits::RETENTION.0));

/// The row of a cutoff. It holds the newest cutoff for one combination of names.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename = "CutoffRow")]
pub(crate) struct Cutoff {
    pub(crate) position: Position,
    pub(crate) at: UnixMs,
    reason: Option<Arc<str>>,
    /// The families and sessions that the cutoff exempts.
    spared: SparedLogins,
    /// Identifies the archive of the older cutoffs that had the same row key. The id is the
    /// position of the first of those cutoffs. `None` if no older cutoff was archived.
    series: Option<Position>,
    /// How far the clocks of token issuers may have been ahead of `at`.
    issuers_lead: DurationMs,
}

impl Cutoff {
    /// Returns the time of the cutoff on the later clock. It revokes the tokens issued until then.
    fn latest_at(&self) -> CallerMs {
        self.at.plus(self.issuers_lead).into()
    }

    pub(crate) fn ends_at(&self) -> UnixMs {
        self.at.plus(CUTOFF_LIFETIME)
    }

    /// Returns whether the cutoff still applies.
    ///
    /// From feature level [`Level::OF_LASTING_CUTOFFS`], it applies while its row exists, even past
    /// [`CUTOFF_LIFETIME`]. Otherwise a revoked Redis key without an expiry would become valid
    /// again if the sweep were late in removing it.
    fn is_in_force(&self, rows: TenantRows<'_>) -> RowsResult<bool> {
        Ok(rows.now < self.ends_at() || level::in_force(rows.tables)? >= Level::OF_LASTING_CUTOFFS)
    }
}

/// Tells the sweep whether to remove a cutoff, or when to check it again. A tenant-wide cutoff is
/// never removed, because it also revokes records without roots, which may never expire.
pub(crate) fn visit(ctx: &Context<'_>, key: &[u8], bytes: &Bytes) -> RowsResult<SweepAction> {
    let no_names = [None; 4];
    if ctx.level >= Level::OF_LASTING_CUTOFFS && keys::parse_cutoff_names(key) == Some(no_names) {
        return Ok(SweepAction::Reschedule(ctx.now.plus(CUTOFF_LIFETIME), None));
    }
    Ok(SweepAction::from_expiry(decode_row::<Cutoff>(bytes)?.ends_at(), ctx.now))
}

/// Writes a cutoff under `key` and replaces the older one.
fn put(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    key: Vec<u8>,
    reason: Option<&Arc<str>>,
    spared: SparedLogins,
) -> RowsResult<()> {
    let old_cutoff: Option<Cutoff> = read_row(ctx.tables, &key)?;
    let position = ctx.position;
    let at = ctx.now;
    let reason = reason.cloned();
    assert!(
        old_cutoff.as_ref().is_none_or(|old| old.position < position),
        "cutoffs only move forward"
    );

    let series = match old_cutoff {
        Some(old) => replaced::save(ctx, tenant, old)?,
        None => None,
    };
    let issuers_lead = ctx.caller_clock()?.issuers_lead();
    let cutoff = Cutoff { position, at, reason, spared, series, issuers_lead };
    expiry::write(ctx, key, &cutoff, cutoff.ends_at())
}

/// Returns the position and time of the cutoff that is stored under the row key `key`, for checking
/// an access token. Returns `None` if no such cutoff is in force, or if the cutoff exempts the
/// family or session in the token's `claims`.
pub(crate) fn cutoff_mark(
    rows: TenantRows<'_>,
    key: &[u8],
    cause: RevocationCause,
    claims: &Claims<'_>,
) -> RowsResult<Option<RevocationMark>> {
    let Some(cutoff) = read_row::<Cutoff>(rows.tables, key)? else { return Ok(None) };
    let mark =
        RevocationMark { cause, position: cutoff.position, at: cutoff.latest_at().to_unix() };
    let cutoff_applies = cutoff.is_in_force(rows)? && !cutoff.spared.spares_claims(claims);
    Ok(cutoff_applies.then_some(mark))
}

/// Returns the position and time of a subject's newest revocation, unless it had exceptions.
///
/// # Errors
/// Fails if the underlying store fails.
pub fn last_logout(
    tables: &dyn ReadTables,
    tenant_id: &ids::TenantId,
    subject: &ids::SubjectId,
) -> RowsResult<Option<(Position, UnixMs)>> {
    let subject_only = ids::cutoff_keys(Some(subject), None, None, None);
    let key = keys::cutoff(tenant_id, SUBJECT, subject_only);
    let Some(cutoff) = read_row::<Cutoff>(tables, &key)? else { return Ok(None) };
    let has_exceptions = cutoff.spared.to_except() != Except::default();
    if has_exceptions {
        return Ok(None);
    }
    Ok(Some((cutoff.position, cutoff.at)))
}

/// Returns whether the revocation that ended a session named the session or its subject. If so, the
/// session's OAuth clients were notified of that revocation, and need no further logout event.
pub(crate) fn names_session_or_subject(
    rows: TenantRows<'_>,
    roots: &Roots<'_>,
    revoked_by: &RevokedBy,
) -> RowsResult<bool> {
    if revoked_by.cause != RevocationCause::Cutoff {
        return Ok(true);
    }

    // Look for a cutoff that has the position of `revoked_by`, and that names the subject or the
    // session.
    let root_names = ids::cutoff_keys(roots.subject, None, roots.device, roots.session);
    for mask in (0..MASK_COUNT).filter(|mask| mask & (SUBJECT | SESSION) != 0) {
        let Some(masked_names) = masked(root_names, mask) else { continue };
        if let Some(newest) = read_row(rows.tables, &keys::cutoff(rows.id(), mask, masked_names))?
            && replaced::find_at(rows.tables, rows.id(), newest, revoked_by.position)?.is_some()
        {
            return Ok(true);
        }
    }

    Ok(false)
}

/// Returns the earliest cutoff under the row key `key` that revokes the login with these roots.
/// `login_position` is the login's origin, or the position of its authentication.
fn revoking_cutoff(
    rows: TenantRows<'_>,
    key: &[u8],
    login_position: Position,
    roots: &Roots<'_>,
) -> RowsResult<Option<Cutoff>> {
    let Some(cutoff) = read_row::<Cutoff>(rows.tables, key)? else { return Ok(None) };

    // Tests can enable a deliberate bug here, to prove that they detect it: the cutoff then
    // misses the logins from the 8 log entries before it.
    let positions_per_log_entry: u64 = 1 << Position::PLACE_BITS;
    let fault_margin =
        if PlantedFault::LenientCutoff.is_planted() { 8 * positions_per_log_entry } else { 0 };
    let is_login_older = login_position.0 + fault_margin < cutoff.position.0;
    if !is_login_older || !cutoff.is_in_force(rows)? || cutoff.spared.spares(roots) {
        return Ok(None);
    }

    let first = replaced::first_to_revoke(rows.tables, rows.id(), cutoff, login_position, roots)?;
    Ok(Some(first))
}

/// Returns the earliest cutoff that revokes the login or record with these roots, if any. The
/// restore of a backup also counts as a cutoff.
pub(crate) fn find_cutoff(
    rows: TenantRows<'_>,
    roots: &Roots<'_>,
) -> RowsResult<Option<RevokedBy>> {
    let tenant = rows.tenant;
    let tenant_id = &tenant.id;

    // `check_cutoff` tests one cutoff row, and keeps the earliest cutoff that revokes the login.
    let mut earliest_cutoff: Option<RevokedBy> = None;
    let mut check_cutoff = |key: &[u8], login_position: Position, cause| -> RowsResult<()> {
        let Some(cutoff) = revoking_cutoff(rows, key, login_position, roots)? else {
            return Ok(());
        };
        let Cutoff { position, at, reason, .. } = cutoff;
        if earliest_cutoff.as_ref().is_none_or(|earliest| position < earliest.position) {
            earliest_cutoff = Some(RevokedBy { cause, position, at, reason });
        }
        Ok(())
    };

    // Check each combination of names for which the tenant has ever had a cutoff.
    let root_names = ids::cutoff_keys(roots.subject, roots.client, roots.device, roots.session);
    for mask in used_masks(tenant) {
        let Some(masked_names) = masked(root_names, mask) else { continue };
        let Some(origin) = roots.origin_for(mask) else { continue };
        check_cutoff(
            &keys::cutoff(tenant_id, mask, masked_names),
            origin,
            RevocationCause::Cutoff,
        )?;
    }

    if let Some(grant) = roots.grant {
        check_cutoff(&keys::grant_cut(tenant_id, grant), roots.origin, RevocationCause::Cutoff)?;
    }

    // The flag is set once the tenant has used `RequireReauthentication`, and saves a read
    // otherwise.
    if tenant.reauthentications
        && let Some(subject) = roots.subject
        && let Some(authenticated_at) = roots.authenticated_at
    {
        let key = keys::reauthentication(tenant_id, subject.as_str());
        check_cutoff(&key, authenticated_at, RevocationCause::Reauthentication)?;
    }

    if roots.is_revoked_by_restore
        && let Some(restore) = &tenant.restored
        && restore.revokes(roots.origin)
    {
        return Ok(roots::earliest(earliest_cutoff, Some(restore.to_revocation())));
    }
    Ok(earliest_cutoff)
}

/// Returns a cutoff, or the restore of a backup, that revokes a login which is being imported from
/// another store. An imported login has no position, so its `issued_at` is compared with the time
/// of the revocation instead.
pub(crate) fn find_cutoff_since(
    rows: TenantRows<'_>,
    roots: &Roots<'_>,
    issued_at: CallerMs,
) -> RowsResult<Option<RevokedBy>> {
    let tenant_id = rows.id();
    let tenant = rows.tenant;
    let root_names = ids::cutoff_keys(roots.subject, roots.client, roots.device, roots.session);

    let mut candidates = Vec::new();
    for mask in used_masks(tenant) {
        let Some(masked_names) = masked(root_names, mask) else { continue };
        candidates.push((keys::cutoff(tenant_id, mask, masked_names), RevocationCause::Cutoff));
    }
    if let Some(grant) = roots.grant {
        candidates.push((keys::grant_cut(tenant_id, grant), RevocationCause::Cutoff));
    }
    if let Some(subject) = roots.subject {
        let key = keys::reauthentication(tenant_id, subject.as_str());
        candidates.push((key, RevocationCause::Reauthentication));
    }

    let mut first = FirstRevocation::new(unmetered(rows.tables, level::in_force)?);
    for (key, cause) in candidates {
        first.search(|| -> RowsResult<_> {
            let cutoff = read_row::<Cutoff>(rows.tables, &key)?;
            let cutoff = cutoff.filter(|cutoff| issued_at <= cutoff.latest_at());
            let to_revocation =
                |Cutoff { position, at, reason, .. }| RevokedBy { cause, position, at, reason };
            Ok(cutoff.map(to_revocation))
        })?;
    }

    // A restore loses the revocations made after the backup. Any of them may have covered this
    // login, so treat it as revoked unless the operator chose to keep logins.
    let revoking_restore = tenant
        .restored
        .as_ref()
        .filter(|restore| !restore.kept && issued_at <= restore.latest_at());
    first.search(|| RowsResult::Ok(revoking_restore.map(RestoreEffects::to_revocation)))?;
    Ok(first.into_inner())
}

/// Returns the criteria with their `created_before` on the cluster's clock, by which logins are
/// created. Refuses a time in the future.
fn resolve_created_before(rows: TenantRows<'_>, matching: &Criteria) -> Result<Criteria, Error> {
    let Some(before) = matching.created_before else { return Ok(matching.clone()) };
    let clock = CallerClock::load(rows.tables, rows.now)?;
    let is_future = if unmetered(rows.tables, level::in_force)? >= Level::OF_CLOCK_OFFSETS {
        clock.is_future(before.into())
    } else {
        before > rows.now
    };
    if is_future {
        let problem = "lies in the future: give a time up to now";
        return Err(Refusal::invalid("created_before", problem).into());
    }

    let created_before = Some(clock.latest_cluster_time(before.into()));
    Ok(Criteria { created_before, ..matching.clone() })
}

/// Returns whether the tenant has ever had a cutoff with this mask. `cutoff_masks` is a set of
/// masks, in which bit number `mask` is set if that mask was used.
fn has_used_mask(tenant: &Tenant, mask: u8) -> bool {
    tenant.cutoff_masks & (1 << mask) != 0
}

/// Returns the masks of all cutoffs that the tenant has ever had, in ascending order.
fn used_masks(tenant: &Tenant) -> impl Iterator<Item = u8> {
    let up_to_last = (0..MASK_COUNT).take_while(|mask| tenant.cutoff_masks >> mask != 0);
    up_to_last.filter(|mask| has_used_mask(tenant, *mask))
}

/// Returns the mask of a cutoff: one bit for each of the four names that is set.
fn cutoff_mask(names: [Option<&str>; 4]) -> u8 {
    let names_with_mask_bits = names.iter().zip([SUBJECT, CLIENT, DEVICE, SESSION]);
    names_with_mask_bits.filter(|(name, _)| name.is_some()).map(|(_, bit)| bit).sum()
}

/// Applies `RevokeWhere`. Writes a cutoff if the criteria consist only of subject, client, device
/// and session, and otherwise a predicate. Either takes effect immediately.
pub(crate) fn revoke_where(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &RevokeWhere,
) -> ApplyResult {
    command.check()?;
    let matching = resolve_created_before(ctx.tenant_rows(tenant), &command.matching)?;
    let command = &RevokeWhere { matching, ..command.clone() };
    let RevokeWhere { matching, except, .. } = command;

    let is_predicate = !matching.is_exact();
    if is_predicate && usize::from(tenant.predicates) >= limits::PREDICATES_MAX {
        let retry_after = limits::PREDICATE_RETRY_DELAY;
        return Err(Refusal::SweepsPending { retry_after }.into());
    }

    // Only active logins can be exceptions. Evaluate them at the last confirmed time, so that a
    // login is still spared if it only appears expired because the clock has jumped.
    let tracks_clock_jumps = ctx.level >= Level::OF_DOUBTED_JUMPS;
    let confirmed_now = if tracks_clock_jumps {
        clock::real_time_lower_bound(ctx.tables, ctx.now)?
    } else {
        ctx.now
    };
    let spared = SparedLogins::resolve(tenant.rows(ctx.tables, confirmed_now), matching, except)?;
    let kept = spared.to_except();

    let updated_tenant = logins::record_cutoff(ctx, tenant, command)?;
    let tenant = updated_tenant.as_ref().unwrap_or(tenant);
    if is_predicate {
        predicate::begin(ctx, tenant, command, spared)?;
    } else {
        write_cutoff(ctx, tenant, command, spared)?;
    }

    Ok(Success::RevokedWhere(Box::new(RevokedWhere { predicate: is_predicate, kept })))
}

/// Writes a cutoff without exceptions for the subject, client, device and session in `matching`.
pub(crate) fn revoke_exact(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    matching: Criteria,
) -> RowsResult<()> {
    let command = RevokeWhere { matching, ..RevokeWhere::default() };
    write_cutoff(ctx, tenant, &command, SparedLogins::default())
}

/// Writes a cutoff for the command's subject, client, device and session, and emits its events.
fn write_cutoff(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &RevokeWhere,
    spared: SparedLogins,
) -> RowsResult<()> {
    let tenant_id = &tenant.id;
    let root_names = command.matching.keys();
    let except = spared.to_except();
    let mask = cutoff_mask(root_names);
    let has_exceptions = except != Except::default();

    // If the tenant has event streams, the feed must list the logins that this cutoff ends. That
    // listing is prepared before the cutoff is written, and finished afterwards.
    let listing = ended::prepare_listing(ctx, tenant, &command.matching, has_exceptions)?;
    put(ctx, tenant, keys::cutoff(tenant_id, mask, root_names), command.reason.as_ref(), spared)?;

    // Record this cutoff's mask (which kinds of roots it names) in the tenant's row. Checking a
    // login only looks up cutoffs whose masks are recorded there.
    if !has_used_mask(tenant, mask) {
        let cutoff_masks = tenant.cutoff_masks | (1 << mask);
        tenant::store(ctx, tenant_id, &TenantRow { cutoff_masks, ..tenant.row.clone() })?;
    }

    let Criteria { subject, client, device, session, .. } = command.matching.clone();
    let no_family = None;
    ctx.event(tenant_id, no_family, EventKind::Cutoff { subject, client, device, session, except });
    ended::finish_listing(ctx, tenant_id, listing)
}

/// Applies `RequireReauthentication`: immediately revokes the subject's logins whose user
/// authenticated before this command.
pub(crate) fn require_reauthentication(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &RequireReauthentication,
) -> ApplyResult {
    let tenant_id = &tenant.id;
    command.check()?;

    let key = keys::reauthentication(tenant_id, command.subject.as_str());
    let matching = Criteria { subject: Some(command.subject.clone()), ..Criteria::default() };
    let has_exceptions = false;
    let listing = ended::prepare_listing(ctx, tenant, &matching, has_exceptions)?;
    put(ctx, tenant, key, command.reason.as_ref(), SparedLogins::default())?;

    if !tenant.reauthentications {
        tenant::store(
            ctx,
            tenant_id,
            &TenantRow { reauthentications: true, ..tenant.row.clone() },
        )?;
    }

    let no_family = None;
    ctx.event(
        tenant_id,
        no_family,
        EventKind::Reauthentication { subject: command.subject.clone() },
    );
    ended::finish_listing(ctx, tenant_id, listing)?;
    // `Cut` is the reply for a cutoff that has been written.
    Ok(Success::Cut)
}
