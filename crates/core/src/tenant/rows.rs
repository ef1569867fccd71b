//! The rows of one tenant at one moment. All rules about the tenant's data use them.

use crate::ids::{TenantId, UnixMs};

use super::Tenant;

/// A tenant, the rows that contain its data, and the time at which they are read.
pub(crate) struct TenantRows<'a, T> {
    pub(crate) tables: &'a T,
    pub(crate) tenant: &'a Tenant,
    /// The time that expiry and retention are compared with.
    pub(crate) now: UnixMs,
}

impl<'a, T> TenantRows<'a, T> {
    pub(crate) fn id(&self) -> &'a TenantId {
        &self.tenant.id
    }
}

impl<T> Clone for TenantRows<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for TenantRows<'_, T> {}
