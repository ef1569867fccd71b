//! The conditions of a transaction.
//!
//! A record *exists* if a read would return it. This includes consumed records, but not records
//! that depend on something revoked or suspended, such as their subject.
//!
//! A lock's lease and fence are checked against the lease clock when the transaction's log entry is
//! applied. A holder that has lost its lease without noticing therefore can't change anything,
//! however late its request arrives.

use crate::command::{Comparison, RequestName};
use crate::context::Context;
use crate::error::Error;
use crate::ids::{KeyDigest, RecordKind};
use crate::record::{self, kind};
use crate::reply::Refusal;
use crate::tables::RowsResult;
use crate::tenant::Tenant;
use crate::{family, lock};

/// Returns the index of the first comparison that does not hold, if any.
pub(super) fn first_unmet(
    ctx: &Context<'_>,
    tenant: &Tenant,
    request: RequestName,
    comparisons: &[Comparison],
) -> Result<Option<u32>, Error> {
    // First refuse comparisons on record kinds that limit failed lookups. Otherwise a caller could
    // use comparisons to guess keys without being counted.
    for (index, comparison) in comparisons.iter().enumerate() {
        if let Some((kind, _)) = compared_record(comparison)
            && kind::settings(ctx.tables, &tenant.id, kind)?.attempts.is_some()
        {
            let field = format!("compare[{index}].{}.kind", comparison.name());
            let problem = "counts misses: look it up with LookUpRecord, and name who asks";
            return Err(Refusal::invalid(&field, problem).into());
        }
    }

    for (index, comparison) in (0..).zip(comparisons) {
        if !is_comparison_met(ctx, tenant, request, comparison)? {
            return Ok(Some(index));
        }
        if ctx.tables.is_spent() {
            return Err(Refusal::too_costly().into());
        }
    }
    Ok(None)
}

fn compared_record(comparison: &Comparison) -> Option<(&RecordKind, &KeyDigest)> {
    match comparison {
        Comparison::RecordVersion { kind, key, .. }
        | Comparison::RecordExists { kind, key }
        | Comparison::RecordAbsent { kind, key } => Some((kind, key)),
        Comparison::FamilyAlive { .. } | Comparison::LockHeld { .. } => None,
    }
}

fn is_comparison_met(
    ctx: &Context<'_>,
    tenant: &Tenant,
    request: RequestName,
    comparison: &Comparison,
) -> RowsResult<bool> {
    let loaded_record = match compared_record(comparison) {
        Some((kind, key)) => record::load(ctx.tenant_rows(tenant), kind, key)?,
        None => None,
    };
    let visible_record = loaded_record.as_ref().and_then(|loaded| loaded.visible_row(ctx.now));

    Ok(match comparison {
        // `created` is a log position. It detects a record that was deleted and created again.
        Comparison::RecordVersion { version, created, .. } => visible_record.is_some_and(|row| {
            row.version == *version && created.is_none_or(|created| created == row.created)
        }),
        Comparison::RecordExists { .. } => visible_record.is_some(),
        Comparison::RecordAbsent { .. } => visible_record.is_none(),
        Comparison::FamilyAlive { family } => {
            let loaded_family = family::load(ctx.tenant_rows(tenant), *family)?;
            // Check expiry at the time when the request was first sent, so that a family does not
            // expire while the request waits in a queue.
            let sent_at = ctx.now.minus(request.age);
            loaded_family.is_some_and(|loaded| {
                loaded.liveness_for_request(ctx.now, sent_at).refusal().is_none()
            })
        }
        Comparison::LockHeld { lock, fence } => {
            lock::is_held(ctx.tables, &tenant.id, lock, *fence, ctx.lease_now)?
        }
    })
}
