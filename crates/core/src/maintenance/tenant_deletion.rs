//! Deletes a tenant with all of its rows.
//!
//! The first command revokes everything, and replaces the tenant's own row with a tombstone. From
//! then on, the tenant is unknown. Its other rows are *leftovers*: no command may read them,
//! because their gradual removal makes them inconsistent. Further commands and the sweep remove
//! them in steps.
//!
//! Each step is one command, which removes rows and saves its cursor atomically.
//!
//! The tombstone reserves the tenant's name. Otherwise, a new tenant with that name would accept
//! the old tenant's access tokens and delayed requests. Only [`reuse_name`] removes the tombstone,
//! and it writes a cutoff for the new tenant instead: a row that revokes everything older.

use bytes::Bytes;

use super::backup::DEFAULT_PROOF_LIFETIME;
use super::dispatch::KINDS;
use crate::admin::{identity, oauth_client};
use crate::codec::read_row;
use crate::command::{CreateTenant, Criteria, DeleteTenant};
use crate::context::Context;
use crate::context::expiry::{self, SweepAction};
use crate::context::level::Level;
use crate::error::ApplyResult;
use crate::ids::{Kid, TenantId};
use crate::limits;
use crate::reply::{LeaseNotice, Refusal, Success};
use crate::revocation::{self, feed};
use crate::rows::keys::{self, kind};
use crate::signals::tracked;
use crate::tables::{PagedScan, RowsResult};
use crate::tenant::{self, DeletedTenant, RestoreEffects, Tenant};

/// The row kinds that are removed as soon as a deletion begins, so that background tasks stop
/// working on the tenant. These kinds have few rows.
const KINDS_REMOVED_FIRST: [u8; 5] =
    [kind::TENANT, kind::TENANT_KEYS, kind::PREDICATE, kind::ISSUER, kind::STREAM];
/// The number of rows per scan. It is small because rows may be large.
const PAGE_ROWS: usize = 16;
/// The highest MAC key id that a deleted tenant is assumed to have used, if its tombstone doesn't
/// record that id. Real ids stay far lower, because the number of keys per tenant is limited.
const FALLBACK_LAST_KEY_ID: Kid = Kid(1 << 15);

/// Begins a deletion, or continues it.
pub(crate) fn delete(ctx: &mut Context<'_>, command: &DeleteTenant) -> ApplyResult {
    if ctx.level < Level::OF_TENANT_DELETION {
        let problem = "can't be deleted until all members support it: upgrade all of them first";
        return Err(Refusal::invalid("tenant", problem).into());
    }

    if let Some(tenant) = ctx.tenant(&command.tenant)? {
        begin_deletion(ctx, &tenant)?;
    }

    let step =
        remove_next_batch(ctx, &command.tenant, command.rows_max.clamp(1, limits::SWEEP_ROWS_MAX))?;
    let StepResult { visited_count, reclaimed_count, has_more } =
        step.ok_or(Refusal::TenantUnknown)?;
    Ok(Success::Swept { visited: visited_count, reclaimed: reclaimed_count, more: has_more })
}

/// Creates a tenant, even if a deleted tenant had the same name. The old tenant's revocations and
/// used one-time proofs are lost, so the new tenant refuses older tokens and proofs, as it would
/// after a restore.
pub(crate) fn reuse_name(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    command: &CreateTenant,
) -> ApplyResult {
    let key = keys::deleted_tenant(tenant_id);
    let Some(tombstone) = read_row::<DeletedTenant>(ctx.tables, &key)? else {
        return tenant::create(ctx, tenant_id, command);
    };

    command.settings.check()?;
    // `next` is the deletion's cursor. While it is set, the old tenant may still have rows.
    if tombstone.next.is_some() {
        let problem = "is still being deleted: repeat the deletion, which waits for its end";
        return Err(Refusal::invalid("tenant", problem).into());
    }

    let (last_kid, deleted_at) = tombstone.last_state.unwrap_or((FALLBACK_LAST_KEY_ID, ctx.now));
    let deleted_at = deleted_at.min(ctx.now);
    // Nodes cache MAC keys by key id, so the new tenant must not reuse the old tenant's ids.
    let kid = last_kid.0.checked_add(1).map(Kid);
    let kid = kid.ok_or_else(|| Refusal::limit("Kid", usize::from(u16::MAX)))?;
    tenant::insert(ctx, tenant_id, command, kid)?;
    ctx.remove(&key)?;

    // Make the new tenant refuse all tokens and one-time proofs from the time of the deleted tenant
    // with the same name.
    let mut new_tenant = Tenant::require(ctx.tables, tenant_id)?;
    new_tenant.row.older_tokens_until = deleted_at.plus(limits::ACCESS_TTL_MAX);
    new_tenant.row.restored = Some(RestoreEffects {
        position: ctx.position,
        at: deleted_at,
        kept: false,
        proofs_until: deleted_at.plus(DEFAULT_PROOF_LIFETIME).into(),
        one_time: Some(Vec::new()),
        ends_records: true,
    });
    tenant::store(ctx, tenant_id, &new_tenant.row)?;

    // Empty criteria match everything in the tenant.
    revocation::revoke_exact(ctx, &new_tenant, Criteria::default())?;
    // Don't reuse the status list indexes of the old tenant's access tokens.
    tracked::skip_all_earlier(ctx, tenant_id)?;
    Ok(Success::TenantCreated)
}

