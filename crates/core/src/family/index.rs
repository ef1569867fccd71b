//! Indexes of families by their roots: one row for each root of a family, in the order of creation.
//!
//! A *root* is something that a family belongs to, such as its subject, client, device or session.
//!
//! The entries are written by the same command as the family's row. They are removed together with
//! the row, or earlier, once the family has been inactive for longer than the retention period.
//! Reads no longer return such a family, so the early removal changes no reply. Rotations write no
//! index entry. A separate row counts the tenant's family rows, including those of ended families.
//!
//! [`subject_index`] is a different index from `index::SUBJECT`: it serves the erasure of personal
//! data, and lists a family only once the family has left the indexes here.

use super::FamilyRow;
use crate::codec::{FORMAT, decode_row, encode, read_row};
use crate::command::TenantSettings;
use crate::context::Context;
use crate::context::subject_index::{self, NameDigest};
use crate::ids::{FamilyId, Position, TenantId};
use crate::reply::EventKind;
use crate::revocation::exchange;
use crate::rows::keys::{self, index};
use crate::tables::{ReadTables, RowsResult};

/// Returns the key prefixes of the indexes that contain a family.
fn index_prefixes(tenant_id: &TenantId, row: &FamilyRow) -> Vec<Vec<u8>> {
    let subject = row.subject.as_str();
    let client = row.client.as_str();
    let mut indexes = vec![
        keys::family_index(tenant_id, index::SUBJECT, &[subject]),
        keys::family_index(tenant_id, index::CLIENT, &[client]),
        keys::family_index(tenant_id, index::SUBJECT_CLIENT, &[subject, client]),
    ];

    if let Some(device) = &row.device {
        indexes.push(keys::family_index(tenant_id, index::DEVICE, &[device.as_str()]));
    }
    if let Some(session) = &row.session {
        indexes.push(keys::family_index(tenant_id, index::SESSION, &[session.as_str()]));
    }
    if let Some(grant) = &row.links.grant {
        indexes.push(keys::family_index(tenant_id, index::GRANT, &[grant.as_str()]));
    }
    indexes
}

/// Returns the key prefix of the most selective index for the given subject, client, device and
/// session. Returns `None` if all four are `None`.
pub(crate) fn most_selective(
    tenant_id: &TenantId,
    [subject, client, device, session]: [Option<&str>; 4],
) -> Option<Vec<u8>> {
    if let Some(session) = session {
        return Some(keys::family_index(tenant_id, index::SESSION, &[session]));
    }
    if let Some(subject) = subject
        && let Some(client) = client
    {
        return Some(keys::family_index(tenant_id, index::SUBJECT_CLIENT, &[subject, client]));
    }
    if let Some(device) = device {
        return Some(keys::family_index(tenant_id, index::DEVICE, &[device]));
    }
    if let Some(subject) = subject {
        return Some(keys::family_index(tenant_id, index::SUBJECT, &[subject]));
    }
    client.map(|client| keys::family_index(tenant_id, index::CLIENT, &[client]))
}

/// Adds a new family to its indexes.
pub(crate) fn insert(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    family: FamilyId,
    row: &FamilyRow,
) {
    for index in index_prefixes(tenant_id, row) {
        // The key holds all of an entry's information. `[FORMAT]` is the encoding of an empty
        // value.
        ctx.put(keys::index_entry(index, row.created, family), None, vec![FORMAT]);
    }
}

/// Removes a family from its indexes. Does nothing if it was removed before.
pub(crate) fn remove(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    family: FamilyId,
    row: &FamilyRow,
) -> RowsResult<()> {
    for index in index_prefixes(tenant_id, row) {
        ctx.remove(&keys::index_entry(index, row.created, family))?;
    }

    exchange::remove(ctx, tenant_id, family, row)?;
    // If the family was retired, also remove its entry in `subject_index`. The last two arguments
    // are the old and the new digests under which the row is listed.
    subject_index::update(
        ctx,
        &keys::family(tenant_id, family),
        subject_digest(row).as_slice(),
        &[],
    )
}

