//! Denies the access tokens of a lost cluster that an empty cluster has replaced.
//!
//! The new cluster knows none of their revocations, and their `jpos` is unrelated to its own
//! positions. Only their `iat` shows that they are older. Clocks may have been wrong when the
//! cluster formed, so the earliest plausible formation time is used.

use super::{Access, Basis, Claims, Mark};
use crate::context::level::{self, Level};
use crate::ids::{DurationMs, Position, TenantId, UnixMs};
use crate::limits;
use crate::reply::RevocationCause;
use crate::rows::meta::Meta;
use crate::tables::{ReadTables, TablesError};
use crate::tenant::Tenant;

/// Returns the earliest `iat` that a token with a position of this cluster can have. Zero means no
/// limit, as in a restored or recovered cluster, which continues the positions of another one.
///
/// `formed_at` is the time in the cluster's id, and `host_now` is the time on this host.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn horizon(
    tables: &dyn ReadTables,
    meta: &Meta,
    tenant: &TenantId,
    formed_at: UnixMs,
    host_now: UnixMs,
) -> Result<UnixMs, TablesError> {
    if meta.base != 0 || level::in_force(tables)? < Level::OF_FORMING_TIME {
        return Ok(UnixMs(0));
    }
    // A wrong time in the cluster id is permanent, but a clock correction fixes the tenant's time.
    let created_at = Tenant::load(tables, tenant)?.map_or(formed_at, |loaded| loaded.created_at);
    // Lease time is how long the cluster has run, so this is right as soon as the host's clock is.
    let running_since = host_now.minus(DurationMs(meta.lease_clock.0));
    Ok(formed_at.min(created_at).min(running_since).minus(limits::ACCESS_SKEW))
}

/// Returns whether a token has a position, and was issued before `time`. An `iat` of 0 counts as
/// missing.
#[must_use]
pub fn predates(claims: &Claims<'_>, time: UnixMs) -> bool {
    claims.position.is_some() && claims.issued_at.is_some_and(|at| UnixMs(0) < at && at < time)
}

/// Returns the denial of a token that [`predates`] the [`horizon`]. The cluster's formation counts
/// as a cutoff before the first position.
#[must_use]
pub fn denial(horizon: UnixMs) -> Access {
    let forming = Mark { cause: RevocationCause::Cutoff, position: Position(0), at: horizon };
    forming.into_denial(Basis::IssuedAt)
}
