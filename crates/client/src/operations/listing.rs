//! Lists refresh token families page by page, and counts them.

use jeton_types::ids::{ClientId, DeviceId, GrantId, SessionId, SubjectId};
use jeton_types::read::{FamilyQuery, FamilyView};
use jeton_wire::decode::{Consistency, PAGE_SIZE_DEFAULT};
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::token::count_families::{self, Count};
use jeton_wire::token::list_families;

use crate::answer::Read;
use crate::builder::Validator;
use crate::client::Deadline;
use crate::client::tenant::{Tenant, response_mismatch};
use crate::error::Error;
use crate::id::IntoId;
use crate::transport::retry::RetryPolicy;

/// A query for the families that match *all* of its criteria. It matches only active families,
/// unless [`Families::include_dead`] is set.
#[derive(Debug, Clone)]
pub struct Families {
    validator: Validator,
    query: FamilyQuery,
    page_size: u32,
    consistency: Consistency,
}

impl Families {
    fn new() -> Self {
        Self {
            validator: Validator::default(),
            query: FamilyQuery::default(),
            page_size: PAGE_SIZE_DEFAULT,
            consistency: Consistency::Linearizable,
        }
    }

    /// Creates a query for the families of a subject.
    pub fn of_subject(subject: impl IntoId<SubjectId>) -> Self {
        Self::new().subject(subject)
    }

    /// Creates a query for the families of an OAuth client.
    pub fn of_client(client: impl IntoId<ClientId>) -> Self {
        Self::new().client(client)
    }

    /// Creates a query for the families on a device.
    pub fn on_device(device: impl IntoId<DeviceId>) -> Self {
        Self::new().device(device)
    }

    /// Creates a query for the families that are bound to a session.
    pub fn of_session(session: impl IntoId<SessionId>) -> Self {
        Self::new().session(session)
    }

    /// Creates a query for the families that belong to a grant.
    pub fn of_grant(grant: impl IntoId<GrantId>) -> Self {
        Self::new().grant(grant)
    }

    /// Matches only families that belong to this grant.
    #[must_use]
    pub fn grant(mut self, grant: impl IntoId<GrantId>) -> Self {
        self.query.grant = self.validator.id("filter.grant", grant);
        self
    }

    /// Matches only families of this subject.
    #[must_use]
    pub fn subject(mut self, subject: impl IntoId<SubjectId>) -> Self {
        self.query.subject = self.validator.id("filter.subject", subject);
        self
    }

    /// Matches only families of this client.
    #[must_use]
    pub fn client(mut self, client: impl IntoId<ClientId>) -> Self {
        self.query.client = self.validator.id("filter.client", client);
        self
    }

    /// Matches only families on this device.
    #[must_use]
    pub fn device(mut self, device: impl IntoId<DeviceId>) -> Self {
        self.query.device = self.validator.id("filter.device", device);
        self
    }

    /// Matches only families that are bound to this session.
    #[must_use]
    pub fn session(mut self, session: impl IntoId<SessionId>) -> Self {
        self.query.session = self.validator.id("filter.session", session);
        self
    }

    /// Also matches revoked, expired and suspended families. The cluster reports an ended family,
    /// and the reason why it ended, for 24 hours.
    #[must_use]
    pub fn include_dead(mut self) -> Self {
        self.query.include_dead = true;
        self
    }

    /// Sets the page size, 1 to 1,000. Default 100.
    #[must_use]
    pub fn page_size(mut self, page_size: u32) -> Self {
        self.page_size = page_size;
        self
    }

    /// Sets the read consistency. Default: linearizable.
    #[must_use]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// Matches only families whose attribute has exactly this value. Can be used up to 16 times.
    #[must_use]
    pub fn attribute(mut self, name: &str, value: &str) -> Self {
        self.query.attributes.push((name.into(), value.into()));
        self.query.attributes.sort();
        self
    }
}

/// A page of families, in the order of their creation.
#[derive(Debug, Clone, PartialEq)]
pub struct FamilyPage {
    /// The families, without their payloads. A page may be short or empty even if more pages
    /// follow.
    pub families: Vec<FamilyView>,
    /// The token of the next page, or `None` on the last page.
    pub next: Option<String>,
}

/// The result of [`Tenant::count_families`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FamilyCount {
    /// The number of families. Exact up to 10,000, unless `at_least` is set.
    pub families: u64,
    /// Whether counting stopped early, so that `families` is only a lower bound.
    pub at_least: bool,
}

impl Tenant {
    /// Returns a page of the matching families. Pass `None` as `page` for the first page, and
    /// [`FamilyPage::next`] for each following page.
    ///
    /// A family that matches throughout the listing appears exactly once. A family that starts or
    /// stops matching in the meantime may or may not appear.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if there are no criteria or `page` belongs to another listing,
    /// [`Error::Refused`] with `TenantUnknown`, and the [common errors](Error#common-errors).
    pub async fn list_families(
        &self,
        families: &Families,
        page: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<FamilyPage>, Error> {
        families.validator.finish()?;
        let page_token = page.unwrap_or_default();
        if families.page_size == 0 {
            return Err(Error::violation("page_size", "is 0: ask for 1 to 1,000 families"));
        }

        let Families { query, page_size, consistency, .. } = families;
        let build_request = || {
            Request::ListFamilies(list_families::encode_request(
                self.id(),
                query,
                *page_size,
                page_token,
                *consistency,
            ))
        };
        let response = self.call(RetryPolicy::Read, deadline.into(), build_request).await?;

        let Response::ListFamilies(response) = response else { return Err(response_mismatch()) };
        let page = Read::from_decoded(list_families::decode_response(response))?;
        Ok(page.map(|page| FamilyPage { families: page.rows, next: page.next }))
    }

    /// Counts the matching families. The scan visits each family once, but is not a snapshot:
    /// families may be created or end concurrently.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if there are no criteria, [`Error::Refused`] with
    /// `TenantUnknown`, and the [common errors](Error#common-errors).
    pub async fn count_families(
        &self,
        families: &Families,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<FamilyCount>, Error> {
        families.validator.finish()?;
        let Families { query, consistency, .. } = families;
        let build_request = || {
            Request::CountFamilies(count_families::encode_request(self.id(), query, *consistency))
        };
        let response = self.call(RetryPolicy::Read, deadline.into(), build_request).await?;

        let Response::CountFamilies(response) = response else { return Err(response_mismatch()) };
        let count = Read::from_decoded(count_families::decode_response(response))?;
        Ok(count.map(|Count { families, at_least }| FamilyCount { families, at_least }))
    }
}
