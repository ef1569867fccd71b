//! Lists revocations and suspensions with their targets.

use super::ignore_not_found;
use super::newest::{ReverseScan, ScannedRow};
use crate::codec::decode_row;
use crate::command::{Criteria, Except, Suspendable};
use crate::error::Error;
use crate::family::FamilyView;
use crate::ids::{Position, SubjectId, TenantId, UnixMs};
use crate::read;
use crate::reply::{Refusal, RevocationCause, RevokedBy};
use crate::revocation::feed::{Change, FeedRow};
use crate::revocation::suspension::{self, SuspensionRow};
use crate::rows::keys::{self, kind};
use crate::tables::ReadTables;
use crate::tenant::Tenant;

/// The maximum number of revocations that a listing includes from any single command.
const CHANGES_PER_COMMAND_MAX: usize = 16;

/// A revocation or a suspension.
#[derive(Debug, Clone, PartialEq)]
pub struct RevocationOrSuspension {
    /// The time, cause and reason of the revocation or suspension.
    pub by: RevokedBy,
    /// The affected logins.
    pub target: AffectedLogins,
}

/// The target of a revocation or a suspension.
#[derive(Debug, Clone, PartialEq)]
pub enum AffectedLogins {
    /// One login.
    Login(Box<FamilyView>),
    /// All logins that match the criteria, apart from the listed exceptions. This variant is also
    /// used if only a single session or access token was revoked, which [`RevokedBy::cause`] then
    /// shows.
    Matching(Box<Criteria>, Except),
}

impl RevocationOrSuspension {
    fn new(by: RevokedBy, matching: Criteria) -> Self {
        Self { by, target: AffectedLogins::Matching(Box::new(matching), Except::default()) }
    }
}

/// Lists the revocations that are still in the revocation feed, the newest first.
#[derive(Debug)]
pub struct RevocationListing(ReverseScan);

impl RevocationListing {
    /// Lists the revocations before the log position `before`.
    #[must_use]
    pub fn new(tenant_id: &TenantId, before: Position) -> Self {
        let kinds = [kind::PREDICATE, kind::REVOCATION, kind::FEED];
        Self(ReverseScan::new(
            kinds.map(|kind| keys::tenant_range(kind, tenant_id).0).into(),
            before,
        ))
    }

    /// Returns the next batch of revocations, which may be empty. Also returns the log position to
    /// pass as `before` to resume the listing, or `None` at its end.
    ///
    /// # Errors
    /// [`Refusal::TenantUnknown`] if the tenant doesn't exist, and [`Error::Failed`] if the rows
    /// can't be read.
    pub fn step(
        &mut self,
        tables: &dyn ReadTables,
        now: UnixMs,
        tenant_id: &TenantId,
    ) -> Result<(Vec<RevocationOrSuspension>, Option<Position>), Error> {
        let mut revocations = Vec::new();
        for ScannedRow { position, key, value } in self.0.step(tables)? {
            // A key's first byte is its row kind. The rows that are not from the feed describe
            // predicates: bulk revocations by a filter, running or finished.
            if key[0] != kind::FEED {
                revocations.extend(load_revocation(
                    tables,
                    now,
                    tenant_id,
                    position,
                    RevocationCause::Predicate,
                )?);
                continue;
            }

            let FeedRow { at, changes, .. } = decode_row(&value)?;
            for change in changes.into_iter().take(CHANGES_PER_COMMAND_MAX) {
                revocations
                    .extend(revocation_from_change(tables, now, tenant_id, position, at, change)?);
            }
        }
        Ok((revocations, self.0.cursor()))
    }
}

/// Loads the bulk revocation (a cutoff or a predicate) that was written at `position`. Returns
/// `None` if it is not found.
fn load_revocation(
    tables: &dyn ReadTables,
    now: UnixMs,
    tenant_id: &TenantId,
    position: Position,
    cause: RevocationCause,
) -> Result<Option<RevocationOrSuspension>, Error> {
    let Some(view) = ignore_not_found(read::revocation(tables, now, tenant_id, position))? else {
        return Ok(None);
    };
    Ok(Some(RevocationOrSuspension {
        by: RevokedBy { cause, position, at: view.at, reason: view.reason },
        target: AffectedLogins::Matching(Box::new(view.matching), view.kept),
    }))
}

