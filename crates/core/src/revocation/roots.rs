//! Finds the first revocation that applies to a family, session or record through its roots.
//!
//! A *root* is something that a login belongs to and ends with, such as its subject. A *cutoff* is
//! a row that revokes everything of a root that began before the cutoff's position in the log.
//!
//! Cutoffs of the tenant, subject, client, device and grant are compared with the origin of the
//! login or record. A required reauthentication is compared with its `authenticated_at`. If a root
//! is a session or a family, that root's row is loaded, and its own roots are checked in turn.
//!
//! Families, sessions and records name their roots. [`revoked_by`] is the only rule that evaluates
//! them. A revocation writes one row, and no code enumerates what depends on a root. A revocation
//! is permanent. A suspension is not, and starts no retention.
//!
//! An **origin** is the oldest position from which a login or record derives: the position of the
//! consumed code or record, of its session, or of the check of the user's credentials. Without any
//! of these, it is the position of its own creation. A thief who holds a session or a code from
//! before a revocation therefore can't use it to create a login that escapes the revocation.
//!
//! A tenant's row records which kinds of revocations the tenant has ever used. Only those kinds are
//! looked up.

use crate::context::level::{self, Level};
use crate::ids::{ClientId, DeviceId, FamilyId, GrantId, Position, SessionId, SubjectId, UnixMs};
use crate::reply::{Refusal, RevocationCause, RevokedBy};
use crate::revocation::{self, suspension};
use crate::tables::RowsResult;
use crate::tenant::TenantRows;
use crate::{family, session};

/// The roots of a family, session or record, which is called their *owner* here. Revoking any root
/// that is set revokes the owner. The tenant is always an implicit root.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Roots<'a> {
    /// Whether these roots belong to a family, a session or a record.
    pub(crate) owner: RootsOwner,
    pub(crate) subject: Option<&'a SubjectId>,
    pub(crate) client: Option<&'a ClientId>,
    pub(crate) device: Option<&'a DeviceId>,
    /// The session to which the family or record is bound. For a session, this is its own id.
    pub(crate) session: Option<&'a SessionId>,
    /// For a record: the family that created it, or for which it was created. For a family: its
    /// parent in a token exchange.
    pub(crate) family: Option<FamilyId>,
    pub(crate) grant: Option<&'a GrantId>,
    /// The origin of the family, session or record: the oldest position that it derives from. Only
    /// cutoffs with a later position revoke it.
    pub(crate) origin: Position,
    /// The position at which the family, session or record with these roots was created. A session
    /// or family that is created later is never one of its roots, even if it reuses a root's id.
    pub(crate) created: Position,
    /// Position at which the user's credentials were checked, if known. `RequireReauthentication`
    /// is compared with it.
    pub(crate) authenticated_at: Option<Position>,
    /// Whether a restore from a backup revokes the object that has these roots. True for families
    /// and sessions. Records have a separate rule, because some records are permanent.
    pub(crate) is_revoked_by_restore: bool,
}

/// The kind of object that a set of roots belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RootsOwner {
    Family(FamilyId),
    /// The roots belong to the session in [`Roots::session`].
    Session,
    Record,
    /// A record that is not revoked when all users are logged out. The only tenant-wide cutoff that
    /// applies to it is the explicit revocation of the whole tenant, at the position
    /// `whole_tenant`.
    KeptRecord {
        whole_tenant: Position,
    },
}

impl Roots<'_> {
    /// Returns the origin to compare with a cutoff's position, or `None` if the cutoff can't apply.
    /// `mask` specifies which kinds of roots the cutoff names; 0 means the whole tenant.
    ///
    /// For example, a kept record has origin 10, all users are logged out at 20, and the whole
    /// tenant is revoked at 30. The result is 29, so only the cutoff at 30 revokes the record.
    pub(crate) fn origin_for(&self, mask: u8) -> Option<Position> {
        match self.owner {
            RootsOwner::KeptRecord { whole_tenant } if mask == 0 => {
                // Use the position just before the revocation of the whole tenant. That revocation
                // then applies to the record, but earlier logouts of all users don't.
                (self.origin < whole_tenant).then(|| Position(whole_tenant.0 - 1))
            }
            _ => Some(self.origin),
        }
    }
}

