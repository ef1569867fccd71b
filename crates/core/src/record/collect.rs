//! `CollectExpired`: deletes records that were kept after their expiry, a limited number at a time.
//! A record kind can be configured to keep its expired records readable until the application sends
//! this command.

use super::{RecordPath, RecordRow};
use crate::codec::decode_row;
use crate::command::CollectExpired;
use crate::context::level::Level;
use crate::context::{Context, clock};
use crate::error::ApplyResult;
use crate::ids::{DurationMs, UnixMs};
use crate::limits;
use crate::reply::Success;
use crate::rows::keys;
use crate::tenant::Tenant;

/// Applies `CollectExpired`. The reply counts only the removed records that readers could still
/// see.
pub(crate) fn collect(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &CollectExpired,
) -> ApplyResult {
    let tenant_id = &tenant.id;
    let rows_max = command.rows_max.clamp(1, limits::COLLECT_ROWS_MAX) as usize;

    // Like the automatic garbage collection, skip records that only appear expired because of a
    // recent forward jump of the clock, which may still be undone.
    let now = if ctx.level >= Level::OF_DOUBTED_JUMPS {
        clock::real_time_lower_bound(ctx.tables, ctx.now)?
    } else {
        ctx.now
    };
    // The bound is exclusive, so add 1 ms to include records that expire exactly now.
    let expired_before = command.before.min(now.plus(DurationMs(1)));

    let kind = &command.kind;
    let start_key = keys::record::collectable_from(tenant_id, kind, UnixMs(0));
    let end_key = keys::record::collectable_from(tenant_id, kind, expired_before);
    // Read one extra entry to detect whether more records remain.
    let mut expired_entries = ctx.tables.scan(&start_key, &end_key, rows_max + 1)?;
    let mut has_more = expired_entries.len() > rows_max;
    expired_entries.truncate(rows_max);

    let mut count = 0;
    for (entry, _) in &expired_entries {
        // Stop when the command's work budget is exhausted.
        if ctx.tables.is_spent() {
            has_more = true;
            break;
        }

        let Some(key) = keys::record::indexed_key(entry) else { continue };
        let Some(loaded) = super::load(ctx.tenant_rows(tenant), kind, &key)? else {
            continue;
        };

        count += u32::from(loaded.existing_row(ctx.now).is_some());
        let bytes = &loaded.bytes;
        let row: RecordRow = decode_row(bytes)?;
        let new_row = None;
        super::write(
            ctx,
            RecordPath { id: tenant_id, kind, key: &key },
            Some((bytes, &row)),
            new_row,
        )?;
    }
    Ok(Success::Collected { count, more: has_more })
}
