//! `SeenOnce`: reports whether a proof is presented for the first time. Proofs are, for example,
//! client assertions (RFC 7523) and DPoP proofs (RFC 9449 §11.1).

use serde::{Deserialize, Serialize};

use crate::codec::decode_row;
use crate::command::SeenOnce;
use crate::context::{Context, expiry};
use crate::error::Outcome;
use crate::ids::{DurationMs, UnixMs};
use crate::limits;
use crate::reply::{Done, Refusal};
use crate::rows::keys;
use crate::tenant::Tenant;

/// How long before its time of issue a verifier may accept a proof, because clocks differ.
const PROOF_SKEW: DurationMs = DurationMs::from_secs(60);

/// The row that remembers a presented proof until the proof expires.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Seen {
    pub(crate) expires_at: UnixMs,
}

pub(crate) fn seen_once(ctx: &mut Context<'_>, tenant: &Tenant, command: &SeenOnce) -> Outcome {
    let expires_at = command.expires_at;
    if ctx.now >= expires_at {
        return Err(Refusal::Expired { absolute: expires_at, idle: expires_at }.into());
    }
    if expires_at > ctx.now.plus(limits::SEEN_LIFETIME_MAX) {
        let problem = format!("give at most {} ms from now", limits::SEEN_LIFETIME_MAX.0);
        return Err(Refusal::invalid("expires_at", &problem).into());
    }
    let key = keys::seen(&tenant.id, &command.kind, &command.issuer, &command.key);
    let old = ctx.tables.get(&key)?;
    let stored: Option<Seen> = old.as_ref().map(|row| decode_row(row)).transpose()?;
    let stored = stored.map_or(UnixMs(0), |seen| seen.expires_at);
    if expires_at > stored {
        // If a replay claims a later expiry, the proof is remembered until then.
        expiry::put(ctx, key, old.as_ref(), &Seen { expires_at }, expires_at)?;
    }
    if ctx.now < stored || may_predate_restore(tenant, command, ctx.now) {
        return Err(Refusal::Replay.into());
    }
    Ok(Done::Fresh)
}

/// Returns whether a proof may have been presented between a backup and its restore.
fn may_predate_restore(tenant: &Tenant, proof: &SeenOnce, now: UnixMs) -> bool {
    let Some(restored) = tenant.restored.as_ref().filter(|restored| !restored.kept) else {
        return false;
    };
    // A verifier that accepts a time so far ahead may have accepted it before the restore, too.
    let issued_at = proof.issued_at.filter(|issued_at| *issued_at <= now.plus(PROOF_SKEW));
    let is_newer = issued_at.is_some_and(|issued_at| issued_at > restored.at.plus(PROOF_SKEW));
    !is_newer && proof.expires_at <= restored.proofs_until
}