/// Returns the earlier of two reasons why a login is inactive.
///
/// A permanent reason always takes precedence over a suspension, which may be lifted. Otherwise
/// their timestamps are compared, because an expiry has no position. Timestamps sort like
/// positions, since the cluster's clock never runs backwards.
#[inline]
pub(crate) fn earliest(left: Option<RevokedBy>, right: Option<RevokedBy>) -> Option<RevokedBy> {
    if right.is_none() {
        return left;
    }
    let revocations = left.into_iter().chain(right);
    revocations.min_by_key(|by| (!by.is_permanent(), by.at, by.position))
}

/// Finds the revocation that a refusal names, when several searches may each find one.
pub(crate) struct FirstRevocation {
    found: Option<RevokedBy>,
    /// Whether the first search that finds anything decides, as in releases up to 0.4.0.
    stops_early: bool,
}

impl FirstRevocation {
    pub(crate) fn new(level: Level) -> Self {
        Self { found: None, stops_early: level < Level::OF_FIRST_REVOCATIONS }
    }

    /// Runs `search` unless the result is already decided, and keeps the earlier revocation.
    pub(crate) fn search<E>(
        &mut self,
        search: impl FnOnce() -> Result<Option<RevokedBy>, E>,
    ) -> Result<(), E> {
        if self.found.is_none() || !self.stops_early {
            self.found = earliest(self.found.take(), search()?);
        }
        Ok(())
    }

    /// Refuses if the result is already decided.
    pub(crate) fn refuse_if_decided(&mut self) -> Result<(), Refusal> {
        self.found.take_if(|_| self.stops_early).map_or(Ok(()), |by| Err(by.refusal()))
    }

    /// Refuses if any search has found a revocation.
    pub(crate) fn refuse_if_found(self) -> Result<(), Refusal> {
        self.found.map_or(Ok(()), |by| Err(by.refusal()))
    }

    pub(crate) fn into_inner(self) -> Option<RevokedBy> {
        self.found
    }
}

/// Returns the earliest revocation of any of these roots, or else the earliest suspension. Returns
/// `None` if all roots are active.
pub(crate) fn revoked_by(rows: TenantRows<'_>, roots: &Roots<'_>) -> RowsResult<Option<RevokedBy>> {
    let mut revoked_by = revocation::find_cutoff(rows, roots)?;

    if let Some(session) = roots.session {
        let session_ended_by = session::ended(rows, session, roots.created)?;
        revoked_by = earliest(revoked_by, session_ended_by);

        // A record may name a session but no subject. It must still be suspended when the session's
        // subject is.
        if roots.subject.is_none()
            && let Some(by) = session::revoked_by(rows, session)?.filter(|by| !by.is_permanent())
            && level::in_force(rows.tables)? >= Level::OF_SESSION_ROOTS
        {
            revoked_by = earliest(revoked_by, Some(by));
        }
    }

    if let Some(family) = roots.family {
        revoked_by = earliest(revoked_by, family_ended_by(rows, family, roots.created)?);
    }

    Ok(earliest(revoked_by, suspended_by(rows, roots)?))
}

/// Returns the earliest suspension of the tenant, or of the subject or client in `roots`.
pub(crate) fn suspended_by(
    rows: TenantRows<'_>,
    roots: &Roots<'_>,
) -> RowsResult<Option<RevokedBy>> {
    let subject = roots.subject.map(SubjectId::as_str);
    let client = roots.client.map(ClientId::as_str);
    suspension::suspended_by(rows, subject, client)
}

/// Returns why a root family is inactive (revoked, suspended, expired or forgotten), or `None`.
/// `bound_at` is the position at which the dependent record or family got this root.
fn family_ended_by(
    rows: TenantRows<'_>,
    family: FamilyId,
    bound_at: Position,
) -> RowsResult<Option<RevokedBy>> {
    // Represent a family's expiry as a revocation at position 0, because no command caused it.
    let expiry_at = |at| RevokedBy {
        cause: RevocationCause::Family,
        position: Position::default(),
        at,
        reason: None,
    };

    // If the family is gone or its id was reused, treat it as having expired long ago.
    let loaded_family = family::load(rows, family)?;
    let Some(loaded_family) =
        loaded_family.filter(|loaded_family| loaded_family.row.created <= bound_at)
    else {
        return Ok(Some(expiry_at(UnixMs::default())));
    };

    Ok(match loaded_family.liveness(rows.now).refusal() {
        None => None,
        Some(Refusal::Revoked(by)) => Some(by),
        // The idle expiry is never later than the absolute expiry.
        Some(Refusal::Expired { idle, .. }) => Some(expiry_at(idle)),
        // The family is past its retention.
        Some(_) => Some(expiry_at(UnixMs::default())),
    })
}
