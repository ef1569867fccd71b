//! Bulk revocation by criteria, such as "all of Alice's tokens on this device". A [`Cut`] holds the
//! criteria. The revocation is one write and takes effect at once. The cluster then visits the
//! matching rows in a background *sweep*, whose progress [`Tenant::revocation`] reports.

use std::sync::Once;

use jeton_types::command::{Except, RevokeGrant, RevokeWhere};
use jeton_types::ids::{
    ClientId, DeviceId, FamilyId, GrantId, Position, RequestId, SessionId, SubjectId, UnixMs,
};
use jeton_types::ip::IpRange;
use jeton_types::reply::{
    MatchCount as FullMatchCount, RevocationView as RevocationProgress, RevokedWhere,
};
use jeton_wire::Violation;
use jeton_wire::decode::Consistency;
use jeton_wire::pb::v1::operation::Request;
use jeton_wire::pb::v1::operation_result::Response;
use jeton_wire::revocation::get_revocation;
use jeton_wire::revocation::revoke_where::{self, RevokeWhereResult};

use crate::answer::Read;
use crate::builder::Validator;
use crate::client::Deadline;
use crate::client::tenant::{Tenant, decode_response, into_result, into_value, response_mismatch};
use crate::error::Error;
use crate::id::IntoId;
use crate::transport::retry::RetryPolicy;

/// The start of the year 2001 in Unix milliseconds. If a caller passes a smaller timestamp, it has
/// probably used seconds by mistake.
pub(crate) const TIMESTAMP_MIN: UnixMs = UnixMs(978_307_200_000);

/// Records whether the caller has set a revocation criterion twice, for example two different
/// subjects. That is probably a mistake, because only the last value is revoked.
#[derive(Debug, Clone)]
struct CriterionOverwriteDetector {
    was_overwritten: bool,
}

impl CriterionOverwriteDetector {
    fn set<T: PartialEq>(&mut self, criterion: &mut Option<T>, value: Option<T>) {
        self.was_overwritten |= criterion.is_some() && *criterion != value;
        *criterion = value;
    }
}

/// The criteria of a revocation. It applies to every token, session and record that matches *all*
/// criteria and was created before the revocation. It takes effect at once, regardless of the
/// number of matches.
#[derive(Debug, Clone)]
pub struct Cut {
    validator: Validator,
    pub(crate) revoke: RevokeWhere,
    grant: Option<GrantId>,
    overwrite_detector: CriterionOverwriteDetector,
    pub(crate) request: Option<RequestId>,
}

impl Cut {
    fn new() -> Self {
        let validator = Validator::default();
        let revoke = RevokeWhere::default();
        Self {
            validator,
            revoke,
            grant: None,
            overwrite_detector: CriterionOverwriteDetector { was_overwritten: false },
            request: None,
        }
    }

    /// Selects everything that belongs to a subject, to log the user out everywhere.
    pub fn of_subject(subject: impl IntoId<SubjectId>) -> Self {
        Self::new().subject(subject)
    }

    /// Selects everything that belongs to an OAuth client.
    pub fn of_client(client: impl IntoId<ClientId>) -> Self {
        Self::new().client(client)
    }

    /// Selects everything on a device.
    pub fn of_device(device: impl IntoId<DeviceId>) -> Self {
        Self::new().device(device)
    }

    /// Selects a session, and everything that is bound to it.
    pub fn of_session(session: impl IntoId<SessionId>) -> Self {
        Self::new().session(session)
    }

    /// Selects everything that belongs to a grant. Can't be combined with other criteria or
    /// exceptions.
    pub fn of_grant(grant: impl IntoId<GrantId>) -> Self {
        let mut revocation = Self::new();
        revocation.grant = revocation.validator.id("grant", grant);
        revocation
    }

    /// Selects every login of the tenant. Other records, such as registered clients, consents and
    /// lockouts, are unaffected. Can be combined with exceptions, but not with criteria.
    #[must_use]
    pub fn of_all_users() -> Self {
        let mut revocation = Self::new();
        revocation.revoke.all_users = true;
        revocation
    }

    /// Selects everything in the tenant, including all records. To revoke only the logins, use
    /// [`Cut::of_all_users`].
    #[must_use]
    pub fn of_whole_tenant() -> Self {
        Self::new()
    }

