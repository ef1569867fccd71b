//! Lets a predicate reach the access tokens of a login that is only a record.
//!
//! An access token has no address among its claims, so a predicate reaches it through its family. A
//! login without a refresh token has no family. Its record and its access tokens can still name a
//! family id, which is then denied when a predicate revokes the record. This module never affects a
//! family that exists.

use super::denial::DenyListEntry;
use super::sweep::CandidateSource;
use crate::codec::read_row;
use crate::context::subject_index::NameDigest;
use crate::context::{Context, expiry};
use crate::ids::FamilyId;
use crate::record::RecordRow;
use crate::reply::{EventKind, RevokedBy};
use crate::rows::keys::{self, Root, kind};
use crate::tables::RowsResult;
use crate::tenant::{Tenant, TenantRows};

/// Returns the predicate that has revoked the login record which names `family`, if the sweep may
/// not have denied that id yet. An id belongs to one login, so only one record is read.
pub(super) fn find_unswept(
    rows: TenantRows<'_>,
    family: FamilyId,
) -> RowsResult<Option<RevokedBy>> {
    if rows.tenant.active_predicates.is_empty() {
        return Ok(None);
    }

    let name = NameDigest::from_family_claim(family);
    let index = CandidateSource::Index(keys::subject::entries(rows.id(), name, kind::RECORD));
    let (from, to) = index.range(rows.id(), kind::RECORD, None);
    let entries = rows.tables.scan(&from, &to, 1)?;
    let Some((entry, _)) = entries.first() else { return Ok(None) };
    let record: Option<RecordRow> = read_row(rows.tables, index.record(entry))?;
    Ok(record.and_then(|record| record.revoking_predicate(rows.tenant)))
}

/// Denies the access tokens of a login record that a predicate has revoked, and notifies watchers.
pub(super) fn deny(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    record: &RecordRow,
    revoked_by: &RevokedBy,
) -> RowsResult<()> {
    let Some(family) = record.family_claim() else { return Ok(()) };
    if ctx.tables.get(&keys::family(&tenant.id, family))?.is_some() {
        return Ok(());
    }

    let until = ctx.tokens_expired_at(tenant)?;
    let denial = DenyListEntry { position: revoked_by.position, at: revoked_by.at, until };
    expiry::write(ctx, keys::denied_root(&tenant.id, Root::Family(family)), &denial, until)?;
    ctx.event(&tenant.id, Some(family), EventKind::FamilyRevoked { cause: revoked_by.cause });
    Ok(())
}
