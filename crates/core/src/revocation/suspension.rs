//! `Suspend` and `Resume`: deactivate a *root* (a subject, client, family or tenant) for a while.
//!
//! A suspension is evaluated like a revocation, with three differences. It applies to all logins of
//! the root regardless of their origin, it doesn't start their retention period, and it can be
//! lifted. Logins continue to expire while they are suspended. Resuming does not reactivate a login
//! that was also revoked.
//!
//! The suspension of a subject, client or tenant is a row. It is only looked up if the tenant's row
//! records that this kind of root has ever been suspended. The suspension of a family is stored in
//! the family's own row.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::{decode_row, encode, read_row};
use crate::command::{Resume, Suspend, Suspendable};
use crate::context::Context;
use crate::error::ApplyResult;
use crate::family;
use crate::ids::{ClientId, FamilyId, Position, SubjectId, TenantId, UnixMs};
use crate::reply::{EventKind, Refusal, RevocationCause, RevokedBy, Success};
use crate::revocation::{resumed, roots};
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult};
use crate::tenant::{self, Tenant, TenantRow, TenantRows};

/// An active suspension, with its start and reason.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Suspended")]
pub(crate) struct SuspensionRow {
    position: Position,
    pub(crate) at: UnixMs,
    reason: Option<Arc<str>>,
}

impl SuspensionRow {
    /// Converts the suspension to the [`RevokedBy`] that a refusal reports as its cause.
    pub(crate) fn into_revoked_by(self) -> RevokedBy {
        let Self { position, at, reason } = self;
        RevokedBy { cause: RevocationCause::Suspension, position, at, reason }
    }
}

/// Identifies a subject's suspension, in row keys and as a bit in the tenant's `suspensions` field.
/// [`CLIENT`] and [`TENANT`] do so for the other roots whose suspensions have their own rows.
pub(crate) const SUBJECT: u8 = 1;
pub(crate) const CLIENT: u8 = 2;
pub(crate) const TENANT: u8 = 4;

/// Returns the earliest suspension that is in force for the subject, the client or the tenant.
pub(crate) fn suspended_by(
    rows: TenantRows<'_>,
    subject: Option<&str>,
    client: Option<&str>,
) -> RowsResult<Option<RevokedBy>> {
    let mut earliest_suspension = None;
    let candidates = [(SUBJECT, subject), (CLIENT, client), (TENANT, Some(""))];
    for (kind, name) in candidates {
        let Some(name) = name else { continue };
        // Skip the lookup if the tenant has never suspended this kind of root.
        if rows.tenant.suspensions & kind == 0 {
            continue;
        }
        let suspension_row = read_row(rows.tables, &keys::suspension(rows.id(), kind, name))?;
        earliest_suspension = roots::earliest(
            earliest_suspension,
            suspension_row.map(SuspensionRow::into_revoked_by),
        );
    }
    Ok(earliest_suspension)
}

/// Applies `Suspend`, which takes effect immediately. If the root is already suspended, the
/// existing suspension is left unchanged.
pub(crate) fn suspend(ctx: &mut Context<'_>, tenant: &Tenant, command: &Suspend) -> ApplyResult {
    command.check()?;

    let reason = command.reason.clone();
    let suspension_row = SuspensionRow { position: ctx.position, at: ctx.now, reason };
    let (kind, key) = match &command.what {
        Suspendable::Family(family) => {
            return set_family_suspension(
                ctx,
                tenant,
                *family,
                &command.what,
                Some(suspension_row),
            );
        }
        target => kind_and_key(&tenant.id, target),
    };
    if ctx.tables.get(&key)?.is_some() {
        return Ok(Success::Suspended { already: true });
    }

    ctx.put(key, None, encode(&suspension_row));
    if tenant.suspensions & kind == 0 {
        let suspensions = tenant.suspensions | kind;
        tenant::store(ctx, &tenant.id, &TenantRow { suspensions, ..tenant.row.clone() })?;
    }

    let no_family = None;
    ctx.event(&tenant.id, no_family, EventKind::Suspended { what: command.what.clone() });
    Ok(Success::Suspended { already: false })
}

