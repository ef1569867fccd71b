//! Commands that revoke everything that matches.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::ip::IpRange;
use crate::ids::{
    ClientId, DeviceId, FamilyId, GrantId, Position, SessionId, SubjectId, TenantId, UnixMs,
    cutoff_keys,
};

/// See [`super::Operation::RevokeWhere`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "RevokeWhere")]
pub struct RevokeWhere {
    /// The criteria that select the logins to revoke.
    pub matching: Criteria,
    /// Families and sessions to spare even if they match.
    pub except: Except,
    /// Reported to callers that the revocation affects; free text.
    pub reason: Option<Arc<str>>,
    /// Keeps the records that are not logins. Only allowed without criteria.
    pub all_users: bool,
}

/// The criteria of a revocation. It affects everything that matches *all* given fields; without
/// any, the whole tenant.
///
/// Subject, client, device and session are *exact keys*. If only these are given, the revocation is
/// a cutoff, which also revokes what is created later from something older. Otherwise it is a
/// *predicate*: it revokes the families and sessions that match at its position, and everything
/// that depends on them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Criteria {
    /// Families and sessions of this subject.
    pub subject: Option<SubjectId>,
    /// Families of this client. Sessions have no client.
    pub client: Option<ClientId>,
    /// Families and sessions on this device.
    pub device: Option<DeviceId>,
    /// This session, and families bound to it.
    pub session: Option<SessionId>,
    /// Families and sessions with this value of the attribute `region`.
    pub region: Option<Arc<str>>,
    /// Families and sessions last seen at an address in this range. If no address was seen, the
    /// attribute `ip` is compared.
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

    /// Returns whether no criteria other than subject, client, device and session are set.
    #[inline]
    #[must_use]
    pub fn is_exact(&self) -> bool {
        let Self { region, ip, attributes, created_before, .. } = self;
        region.is_none() && ip.is_none() && attributes.is_empty() && created_before.is_none()
    }

    /// Returns the exact keys, in the order of the bits in a cutoff's mask.
    #[inline]
    #[doc(hidden)] // Not part of the client's API.
    pub fn keys(&self) -> [Option<&str>; 4] {
        let Self { subject, client, device, session, .. } = self;
        cutoff_keys(subject.as_ref(), client.as_ref(), device.as_ref(), session.as_ref())
    }
}

/// The families and sessions that a revocation spares, at most [`crate::limits::EXCEPTIONS_MAX`] in
/// total. They must still be active at the revocation's position: nothing is reactivated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Except {
    /// The families to spare. A family that is bound to a session still ends with that session.
    pub families: Vec<FamilyId>,
    /// The sessions to spare, together with the families that are bound to them.
    pub sessions: Vec<SessionId>,
}

/// See [`super::Operation::RevokeGrant`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeGrant {
    /// The grant to revoke.
    pub grant: GrantId,
    /// Reported to callers that the revocation affects; free text.
    pub reason: Option<Arc<str>>,
}

/// See [`super::Operation::SweepRevocation`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepRevocation {
    /// The tenant of the revocation.
    pub tenant: TenantId,
    /// The revocation to sweep. The command does nothing unless this is the tenant's oldest active
    /// revocation.
    pub revocation: Position,
    /// The maximum number of rows to visit, up to [`crate::limits::SWEEP_ROWS_MAX`].
    pub rows_max: u32,
}
