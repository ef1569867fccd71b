//! Keys of predicates: while they are active, and after their sweep has finished.

use crate::ids::{Position, TenantId};

use super::{split_tenant, take_number, tenant_range};

/// Returns the key range of the rows of `kind` in all tenants that sort after `tenant`, or in all
/// tenants if it is `None`.
pub(crate) fn range_after_tenant(kind: u8, tenant: Option<&TenantId>) -> (Vec<u8>, Vec<u8>) {
    let end_of_kind = vec![kind + 1];
    let Some(tenant) = tenant else { return (vec![kind], end_of_kind) };
    let (_, end_of_tenant) = tenant_range(kind, tenant);
    (end_of_tenant, end_of_kind)
}

/// Returns the tenant and the position in the key of an active predicate.
pub(crate) fn parse_active(key: &[u8]) -> Option<(TenantId, Position)> {
    let (tenant, position) = split_tenant(key)?;
    Some((tenant, Position(take_number(position)?)))
}
