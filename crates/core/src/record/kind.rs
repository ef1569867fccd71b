//! `SetRecordKind`: settings for all records of a kind. Without them, a kind has defaults.

use crate::codec::read_row;
use crate::command::{RecordKindSettings, SetRecordKind};
use crate::context::Context;
use crate::error::Outcome;
use crate::ids::{RecordKind, TenantId};
use crate::limits;
use crate::reply::{Done, Refusal};
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, RowsResult};

/// Returns the settings of a kind. They are pinned, so this reads no disk.
pub(crate) fn settings(
    tables: &dyn ReadTables,
    id: &TenantId,
    kind: &RecordKind,
) -> RowsResult<RecordKindSettings> {
    Ok(read_row(tables, &keys::record_kind(id, kind))?.unwrap_or_default())
}

pub(crate) fn set(ctx: &mut Context<'_>, id: &TenantId, command: &SetRecordKind) -> Outcome {
    command.check()?;
    let key = keys::record_kind(id, &command.kind);
    if ctx.tables.get(&key)?.is_none() {
        let (from, to) = keys::all_of_tenant(kind::RECORD_KIND, id);
        let known = ctx.tables.scan(&from, &to, limits::RECORD_KINDS_MAX)?.len();
        if known >= limits::RECORD_KINDS_MAX {
            return Err(Refusal::limit("RECORD_KINDS_MAX", limits::RECORD_KINDS_MAX).into());
        }
    }
    ctx.write(key, &command.settings)?;
    Ok(Done::RecordKindSet)
}