    /// Validates the revocation's criteria. Criteria that are valid but probably a mistake cause an
    /// error only if `tenant` is strict.
    fn check(&self, tenant: &Tenant) -> Result<(), Error> {
        static WARN_ONCE: Once = Once::new();
        self.validator.finish()?;
        let has_criteria = self.revoke.matching.names_any();
        if self.revoke.all_users && has_criteria {
            let problem = "can't be combined with criteria";
            return Err(Error::violation("all_users", problem.to_owned()));
        }

        // Detect two probable mistakes: a criterion that was set to two different values, and a
        // time that was given in seconds.
        let problem = match self.revoke.matching.created_before {
            _ if self.overwrite_detector.was_overwritten => {
                "has two values for one criterion: revoke once for each"
            }
            Some(before) if before < TIMESTAMP_MIN => "has a time before 2001: give milliseconds",
            _ => return Ok(()),
        };
        tenant.fail_if_strict(Error::violation("cut", problem.to_owned()), &WARN_ONCE)
    }

    /// Replaces the error of a node that is too old to support `all_users` with advice to upgrade.
    /// The node's own error suggests `whole_tenant`, which would also revoke the records that
    /// aren't logins.
    fn map_old_node_error(&self, error: Error) -> Error {
        if self.revoke.all_users
            && let Error::InvalidArgument { violations } = &error
            && violations.iter().any(|violation| violation.field == "whole_tenant")
        {
            return Error::violation("all_users", "needs release 0.4.0: upgrade all nodes first");
        }
        error
    }

    /// Returns the command that revokes the selected grant, or `None` if no grant is selected.
    fn grant_revocation(&self) -> Result<Option<RevokeGrant>, Error> {
        let Some(grant) = &self.grant else { return Ok(None) };
        let RevokeWhere { matching, except, reason, .. } = &self.revoke;
        let has_criteria = matching.names_any();
        if has_criteria || *except != Except::default() {
            let problem = "can't be combined with other criteria or exceptions";
            return Err(Error::violation("grant", problem.to_owned()));
        }
        Ok(Some(RevokeGrant { grant: grant.clone(), reason: reason.clone() }))
    }

    /// Restricts the revocation to this subject.
    #[must_use]
    pub fn subject(mut self, subject: impl IntoId<SubjectId>) -> Self {
        self.overwrite_detector
            .set(&mut self.revoke.matching.subject, self.validator.id("subject", subject));
        self
    }

    /// Restricts the revocation to this OAuth client.
    #[must_use]
    pub fn client(mut self, client: impl IntoId<ClientId>) -> Self {
        self.overwrite_detector
            .set(&mut self.revoke.matching.client, self.validator.id("client", client));
        self
    }

    /// Restricts the revocation to this device.
    #[must_use]
    pub fn device(mut self, device: impl IntoId<DeviceId>) -> Self {
        self.overwrite_detector
            .set(&mut self.revoke.matching.device, self.validator.id("device", device));
        self
    }

    /// Restricts the revocation to this session, and everything bound to it.
    #[must_use]
    pub fn session(mut self, session: impl IntoId<SessionId>) -> Self {
        self.overwrite_detector
            .set(&mut self.revoke.matching.session, self.validator.id("session", session));
        self
    }

    /// Restricts the revocation to logins that were created before the given time. That time must
    /// not be in the future.
    #[must_use]
    pub fn created_before(mut self, before: UnixMs) -> Self {
        self.overwrite_detector.set(&mut self.revoke.matching.created_before, Some(before));
        self
    }

    /// Exempts an active family from the revocation. If the family is bound to a session that is
    /// revoked, the family is still revoked with it. You can exempt at most 16 families and
    /// sessions in total.
    #[must_use]
    pub fn except_family(mut self, family: FamilyId) -> Self {
        self.revoke.except.families.push(family);
        self
    }

    /// Exempts an active session, and everything that is bound to it, from the revocation.
    #[must_use]
    pub fn except_session(mut self, session: impl IntoId<SessionId>) -> Self {
        self.revoke.except.sessions.extend(self.validator.id("except_sessions", session));
        self
    }

