//! The listings and statistics that the console displays.

use jeton_wire::pb::admin_v1 as pb;
pub use jeton_wire::pb::admin_v1::{
    EventKind, EventSummary, GetOverviewResponse as Overview, ListEventsResponse as EventPage,
    ListLocksResponse as LockPage, LockSummary,
};

use super::Admin;
use crate::client::Deadline;
use crate::error::Error;

impl Admin {
    /// Returns the cluster's health, and its traffic within the last hour.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn overview(&self, deadline: impl Into<Deadline>) -> Result<Overview, Error> {
        self.read(deadline, pb::GetOverviewRequest {}).await
    }

    /// Returns a page of a tenant's token thefts, revocations or suspensions, depending on `kind`.
    /// Pass an empty `page_token` for the first page.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn list_events(
        &self,
        tenant: &str,
        kind: EventKind,
        page_token: &str,
        deadline: impl Into<Deadline>,
    ) -> Result<EventPage, Error> {
        let tenant = tenant.to_owned();
        let page_token = page_token.to_owned();
        self.read(deadline, pb::ListEventsRequest { tenant, kind: kind.into(), page_token }).await
    }

    /// Returns a page of the tenant's locks that have a holder or waiters. Pass an empty
    /// `page_token` for the first page.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn list_locks(
        &self,
        tenant: &str,
        page_token: &str,
        deadline: impl Into<Deadline>,
    ) -> Result<LockPage, Error> {
        let tenant = tenant.to_owned();
        let page_token = page_token.to_owned();
        self.read(deadline, pb::ListLocksRequest { tenant, page_token }).await
    }
}
