//! Denies access tokens that were issued before this cluster was formed. Such tokens exist if an
//! earlier cluster lost all its data, and was replaced by an empty one.
//!
//! A token's `jpos` claim is the log position at which the token was issued.
//!
//! The new cluster doesn't know which of these tokens were revoked, and their `jpos` claims are
//! unrelated to its own positions. Only the `iat` claim shows that a token is older than the
//! cluster. Clocks may have been wrong when the cluster formed, so the earliest plausible formation
//! time is used.

use super::{Access, Basis, Claims, RevocationMark};
use crate::context::level::{self, Level};
use crate::ids::{DurationMs, Position, TenantId, UnixMs};
use crate::limits;
use crate::reply::RevocationCause;
use crate::rows::meta::StateMeta;
use crate::tables::{ReadTables, TablesError};
use crate::tenant::Tenant;

/// Returns the earliest `iat` that an access token can have if its `jpos` comes from this cluster.
/// Returns zero, meaning no limit, for a restored or recovered cluster: such a cluster continues
/// its predecessor's positions, so older tokens can still be checked.
///
/// `formed_at` is the time in the cluster's id, and `host_now` is the time on this host.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn horizon(
    tables: &dyn ReadTables,
    meta: &StateMeta,
    tenant: &TenantId,
    formed_at: UnixMs,
    host_now: UnixMs,
) -> Result<UnixMs, TablesError> {
    let continues_earlier_cluster = meta.base != 0;
    if continues_earlier_cluster || level::in_force(tables)? < Level::OF_FORMING_TIME {
        return Ok(UnixMs(0));
    }

    // Use the earliest of three estimates of when the cluster formed. `formed_at` alone is not
    // enough, because it stays wrong if the clock was wrong at that time. The second estimate is
    // the tenant's creation time, which a clock correction does adjust.
    let created_at = Tenant::load(tables, tenant)?.map_or(formed_at, |loaded| loaded.created_at);

    // The third estimate is the host's time minus the cluster's total running time, which the lease
    // clock measures. It is correct whenever the host's clock is correct.
    let running_since = host_now.minus(DurationMs(meta.lease_clock.0));
    Ok(formed_at.min(created_at).min(running_since).minus(limits::ACCESS_SKEW))
}

/// Returns whether an access token has a `jpos` claim, and its `iat` is before `time`. An `iat` of
/// 0 counts as missing.
#[must_use]
pub fn predates(claims: &Claims<'_>, time: UnixMs) -> bool {
    claims.position.is_some() && claims.issued_at.is_some_and(|at| UnixMs(0) < at && at < time)
}

/// Returns the denial for an access token that was issued before the cluster formed. The formation
/// is reported as a cutoff at position 0, with the time that [`horizon`] returned.
#[must_use]
pub fn denial(horizon: UnixMs) -> Access {
    let cluster_creation_cutoff =
        RevocationMark { cause: RevocationCause::Cutoff, position: Position(0), at: horizon };
    cluster_creation_cutoff.into_denial(Basis::IssuedAt)
}
