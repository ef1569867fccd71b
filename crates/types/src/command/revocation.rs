//! Commands that revoke many logins at once, selected by criteria or by grant.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::ip::IpRange;
use crate::ids::{
    ClientId, DeviceId, FamilyId, GrantId, Position, SessionId, SubjectId, TenantId, UnixMs,
    cutoff_keys,
};

/// The arguments of [`super::Operation::RevokeWhere`], which revokes all matching logins.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "RevokeWhere")]
pub struct RevokeWhere {
    /// The criteria that select the logins to revoke.
    pub matching: Criteria,
    /// Families and sessions to spare even if they match.
    pub except: Except,
    /// A free-text reason, which is returned in the refusals that this revocation causes.
    pub reason: Option<Arc<str>>,
    /// If true, the revocation logs out all users of the tenant, but keeps the records that don't
    /// represent logins. Allowed only if `matching` has no criteria.
    pub all_users: bool,
}

/// The criteria of a revocation. A login is revoked if it matches *all* fields that are set. If no
/// field is set, the revocation affects the whole tenant.
///
/// Subject, client, device and session are *exact keys*. A revocation with only exact keys is a
/// *cutoff*. A cutoff also revokes logins that are created later but stem from an earlier sign-in,
/// such as a family created from an older authorization code.
///
/// A revocation with any other criterion is a *predicate*. It revokes the families and sessions
/// that match at the moment when it is applied, and everything that depends on them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Criteria {
    /// Matches only the families and sessions of this subject.
    pub subject: Option<SubjectId>,
    /// Matches only the families of this OAuth client. Sessions don't match, because they belong to
    /// no single client.
    pub client: Option<ClientId>,
    /// Matches only the families and sessions on this device.
    pub device: Option<DeviceId>,
    /// Matches only this session, and the families that are bound to it.
    pub session: Option<SessionId>,
    /// Matches only the families and sessions whose attribute `region` has this value.
    pub region: Option<Arc<str>>,
    /// Families and sessions whose most recent IP address is in this range. If a login has no
    /// recorded address, its `ip` attribute is used instead.
    pub ip: Option<IpRange>,
    /// Families and sessions with these attributes. At most [`crate::limits::ATTRIBUTES_MAX`];
    /// sorted by name, names unique.
    pub attributes: Vec<(Arc<str>, Arc<str>)>,
    /// Families and sessions that were created before this time, which must not be in the future.
    pub created_before: Option<UnixMs>,
}

impl Criteria {
    /// Returns whether any criterion is set.
    #[inline]
    #[must_use]
    pub fn names_any(&self) -> bool {
        *self != Self::default()
    }

    /// Returns whether the criteria use only subject, client, device and session. If so, the
    /// revocation is a cutoff, and otherwise a predicate.
    #[inline]
    #[must_use]
    pub fn is_exact(&self) -> bool {
        let Self { region, ip, attributes, created_before, .. } = self;
        region.is_none() && ip.is_none() && attributes.is_empty() && created_before.is_none()
    }

    /// Returns subject, client, device and session, in the order of the bits in [`crate::mask`].
    #[inline]
    #[doc(hidden)] // Not part of the client's API.
    pub fn keys(&self) -> [Option<&str>; 4] {
        let Self { subject, client, device, session, .. } = self;
        cutoff_keys(subject.as_ref(), client.as_ref(), device.as_ref(), session.as_ref())
    }
}

/// The families and sessions that are exempt from a revocation, at most
/// [`crate::limits::EXCEPTIONS_MAX`] in total. An exception never reactivates a login that had
/// already ended before the revocation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Except {
    /// The families to spare. A family that is bound to a session still ends with that session.
    pub families: Vec<FamilyId>,
    /// The sessions to spare, together with the families that are bound to them.
    pub sessions: Vec<SessionId>,
}

/// The arguments of [`super::Operation::RevokeGrant`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeGrant {
    /// The grant to revoke.
    pub grant: GrantId,
    /// A free-text reason, which is returned in the refusals that this revocation causes.
    pub reason: Option<Arc<str>>,
}

/// The arguments of [`super::Operation::SweepRevocation`], which marks the rows that a predicate
/// matches as revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepRevocation {
    /// The tenant of the revocation.
    pub tenant: TenantId,
    /// The log position of the predicate to sweep. The command does nothing unless that predicate
    /// is the tenant's oldest with an unfinished sweep.
    pub revocation: Position,
    /// The maximum number of rows to visit, up to [`crate::limits::SWEEP_ROWS_MAX`].
    pub rows_max: u32,
}
