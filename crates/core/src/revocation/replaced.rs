//! The archive of replaced cutoffs. It only serves to report which revocation ended a login first.
//!
//! ```text
//!  REPLACED_CUTOFF ‖ tenant ‖ position of the key's first cutoff ‖ position  ──►  the cutoff
//! ```
//!
//! The newest cutoff under a row key revokes everything that the older ones did, so checking an
//! active login reads only the newest. A replaced cutoff is archived here until the logins that it
//! revoked are past their retention. The successive cutoffs under one row key form a *series*.
//!
//! Archived rows contain no names, and can only be found through the newest cutoff of their series.
//! An erasure begins a new series, so that the older rows can no longer be linked to the user.
//!
//! ```text
//!  position 10  Alice signs in
//!  position 20  revoke Alice         her cutoff row holds 20
//!  position 30  revoke Alice again   the row holds 30, and 20 is archived in series 20
//!  afterwards   check the login      30 shows that it is revoked; the reply names 20
//! ```

use serde::{Deserialize, Serialize};

use super::Cutoff;
use crate::codec::{decode_row, read_row};
use crate::context::level::Level;
use crate::context::{Context, expiry};
use crate::ids::{Position, TenantId, UnixMs};
use crate::limits;
use crate::revocation::roots::Roots;
use crate::rows::keys;
use crate::tables::{ReadTables, RowsResult};
use crate::tenant::Tenant;

/// A cutoff that a newer one with the same key has replaced.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplacedCutoff {
    pub(crate) cutoff: Cutoff,
    /// When the retention ends for all families and sessions that the cutoff revoked.
    pub(crate) until: UnixMs,
}

/// Archives a cutoff that is being replaced. Returns the value for the new cutoff's `series` field,
/// which is `None` if nothing was archived.
pub(super) fn save(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    cutoff: Cutoff,
) -> RowsResult<Option<Position>> {
    let until = cutoff.at.plus(tenant.settings.family_lifetime_max).plus(limits::RETENTION);
    if ctx.level < Level::OF_REPLACED_CUTOFFS || ctx.is_erasure || until <= ctx.now {
        return Ok(None);
    }

    let series = cutoff.series.unwrap_or(cutoff.position);
    let key = keys::replaced_cutoff(&tenant.id, series, cutoff.position);
    let old_value = None;
    expiry::put(ctx, key, old_value, &ReplacedCutoff { cutoff, until }, until)?;
    Ok(Some(series))
}

/// Returns the cutoff that was written at `position`. Searches `newest_cutoff`, and the archived
/// cutoffs that `newest_cutoff` has replaced.
pub(super) fn find_at(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    newest_cutoff: Cutoff,
    position: Position,
) -> RowsResult<Option<Cutoff>> {
    if newest_cutoff.position == position {
        return Ok(Some(newest_cutoff));
    }

    let Some(series) = newest_cutoff.series else { return Ok(None) };
    let key = keys::replaced_cutoff(tenant_id, series, position);
    Ok(read_row::<ReplacedCutoff>(tables, &key)?.map(|row| row.cutoff))
}

/// Returns the earliest cutoff that revoked the login with these roots, among `newest_cutoff` and
/// the cutoffs that it replaced. `newest_cutoff` must revoke the login. `login_position` is the
/// login's origin, or the position of its authentication.
///
/// The result is the first cutoff after `login_position` that did not spare the login. No cutoff
/// spares a login that an earlier cutoff revoked, so a binary search finds it. If the work budget
/// runs out first, the result is a later cutoff that also revokes the login.
pub(super) fn first_to_revoke(
    tables: &dyn ReadTables,
    tenant_id: &TenantId,
    newest_cutoff: Cutoff,
    login_position: Position,
    roots: &Roots<'_>,
) -> RowsResult<Cutoff> {
    let Some(series) = newest_cutoff.series else { return Ok(newest_cutoff) };
    let key = |position| keys::replaced_cutoff(tenant_id, series, Position(position));

    // Any revoking cutoff that is earlier than `first_revoking_cutoff` lies in `low..high`.
    let mut low = login_position.0 + 1;
    let mut high = newest_cutoff.position.0;
    let mut first_revoking_cutoff = newest_cutoff;
    // Begin the binary search at the lower bound instead of the middle. Most cutoffs exempt no
    // login, so the oldest candidate is usually the result.
    let mut search_from = low;
    while low < high && !tables.is_spent() {
        // Read the first archived cutoff in `search_from..high`.
        let archived_rows = tables.scan(&key(search_from), &key(high), 1)?;
        let archived_cutoff = match archived_rows.first() {
            Some((_, row)) => Some(decode_row::<ReplacedCutoff>(row)?.cutoff),
            None => None,
        };
        match archived_cutoff {
            Some(cutoff) if cutoff.spared.spares(roots) => low = cutoff.position.0 + 1,
            Some(cutoff) => {
                first_revoking_cutoff = cutoff;
                high = search_from;
            }
            None => high = search_from,
        }
        search_from = low.midpoint(high);
    }

    Ok(first_revoking_cutoff)
}
