//! The listings and statistics that the web console displays.

use jeton_wire::pb::admin_v1 as pb;
pub use jeton_wire::pb::admin_v1::{
    EventKind, EventSummary, GetOverviewResponse as Overview, ListEventsResponse as EventPage,
    ListLocksResponse as LockPage, ListLoginsResponse as LoginPage, LockSummary, LoginKind,
    LoginState, LoginSummary,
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
        self.read(deadline, pb::GetOverviewRequest::default()).await
    }

    /// Makes the node verify its files, and check whether it would start again. Its status then
    /// lists the findings as problems. A node of release 0.3.0 checks nothing.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors), also if the checks don't finish in
    /// time.
    pub async fn check_restart(&self, deadline: impl Into<Deadline>) -> Result<(), Error> {
        let request = pb::GetOverviewRequest { check_restart: true };
        self.read(deadline, request).await.map(drop)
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

    /// Returns a page of a subject's logins of one kind, each with its state. If `kind` selects
    /// refresh token families, an empty `subject` lists those of all subjects. Pass an empty
    /// `page_token` for the first page.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn list_logins(
        &self,
        tenant: &str,
        subject: &str,
        kind: LoginKind,
        page_token: &str,
        deadline: impl Into<Deadline>,
    ) -> Result<LoginPage, Error> {
        let request = pb::ListLoginsRequest {
            tenant: tenant.to_owned(),
            kind: kind.into(),
            subject: subject.to_owned(),
            page_token: page_token.to_owned(),
        };
        self.read(deadline, request).await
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