    /// Sets the reason for the revocation, at most 256 bytes. It appears in events and refusals.
    #[must_use]
    pub fn reason(mut self, reason: &str) -> Self {
        self.revoke.reason = Some(reason.into());
        self
    }

    /// Restricts the revocation to logins whose `region` attribute has this value. The value must
    /// not be empty, because an empty value would match every region.
    #[must_use]
    pub fn region(mut self, region: &str) -> Self {
        if region.is_empty() {
            self.validator.reject(Violation::new("region", "is empty: name one, or leave it out"));
        }
        self.overwrite_detector.set(&mut self.revoke.matching.region, Some(region.into()));
        self
    }

    /// Restricts the revocation to logins that were last used from this IP address range, such as
    /// `10.0.0.0/8`, `2001:db8::/32`, or a single address.
    #[must_use]
    pub fn ip(mut self, range: &str) -> Self {
        match range.parse::<IpRange>() {
            Ok(range) => self.overwrite_detector.set(&mut self.revoke.matching.ip, Some(range)),
            Err(error) => self.validator.reject(Violation::new("ip", error.to_string())),
        }
        self
    }

    /// Restricts the revocation to logins whose attribute `name` equals `value`. Can be used up to
    /// 16 times.
    #[must_use]
    pub fn attribute(mut self, name: &str, value: &str) -> Self {
        let attributes = &mut self.revoke.matching.attributes;
        match attributes.binary_search_by(|(known, _)| (**known).cmp(name)) {
            Ok(index) => {
                self.overwrite_detector.was_overwritten |= *attributes[index].1 != *value;
                attributes[index].1 = value.into();
            }
            Err(index) => attributes.insert(index, (name.into(), value.into())),
        }
        self
    }

    /// Sets the request id of this revocation.
    ///
    /// By default the client generates an id, and reuses it for retries.
    #[must_use]
    pub fn request_id(mut self, id: RequestId) -> Self {
        self.request = Some(id);
        self
    }
}

/// The number of families and sessions that a revocation matches. [`FullMatchCount`] also counts
/// records and Redis keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MatchCount {
    /// The number of families.
    pub families: u64,
    /// The number of sessions.
    pub sessions: u64,
    /// Whether both counts are exact. If not, `families` is an estimate, and `sessions` is a lower
    /// bound.
    pub exact: bool,
}

impl From<FullMatchCount> for MatchCount {
    fn from(count: FullMatchCount) -> Self {
        Self { families: count.families, sessions: count.sessions, exact: count.exact }
    }
}

/// The result of a revocation by criteria. It is in force from its position on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RevokedMatching {
    /// The revocation's log position, which identifies it.
    pub revocation: Position,
    /// Whether the revocation is stored as a predicate, which is evaluated against each login until
    /// a background sweep has marked all matches as revoked. Otherwise it is stored as a cutoff: a
    /// not-before log position for the given ids.
    pub predicate: bool,
    /// The exempted families and sessions that remain active.
    pub kept: Except,
    /// The number of families and sessions that the revocation matched, or `None` if the cluster
    /// could not count them in time.
    pub matched: Option<MatchCount>,
}

impl Tenant {
    /// Logs a user out everywhere, by revoking everything that belongs to the subject. `reason` may
    /// have up to 256 bytes, and appears in events and refusals. Returns the log position from
    /// which the logout is in force.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors). This call always behaves as if the
    /// tenant were [strict](Tenant::strict).
    pub async fn log_out(
        &self,
        subject: impl IntoId<SubjectId>,
        reason: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<Position, Error> {
        let mut revocation = Cut::of_subject(subject);
        revocation.revoke.reason = reason.map(Into::into);
        self.strict().revoke_where(revocation, deadline).await
    }

    /// Logs out all users of the tenant. Records other than logins, such as registered clients,
    /// consents and lockouts, are unaffected. Returns the log position from which the logout is in
    /// force.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors). This call always behaves as if the
    /// tenant were [strict](Tenant::strict). The cluster refuses the call until all of its nodes
    /// run release 0.4.0 or later.
    pub async fn log_out_all_users(
        &self,
        reason: Option<&str>,
        deadline: impl Into<Deadline>,
    ) -> Result<Position, Error> {
        let mut revocation = Cut::of_all_users();
        revocation.revoke.reason = reason.map(Into::into);
        self.strict().revoke_where(revocation, deadline).await
    }

    /// Atomically revokes everything that exists and matches `cut`. Returns the log position from
    /// which the revocation is in force.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn revoke_where(
        &self,
        cut: Cut,
        deadline: impl Into<Deadline>,
    ) -> Result<Position, Error> {
        Ok(self.revoke_matching(cut, deadline).await?.revocation)
    }

