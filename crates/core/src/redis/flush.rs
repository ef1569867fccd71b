//! `FLUSHDB`: deletes all keys of a database by writing a single row.
//!
//! Readers ignore all keys that were last changed before the flush's log position. The sweep then
//! removes their rows, and finally the flush's own row.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::head::KeyHead;
use super::write::remove;
use crate::codec::{decode_row, encode, read_row};
use crate::context::Context;
use crate::context::expiry::{self, SweepAction};
use crate::ids::{DurationMs, Position, TenantId};
use crate::limits;
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult};

/// The number of keys that the sweep reads per batch.
const SWEEP_BATCH_ROWS: usize = 8;

/// The deletion of all keys of a database.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename = "Flush")]
pub(crate) struct FlushRow {
    position: Position,
    /// The last row that the sweep has visited.
    swept: Option<Bytes>,
}

/// Returns the position of a `FLUSHDB` or `FLUSHALL` whose keys the sweep has not all removed yet,
/// or zero if there is none. Keys that were last changed before this position count as deleted.
pub(super) fn position(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    db: u8,
) -> RowsResult<Position> {
    let flush: Option<FlushRow> = read_row(tables, &keys::redis::flush(tenant_id, db))?;
    Ok(flush.map_or(Position::default(), |flush| flush.position))
}

/// Returns whether a pending flush has deleted the Redis key that is stored under the row key
/// `key`.
pub(crate) fn is_flushed(tables: &dyn ReadTables, key: &[u8], head: &KeyHead) -> RowsResult<bool> {
    let Some(key) = keys::redis::RedisKey::parse(key) else { return Ok(false) };
    Ok(head.changed < position(tables, &key.tenant, key.db)?)
}

/// Deletes all keys of a database that are older than this command.
pub(super) fn begin(ctx: &mut Context<'_>, tenant_id: &TenantId, db: u8) -> RowsResult<()> {
    let (from, to) = keys::range(keys::redis::database(tenant_id, db));
    if ctx.tables.scan(&from, &to, 1)?.is_empty() {
        return Ok(());
    }

    let flush = FlushRow { position: ctx.position, swept: None };
    // For a new row, this also schedules the sweep, which calls `visit` to remove the keys.
    expiry::write(ctx, keys::redis::flush(tenant_id, db), &flush, ctx.now)
}

/// Flushes all Redis databases of a tenant. Restoring a backup also calls this, because the backup
/// may contain sessions that were logged out after it was taken.
pub(crate) fn begin_all(ctx: &mut Context<'_>, tenant_id: &TenantId) -> RowsResult<()> {
    (0..limits::KEY_DATABASES).try_for_each(|db| begin(ctx, tenant_id, db))
}

/// Removes one batch of the rows that a flush has deleted. The sweep calls it with the key of a
/// [`FlushRow`] until the whole database has been scanned.
pub(crate) fn visit(ctx: &mut Context<'_>, key: &[u8], rows_max: u32) -> RowsResult<SweepAction> {
    let (tenant_id, db) = keys::redis::parse_flush(key).expect("the key is a flush's row key");
    let bytes = ctx.tables.get(key)?.expect("the sweep just read this row");
    let mut flush: FlushRow = decode_row(&bytes)?;

    let (database_start, to) = keys::range(keys::redis::database(&tenant_id, db));
    let mut from = flush.swept.as_deref().map_or(database_start, keys::successor);

    // Each key counts as two rows: its own row and its entry in the expiry index.
    let keys_max = (rows_max as usize / 2).clamp(1, limits::FLUSH_ROWS_MAX);
    let mut rows = 0;
    let mut keys_left = keys_max;
    loop {
        // Values may be large, so read them in small batches and check the budget after each batch.
        let batch_size = keys_left.min(SWEEP_BATCH_ROWS);
        let batch = ctx.tables.scan(&from, &to, batch_size)?;
        for (key, bytes) in &batch {
            if KeyHead::decode(ctx.tables, bytes)?.changed < flush.position {
                remove(ctx, key, bytes)?;
                rows += 2;
            }
        }

        // A batch with fewer rows than requested means that the scan has reached the end of the
        // database.
        if batch.len() < batch_size {
            return Ok(SweepAction::BulkStep { rows, next: None });
        }

        let (last_key, _) = &batch[batch_size - 1];
        from = keys::successor(last_key);
        flush.swept = Some(last_key.clone());
        keys_left -= batch_size;
        if keys_left == 0 || ctx.tables.is_spent() {
            break;
        }
    }

    ctx.put(key.to_vec(), Some(&bytes), encode(&flush));
    Ok(SweepAction::BulkStep { rows, next: Some(ctx.now.plus(DurationMs(1))) })
}