/// Applies `Resume`: lifts a root's suspension. Its logins become active again, unless they have
/// been revoked or have expired.
pub(crate) fn resume(ctx: &mut Context<'_>, tenant: &Tenant, command: &Resume) -> ApplyResult {
    let key = match &command.what {
        Suspendable::Family(family) => {
            let new_suspension = None;
            return set_family_suspension(ctx, tenant, *family, &command.what, new_suspension);
        }
        target => kind_and_key(&tenant.id, target).1,
    };
    let Some(old_row) = ctx.tables.get(&key)? else {
        return Ok(Success::Resumed { already: true });
    };

    ctx.delete(&key, &old_row);
    resumed::record_resumption(
        ctx,
        &tenant.id,
        &command.what,
        decode_row::<SuspensionRow>(&old_row)?.at,
    )?;
    let no_family = None;
    ctx.event(&tenant.id, no_family, EventKind::Resumed { what: command.what.clone() });
    Ok(Success::Resumed { already: false })
}

/// Returns whether this subject, client or tenant is itself suspended. Suspensions of other roots
/// are ignored.
pub(crate) fn has_row(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    target: &Suspendable,
) -> RowsResult<bool> {
    Ok(tables.get(&kind_and_key(tenant_id, target).1)?.is_some())
}

/// Replaces a subject's suspension with one that starts now and has no reason. An erasure only
/// removes rows that are older than itself, so this keeps the subject suspended through an erasure.
pub(crate) fn renew(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    target: &Suspendable,
) -> RowsResult<()> {
    let suspension_row = SuspensionRow { position: ctx.position, at: ctx.now, reason: None };
    ctx.write(kind_and_key(tenant_id, target).1, &suspension_row)
}

/// Returns the kind and row key of a subject's, client's or tenant's suspension.
///
/// Panics for a family, whose suspension has no row of its own.
pub(super) fn kind_and_key(tenant_id: &TenantId, target: &Suspendable) -> (u8, Vec<u8>) {
    let (kind, name) = match target {
        Suspendable::Subject(subject) => (SUBJECT, subject.as_str()),
        Suspendable::Client(client) => (CLIENT, client.as_str()),
        Suspendable::Tenant => (TENANT, ""),
        Suspendable::Family(_) => unreachable!("a family's suspension is stored in its own row"),
    };
    (kind, keys::suspension(tenant_id, kind, name))
}

/// Parses the suspended root from the kind and name in a row key.
pub(crate) fn parse_target(kind: u8, name: &str) -> Option<Suspendable> {
    match kind {
        SUBJECT => SubjectId::new(name).ok().map(Suspendable::Subject),
        CLIENT => ClientId::new(name).ok().map(Suspendable::Client),
        TENANT => Some(Suspendable::Tenant),
        _ => None,
    }
}

/// Suspends a family, or resumes it if `new_suspension` is `None`. Fails with the corresponding
/// refusal if the family is unknown, revoked or expired.
fn set_family_suspension(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    family: FamilyId,
    what: &Suspendable,
    new_suspension: Option<SuspensionRow>,
) -> ApplyResult {
    let loaded_family = family::load(ctx.tenant_rows(tenant), family)?;
    let mut loaded_family = loaded_family.ok_or(Refusal::NotFound)?.without_suspension();
    loaded_family.liveness(ctx.now).require_active()?;

    // Whether the family is already in the requested state.
    let already = loaded_family.row.suspended.is_some() == new_suspension.is_some();
    let is_suspending = new_suspension.is_some();
    if !already {
        if let Some(lifted_suspension) = &loaded_family.row.suspended {
            resumed::record_resumption(ctx, &tenant.id, what, lifted_suspension.at)?;
        }
        loaded_family.row.suspended = new_suspension;
        ctx.put(loaded_family.key, Some(&loaded_family.bytes), loaded_family.row.encode());

        let what = what.clone();
        let event =
            if is_suspending { EventKind::Suspended { what } } else { EventKind::Resumed { what } };
        ctx.event(&tenant.id, Some(family), event);
    }

    Ok(if is_suspending { Success::Suspended { already } } else { Success::Resumed { already } })
}