/// Removes an ended family from the regular family indexes, but keeps its row. Adds the family to
/// [`subject_index`] instead, because an erasure must still be able to find the row.
pub(crate) fn retire(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    family: FamilyId,
    row: &FamilyRow,
) -> RowsResult<()> {
    remove(ctx, tenant_id, family, row)?;
    subject_index::update(
        ctx,
        &keys::family(tenant_id, family),
        &[],
        subject_digest(row).as_slice(),
    )
}

/// Returns the digest of the family's subject, if [`subject_index`] must list this family.
///
/// That index lists a family only after [`retire`] has removed it from the regular family indexes.
/// Returns `None` before then, or if the family's subject was erased.
pub(crate) fn retired_name(
    tables: &dyn ReadTables,
    key: &[u8],
    value: &[u8],
) -> RowsResult<Option<NameDigest>> {
    let Some((tenant_id, family)) = keys::parse_family(key) else { return Ok(None) };
    let row = FamilyRow::decode(value)?;

    let index = keys::family_index(&tenant_id, index::SUBJECT, &[row.subject.as_str()]);
    let is_retired = tables.get(&keys::index_entry(index, row.created, family))?.is_none();
    Ok(if is_retired { subject_digest(&row) } else { None })
}

fn subject_digest(row: &FamilyRow) -> Option<NameDigest> {
    (row.subject != subject_index::erased_subject()).then(|| NameDigest::from_subject(&row.subject))
}

/// Increments the tenant's family count. Returns whether the tenant now exceeds its soft quota.
pub(crate) fn increment_count(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    settings: &TenantSettings,
) -> RowsResult<bool> {
    let total = update_count(ctx, tenant_id, |total| total.saturating_add(1))?;
    let quota = settings.families_max_soft;
    // A quota of 0 means no quota. Emit the event only when the count crosses the quota.
    if quota != 0 && total == quota.saturating_add(1) {
        let no_family = None;
        ctx.event(tenant_id, no_family, EventKind::SoftQuota { kept: total });
    }
    Ok(quota != 0 && total > quota)
}

/// Decrements the tenant's family count.
pub(crate) fn decrement_count(ctx: &mut Context<'_>, tenant_id: &TenantId) -> RowsResult<()> {
    update_count(ctx, tenant_id, |total| total.saturating_sub(1)).map(drop)
}

/// Returns the number of the tenant's family rows, including those of ended families.
pub(crate) fn family_count(tables: &dyn ReadTables, tenant_id: &TenantId) -> RowsResult<u64> {
    Ok(read_row(tables, &keys::family_index(tenant_id, index::COUNT, &[]))?.unwrap_or_default())
}

fn update_count(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    change: impl Fn(u64) -> u64,
) -> RowsResult<u64> {
    let key = keys::family_index(tenant_id, index::COUNT, &[]);
    let old = ctx.tables.get(&key)?;
    let old_total = match &old {
        Some(row) => decode_row(row)?,
        None => 0,
    };
    let total = change(old_total);
    ctx.put(key, old.as_ref(), encode(&total));
    Ok(total)
}

/// An entry of a family index: the log position of the family's creation, and its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexedFamily {
    pub(crate) created: Position,
    pub(crate) family: FamilyId,
}

/// Returns up to `rows_max` entries of an index that follow the cursor `after`, in the order of
/// creation.
pub(crate) fn scan(
    tables: &dyn ReadTables,
    index: &[u8],
    after: Option<IndexedFamily>,
    rows_max: usize,
) -> RowsResult<Vec<IndexedFamily>> {
    let (mut from, to) = keys::range(index.to_vec());
    if let Some(IndexedFamily { created, family }) = after {
        from = keys::successor(&keys::index_entry(from, created, family));
    }

    let rows = tables.scan(&from, &to, rows_max)?;
    let entries = rows.iter().filter_map(|(key, _)| keys::index_target(key));
    Ok(entries.map(|(created, family)| IndexedFamily { created, family }).collect())
}
