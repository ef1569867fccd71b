//! [`TenantRows`], the read context for all code that evaluates a tenant's data.

use crate::ids::{TenantId, UnixMs};
use crate::tables::ReadTables;

use super::Tenant;

/// A tenant, the rows that contain its data, and the time at which they are read.
#[derive(Clone, Copy)]
pub(crate) struct TenantRows<'a> {
    pub(crate) tables: &'a dyn ReadTables,
    pub(crate) tenant: &'a Tenant,
    /// The time that expiry and retention are compared with.
    pub(crate) now: UnixMs,
}

impl<'a> TenantRows<'a> {
    pub(crate) fn id(&self) -> &'a TenantId {
        &self.tenant.id
    }
}
