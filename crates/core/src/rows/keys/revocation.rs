//! Row keys of predicates, which revoke all logins that match some criteria. A predicate is
//! *active* until a background sweep has marked each of those logins as revoked.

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

/// Parses an active predicate's row key into its tenant and the log position of its creation.
pub(crate) fn parse_active(key: &[u8]) -> Option<(TenantId, Position)> {
    let (tenant, position) = split_tenant(key)?;
    Some((tenant, Position(take_number(position)?)))
}
