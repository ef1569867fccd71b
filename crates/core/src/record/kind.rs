//! `SetRecordKind`: stores the settings for all records of a kind. A kind without stored settings
//! uses the defaults.

use serde::{Deserialize, Serialize};

use super::logins::LoginDeclaration;
use crate::codec::read_row;
use crate::command::{AttemptLimits, OnExpiry, RecordKindSettings, SetRecordKind};
use crate::context::Context;
use crate::error::ApplyResult;
use crate::ids::{RecordKind, TenantId};
use crate::limits;
use crate::reply::{Refusal, Success};
use crate::rows::keys::{self, kind};
use crate::tables::{ReadTables, RowsResult};
use crate::tenant::Tenant;

/// The stored settings of a kind.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename = "KindRow")]
pub(crate) struct KindRow {
    on_expiry: OnExpiry,
    /// The limits on failed lookups, which protect against the guessing of keys.
    attempts: Option<AttemptLimits>,
    /// The declaration of whether records of this kind count as logins, or `None` if no caller has
    /// declared that. A logout of all users revokes only the records that are logins.
    pub(super) declaration: Option<LoginDeclaration>,
}

impl KindRow {
    pub(crate) fn settings(&self) -> RecordKindSettings {
        RecordKindSettings { on_expiry: self.on_expiry, attempts: self.attempts }
    }

    /// Returns whether the records of this kind are declared to be logins, or `None` if nothing was
    /// declared.
    pub(crate) fn logins(&self) -> Option<bool> {
        self.declaration.and_then(|declaration| declaration.logins)
    }
}

/// Returns the stored settings of a record kind, or the default settings if none are stored.
pub(super) fn load(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    kind: &RecordKind,
) -> RowsResult<KindRow> {
    Ok(read_row(tables, &keys::record_kind(tenant_id, kind))?.unwrap_or_default())
}

/// Returns the settings of a kind. They are pinned in memory, so this does no disk I/O.
pub(crate) fn settings(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    kind: &RecordKind,
) -> RowsResult<RecordKindSettings> {
    Ok(load(tables, tenant_id, kind)?.settings())
}

/// Applies `SetRecordKind`. Refuses a new kind if the tenant already has settings for
/// [`limits::RECORD_KINDS_MAX`] kinds.
pub(crate) fn set(ctx: &mut Context<'_>, tenant: &Tenant, command: &SetRecordKind) -> ApplyResult {
    let tenant_id = &tenant.id;
    command.check()?;

    let key = keys::record_kind(tenant_id, &command.kind);
    let old: Option<KindRow> = read_row(ctx.tables, &key)?;
    if old.is_none() {
        let (from, to) = keys::tenant_range(kind::RECORD_KIND, tenant_id);
        let kind_count = ctx.tables.scan(&from, &to, limits::RECORD_KINDS_MAX)?.len();
        if kind_count >= limits::RECORD_KINDS_MAX {
            return Err(Refusal::limit("RECORD_KINDS_MAX", limits::RECORD_KINDS_MAX).into());
        }
    }

    let RecordKindSettings { on_expiry, attempts } = command.settings;
    let mut row = KindRow { on_expiry, attempts, ..old.unwrap_or_default() };
    // Preserve the declaration if the caller omits it, as older clients do.
    if let Some(logins) = command.logins {
        let previous_declaration = row.declaration.unwrap_or_default();
        row.declaration = Some(previous_declaration.redeclare(tenant, logins, ctx.position));
    }

    ctx.write(key, &row)?;
    Ok(Success::RecordKindSet)
}
