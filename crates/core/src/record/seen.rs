//! `SeenOnce`: reports whether a proof is presented for the first time. Proofs are, for example,
//! client assertions (RFC 7523) and DPoP proofs (RFC 9449 §11.1).

use serde::{Deserialize, Serialize};

use crate::codec::decode_row;
use crate::command::SeenOnce;
use crate::context::caller_clock::CallerClock;
use crate::context::{Context, expiry};
use crate::error::ApplyResult;
use crate::ids::{CallerMs, DurationMs};
use crate::limits;
use crate::reply::{Refusal, Success};
use crate::rows::keys;
use crate::tenant::Tenant;

/// The tolerated clock skew: a verifier may accept a DPoP proof or client assertion whose time of
/// issue is up to this far in the future.
const PROOF_SKEW: DurationMs = DurationMs::from_secs(60);

/// The row that detects replays of a single-use proof, such as a DPoP proof, until it expires.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename = "Seen")]
pub(crate) struct SeenProofRow {
    pub(crate) expires_at: CallerMs,
}

/// Records a single-use proof. Refuses it if it has expired or may have been presented before.
pub(crate) fn seen_once(ctx: &mut Context<'_>, tenant: &Tenant, command: &SeenOnce) -> ApplyResult {
    let expires_at = command.expires_at;
    let clock = ctx.caller_clock()?;
    if clock.has_ever_passed(expires_at) {
        let absolute = expires_at.to_unix();
        return Err(Refusal::Expired { absolute, idle: absolute }.into());
    }
    if clock.is_beyond(expires_at, limits::SEEN_LIFETIME_MAX) {
        let problem = format!("give at most {} ms from now", limits::SEEN_LIFETIME_MAX.0);
        return Err(Refusal::invalid("expires_at", &problem).into());
    }

    let key = keys::seen(&tenant.id, &command.kind, &command.issuer, &command.key);
    let old_bytes = ctx.tables.get(&key)?;
    let stored: Option<SeenProofRow> = old_bytes.as_ref().map(|row| decode_row(row)).transpose()?;
    let stored_expiry = stored.map_or(CallerMs(0), |seen| seen.expires_at);
    if expires_at > stored_expiry {
        // If a replay claims a later expiry, the proof is remembered until then.
        let row = SeenProofRow { expires_at };
        expiry::put(ctx, key, old_bytes.as_ref(), &row, expires_at.to_unix())?;
    }

    let is_remembered = !clock.has_ever_passed(stored_expiry);
    if is_remembered || may_predate_restore(tenant, command, clock) {
        return Err(Refusal::Replay.into());
    }
    Ok(Success::Fresh)
}

/// Returns whether a single-use proof may have been presented after a backup was taken and before
/// it was restored. The restored state has no row for such a proof, so it could be a replay.
fn may_predate_restore(tenant: &Tenant, proof: &SeenOnce, clock: CallerClock) -> bool {
    // `kept` means that the operator has exempted the tenant from the restore's revocation.
    let Some(last_restore) = tenant.restored.as_ref().filter(|last_restore| !last_restore.kept)
    else {
        return false;
    };

    // Ignore a time of issue that is further in the future than clock skew explains. A verifier
    // that accepts such a proof now may have accepted it before the restore, too.
    let issued_at = proof.issued_at.filter(|at| !clock.is_beyond(*at, PROOF_SKEW));
    let is_issued_after_restore =
        issued_at.is_some_and(|at| at > last_restore.latest_at().plus(PROOF_SKEW));
    // The restore chose `proofs_until` as the latest expiry of the proofs that it may have lost.
    !is_issued_after_restore && proof.expires_at <= last_restore.proofs_until
}