/// Converts a change in the feed to an item of the listing. Returns `None` if the listing omits the
/// change.
fn revocation_from_change(
    tables: &dyn ReadTables,
    now: UnixMs,
    tenant_id: &TenantId,
    position: Position,
    at: UnixMs,
    change: Change,
) -> Result<Option<RevocationOrSuspension>, Error> {
    // List a login only if the command at this position is what revoked it. This excludes the feed
    // entries that a sweep writes for logins which an earlier revocation has already ended.
    let revoked_at_position = |refusal: &Option<Refusal>| match refusal {
        Some(Refusal::Revoked(by)) if by.position == position => Some(by.clone()),
        _ => None,
    };
    let revocation_with_cause = |cause| RevokedBy { cause, position, at, reason: None };
    let no_criteria = Criteria::default();

    Ok(match change {
        // The predicate itself is listed instead of each login that it has revoked.
        Change::FamilyRevoked { cause: RevocationCause::Predicate, .. } => None,
        Change::FamilyRevoked { family, .. }
        | Change::Suspended { what: Suspendable::Family(family) } => {
            let login =
                ignore_not_found(read::family_including_ended(tables, now, tenant_id, family))?;
            let Some(login) = login else { return Ok(None) };
            let Some(by) = revoked_at_position(&login.dead) else { return Ok(None) };
            Some(RevocationOrSuspension { by, target: AffectedLogins::Login(Box::new(login)) })
        }
        Change::SessionEnded { session } => {
            let view = ignore_not_found(read::session(tables, now, tenant_id, &session))?;
            let Some(view) = view else { return Ok(None) };
            let Some(by) = revoked_at_position(&view.dead) else { return Ok(None) };
            let criteria = Criteria {
                subject: Some(view.subject),
                session: Some(session),
                device: view.device,
                ..no_criteria
            };
            Some(RevocationOrSuspension::new(by, criteria))
        }
        Change::Cutoff { .. } => {
            load_revocation(tables, now, tenant_id, position, RevocationCause::Cutoff)?
        }
        Change::Reauthentication { subject } => {
            let criteria = Criteria { subject: Some(subject), ..no_criteria };
            Some(RevocationOrSuspension::new(
                revocation_with_cause(RevocationCause::Reauthentication),
                criteria,
            ))
        }
        Change::AccessTokenRevoked { client, .. } => {
            let criteria = Criteria { client: Some(client), ..no_criteria };
            Some(RevocationOrSuspension::new(
                revocation_with_cause(RevocationCause::AccessToken),
                criteria,
            ))
        }
        _ => None,
    })
}

/// Returns up to `rows_max` suspensions of subjects, clients and the tenant, and the cursor of the
/// next page if there is one. Pass an empty `cursor` for the first page.
///
/// # Errors
/// [`Error::Failed`] if the rows can't be read.
pub fn suspensions(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    cursor: &[u8],
    rows_max: usize,
) -> Result<(Vec<RevocationOrSuspension>, Option<Vec<u8>>), Error> {
    let (key_prefix, to) = keys::tenant_range(kind::SUSPENSION, tenant_id);
    let rows = tables.scan(&[&key_prefix, cursor].concat(), &to, rows_max + 1)?;

    let mut revocations = Vec::new();
    for (key, row) in rows.iter().take(rows_max) {
        // The criteria stay empty if the whole tenant is suspended.
        let mut criteria = Criteria::default();
        match keys::parse_suspension(key)
            .and_then(|(kind, name)| suspension::parse_target(kind, name))
        {
            Some(Suspendable::Subject(subject)) => criteria.subject = Some(subject),
            Some(Suspendable::Client(client)) => criteria.client = Some(client),
            _ => {}
        }
        revocations.push(RevocationOrSuspension::new(
            decode_row::<SuspensionRow>(row)?.into_revoked_by(),
            criteria,
        ));
    }

    // If the scan found a row beyond this page, that row's key without the tenant's prefix is the
    // cursor of the next page.
    Ok((revocations, rows.get(rows_max).map(|(key, _)| key[key_prefix.len()..].to_vec())))
}

/// Returns the suspension of a subject or of its tenant.
///
/// # Errors
/// [`Refusal::TenantUnknown`] if the tenant doesn't exist, and [`Error::Failed`] if the rows can't
/// be read.
pub fn subject_suspension(
    tables: &dyn ReadTables,
    now: UnixMs,
    tenant_id: &TenantId,
    subject: &SubjectId,
) -> Result<Option<RevokedBy>, Error> {
    let tenant = Tenant::require(tables, tenant_id)?;
    let client = None;
    Ok(suspension::suspended_by(tenant.rows(tables, now), Some(subject.as_str()), client)?)
}