    /// Revokes everything that matches `cut`. Returns the revocation's log position, and the number
    /// of matching families and sessions.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn revoke_matching(
        &self,
        cut: Cut,
        deadline: impl Into<Deadline>,
    ) -> Result<RevokedMatching, Error> {
        Ok(self.revoke_and_count_all(cut, deadline).await?.0)
    }

    /// Revokes everything that matches `cut`. Returns the revocation, and the number of matching
    /// families, sessions, records and Redis keys if the count was ready in time.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn revoke_and_count_all(
        &self,
        cut: Cut,
        deadline: impl Into<Deadline>,
    ) -> Result<(RevokedMatching, Option<FullMatchCount>), Error> {
        cut.check(self)?;
        let header = self.header(cut.request)?;
        let revoke_grant = cut.grant_revocation()?;

        let build_request = || {
            Request::RevokeWhere(match &revoke_grant {
                Some(revoke) => revoke_where::encode_grant(header, revoke),
                None => revoke_where::encode_request(header, &cut.revoke),
            })
        };
        let response = self.call(RetryPolicy::Idempotent, deadline.into(), build_request).await;
        let response = response.map_err(|error| cut.map_old_node_error(error))?;

        let (RevokeWhereResult { revoked, matched }, position) =
            into_result(decode_response::<RevokeWhere>(response)?)?;
        let RevokedWhere { predicate, kept } = revoked;
        let login_count = matched.map(MatchCount::from);
        Ok((
            RevokedMatching { revocation: position, predicate, kept, matched: login_count },
            matched,
        ))
    }

    /// Counts the families and sessions that `cut` matches, without revoking them.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn count_matching(
        &self,
        cut: &Cut,
        deadline: impl Into<Deadline>,
    ) -> Result<MatchCount, Error> {
        Ok(self.count_all_matching(cut, deadline).await?.into())
    }

    /// Counts the families, sessions, records and Redis keys that `cut` matches, without revoking
    /// them.
    ///
    /// # Errors
    /// Fails with the [common errors](Error#common-errors).
    pub async fn count_all_matching(
        &self,
        cut: &Cut,
        deadline: impl Into<Deadline>,
    ) -> Result<FullMatchCount, Error> {
        cut.check(self)?;
        if cut.grant.is_some() {
            let problem = "can't be counted before it is revoked: list its families";
            return Err(Error::violation("grant", problem.to_owned()));
        }

        let build_request =
            || Request::RevokeWhere(revoke_where::encode_dry_run(self.id(), &cut.revoke));
        let response = self.call(RetryPolicy::Read, deadline.into(), build_request).await;
        let response = response.map_err(|error| cut.map_old_node_error(error))?;

        let dry_run = into_value(decode_response::<RevokeWhere>(response)?)?;
        dry_run.matched.ok_or_else(|| Error::protocol("the response to a dry run has no count"))
    }

    /// Returns the state of a revocation and the progress of its sweep. `revocation` is the log
    /// position that the revocation returned.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NotFound` if there is no such revocation, or if its sweep finished
    /// more than a day ago. Also fails with the [common errors](Error#common-errors).
    pub async fn revocation(
        &self,
        revocation: Position,
        consistency: Consistency,
        deadline: impl Into<Deadline>,
    ) -> Result<Read<RevocationProgress>, Error> {
        let build_request = || {
            Request::GetRevocation(get_revocation::encode_request(
                self.id(),
                revocation,
                consistency,
            ))
        };
        let response = self.call(RetryPolicy::Read, deadline.into(), build_request).await?;

        let Response::GetRevocation(response) = response else { return Err(response_mismatch()) };
        Read::from_decoded(get_revocation::decode_response(response))
    }
}