/// Runs the next step of a deletion when the sweep visits the tenant's tombstone. The tombstone
/// itself is never removed here.
pub(crate) fn visit(ctx: &mut Context<'_>, key: &[u8], rows_max: u32) -> RowsResult<SweepAction> {
    let tenant_id = keys::parse_tenant(key).expect("a tombstone's key contains its tenant");
    Ok(match remove_next_batch(ctx, &tenant_id, rows_max.max(1))? {
        Some(step) if step.has_more => {
            SweepAction::BulkStep { rows: step.visited_count, next: Some(ctx.now) }
        }
        _ => SweepAction::Reschedule(ctx.now.plus(revocation::CUTOFF_LIFETIME), None),
    })
}

fn begin_deletion(ctx: &mut Context<'_>, tenant: &Tenant) -> RowsResult<()> {
    let tenant_id = &tenant.id;
    // Empty criteria match everything in the tenant.
    revocation::revoke_exact(ctx, tenant, Criteria::default())?;
    // Write the revocation to the feed now, while the tenant's row still exists.
    feed::record(ctx)?;
    identity::withdraw_grants_in(ctx, tenant_id)?;

    for kind in KINDS_REMOVED_FIRST {
        let mut pages = PagedScan::new(keys::tenant_range(kind, tenant_id), PAGE_ROWS);
        while let Some(page) = pages.next(ctx.tables)? {
            page.iter().for_each(|(key, value)| ctx.delete(key, value));
        }
    }
    ctx.tenants.remove(tenant_id);

    // The tombstone's cursor, `next`, starts at the empty key. `expiry::write` makes the tombstone
    // due at once, so that the sweep continues the deletion by calling `visit`.
    let last_state = (ctx.level >= Level::OF_REUSED_TENANT_NAMES).then_some((tenant.kid, ctx.now));
    let tombstone = DeletedTenant { position: ctx.position, next: Some(Bytes::new()), last_state };
    expiry::write(ctx, keys::deleted_tenant(tenant_id), &tombstone, ctx.now)
}

#[derive(Default)]
struct StepResult {
    visited_count: u32,
    reclaimed_count: u32,
    has_more: bool,
}

/// Removes the next batch of a deleted tenant's rows. Returns `None` if the tenant has no
/// tombstone.
fn remove_next_batch(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    rows_max: u32,
) -> RowsResult<Option<StepResult>> {
    let tombstone_key = keys::deleted_tenant(tenant_id);
    let Some(mut tombstone) = read_row::<DeletedTenant>(ctx.tables, &tombstone_key)? else {
        return Ok(None);
    };

    // Keep two rows: the tenant's tombstone, and the entry in the revocation feed that reports the
    // revocation of the whole tenant. Watchers still need that entry, so it is left to expire
    // normally.
    let retained_keys = [tombstone_key.clone(), keys::feed(tenant_id, tombstone.position)];

    let mut step = StepResult::default();
    // Always read one page, so that the deletion makes progress. Then continue until the row limit
    // is reached or the command's work budget is used up.
    while let Some(from) = &tombstone.next {
        if step.visited_count > 0 && (step.visited_count >= rows_max || ctx.tables.is_spent()) {
            break;
        }

        let page = next_page(
            ctx,
            tenant_id,
            from,
            PAGE_ROWS.min((rows_max - step.visited_count) as usize),
        )?;
        for (key, value) in &page {
            step.visited_count += 1;
            if belongs_to(tenant_id, key, &retained_keys) {
                step.reclaimed_count += 1;
                remove(ctx, key, value)?;
            }
        }
        tombstone.next = page.last().map(|(key, _)| keys::successor(key).into());
    }

    ctx.write(tombstone_key, &tombstone)?;
    Ok(Some(StepResult { has_more: tombstone.next.is_some(), ..step }))
}

fn remove(ctx: &mut Context<'_>, key: &[u8], value: &Bytes) -> RowsResult<()> {
    ctx.delete(key, value);
    if key[0] == kind::OAUTH_CLIENT {
        oauth_client::decrement_count(ctx)?;
    } else if key[0] == kind::LOCK_WAITER
        && let Some((.., Some(queued_at))) = keys::parse_lock(key)
    {
        // Refuse the request that is still waiting for this lock.
        let reply = ctx.reply(Err(Refusal::TenantUnknown));
        ctx.replies.lease(LeaseNotice::Settled { place: queued_at, reply });
    }
    Ok(())
}

/// Returns the next rows that may belong to the tenant, or an empty page at the end.
fn next_page(
    ctx: &Context<'_>,
    tenant_id: &TenantId,
    from: &[u8],
    rows_max: usize,
) -> RowsResult<Vec<(Bytes, Bytes)>> {
    let ranges = KINDS.iter().map(|(kind, _)| match *kind {
        // The keys of these row kinds don't begin with the tenant's id, so the rows of all tenants
        // must be scanned.
        kind::OAUTH_CLIENT | kind::EXPIRY | kind::LEASE_DUE => keys::all(*kind),
        kind => keys::tenant_range(kind, tenant_id),
    });

    for (first, end) in ranges.filter(|(_, end)| from < end.as_slice()) {
        let page = ctx.tables.scan(from.max(&first), &end, rows_max)?;
        if !page.is_empty() {
            return Ok(page);
        }
    }
    Ok(Vec::new())
}

/// Returns whether the row with this key belongs to the tenant, or is an index entry for one of the
/// tenant's rows. Returns `false` for the keys in `retained`.
fn belongs_to(tenant_id: &TenantId, key: &[u8], retained: &[Vec<u8>]) -> bool {
    let row = match key[0] {
        kind::OAUTH_CLIENT => {
            return keys::parse_oauth_client(key).is_some_and(|(owner, _)| owner == *tenant_id);
        }
        kind::EXPIRY | kind::LEASE_DUE => keys::expiry_target(key).unwrap_or_default(),
        _ => key,
    };
    keys::parse_tenant(row).as_ref() == Some(tenant_id)
        && retained.iter().all(|retained_key| retained_key != row)
}
