//! `DeleteRecord` deletes one record. `DeleteRecords` deletes all records with a given index key.
//!
//! Such a bulk deletion writes a single row, called a *cut*. Reads immediately treat all records
//! that already had the index key as deleted. The sweep (garbage collection) later removes those
//! records through the index, and then removes the cut, so cuts don't accumulate.
//!
//! ```text
//!  position 10  put A with index key K
//!  position 20  DeleteRecords for K      A counts as deleted: it has had K since 10
//!  position 30  put B with index key K   B is unaffected, even if the sweep is still running
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{IndexKey, RecordPath, RecordRow, history, theft};
use crate::codec::{decode_row, read_row};
use crate::command::{DeleteRecord, DeleteRecords};
use crate::context::{Context, clock, expiry};
use crate::error::ApplyResult;
use crate::ids::{KeyDigest, Position, RecordKind, TenantId};
use crate::reply::{Refusal, Success};
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult};
use crate::tenant::Tenant;

/// A bulk deletion of the records that had an index key before the log position `position`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RecordCut {
    pub(crate) position: Position,
    /// The sweep's cursor: the key of the last record that it has processed for this deletion.
    pub(crate) swept: Option<KeyDigest>,
}

/// Returns whether a bulk deletion has deleted a record with these index keys. A deletion applies
/// only if the record had the index key before it.
pub(crate) fn is_bulk_deleted(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    kind: &RecordKind,
    index: &[IndexKey],
) -> RowsResult<bool> {
    for key in index {
        if let Some(cut) = tables.get(&keys::record_cut(tenant_id, kind, &key.digest))?
            && key.since < decode_row::<RecordCut>(&cut)?.position
        {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(crate) fn delete(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &DeleteRecord,
) -> ApplyResult {
    command.check()?;

    let loaded = super::load(ctx.tenant_rows(tenant), &command.kind, &command.key)?;
    let target = loaded.as_ref().filter(|loaded| loaded.matches_creation(command.created));
    let Some(loaded) = target else { return missing_record_outcome(command) };
    let Some(row) = loaded.existing_row(ctx.now) else {
        delete_if_hidden_by_jump(ctx, tenant, command)?;
        return missing_record_outcome(command);
    };

    Refusal::check_version(command.version, row.version)?;
    let path = RecordPath { id: &tenant.id, kind: &command.kind, key: &command.key };
    super::write(ctx, path, Some((&loaded.bytes, row)), tombstone(row).as_ref())?;
    // The caller sets `reused_from` if it deletes the record because it has detected a token theft.
    match &command.reused_from {
        Some(origin) => theft::report(ctx, path, row, origin)?,
        None => history::emit_end(ctx, path, row),
    }
    Ok(Success::RecordDeleted { existed: true })
}

/// Returns the outcome for a missing record, which is an error only for a conditional deletion.
fn missing_record_outcome(command: &DeleteRecord) -> ApplyResult {
    if command.version.is_some() || command.created.is_some() {
        return Err(Refusal::NotFound.into());
    }
    Ok(Success::RecordDeleted { existed: false })
}

/// Deletes a record that has expired only because of a clock jump, so that it doesn't reappear if
/// the jump is undone. The caller still reports the record as missing.
fn delete_if_hidden_by_jump(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    DeleteRecord { kind, key, version, .. }: &DeleteRecord,
) -> RowsResult<()> {
    let time_without_jump = clock::earliest_time(ctx)?;
    if time_without_jump >= ctx.now {
        return Ok(());
    }

    let rows_without_jump = tenant.rows(ctx.tables, time_without_jump);
    let Some(loaded) = super::load(rows_without_jump, kind, key)? else { return Ok(()) };
    let Some(row) = loaded.existing_row(time_without_jump) else { return Ok(()) };
    if version.is_none_or(|version| version == row.version) {
        let path = RecordPath { id: &tenant.id, kind, key };
        super::write(ctx, path, Some((&loaded.bytes, row)), tombstone(row).as_ref())?;
    }
    Ok(())
}

/// Returns the tombstone that a consumed record leaves when deleted, or `None` if it was not
/// consumed. The tombstone prevents a second consumption.
pub(crate) fn tombstone(row: &RecordRow) -> Option<RecordRow> {
    row.consumed_at?;
    let value = Bytes::new();
    let value_kept = false;
    Some(RecordRow { deleted: true, index: Vec::new(), value, value_kept, ..row.clone() })
}

/// Applies `DeleteRecords`: stores a [`RecordCut`], and schedules the sweep that removes its
/// records.
pub(crate) fn delete_by_index(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    command: &DeleteRecords,
) -> ApplyResult {
    let key = keys::record_cut(tenant_id, &command.kind, &command.index);
    let old: Option<RecordCut> = read_row(ctx.tables, &key)?;
    assert!(old.is_none_or(|old| old.position < ctx.position), "the stored cut must be older");

    let bulk_deletion = RecordCut { position: ctx.position, swept: None };
    expiry::write(ctx, key, &bulk_deletion, ctx.now)?;
    Ok(Success::Cut)
}
