//! Keys of predicates: while they are active, and after their sweep has finished.

use crate::ids::{Position, TenantId};

use super::{all_of_tenant, split_tenant, take_number};

/// Returns the range of the rows of a kind, in all tenants after this one.
pub(crate) fn behind_tenant(kind: u8, tenant: Option<&TenantId>) -> (Vec<u8>, Vec<u8>) {
    let end_of = |tenant| all_of_tenant(kind, tenant).1;
    (tenant.map_or(vec![kind], end_of), vec![kind + 1])
}

/// Returns the tenant and the position in the key of an active predicate.
pub(crate) fn active_of(key: &[u8]) -> Option<(TenantId, Position)> {
    let (tenant, position) = split_tenant(key)?;
    Some((tenant, Position(take_number(position)?)))
}
