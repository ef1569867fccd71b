//! Opaque refresh tokens, which an authorization server generates in its own format. The store
//! knows only their digests.
//!
//! A *native* token, in contrast, has Jeton's own format. A token's *generation* counts the
//! rotations before it, and the *head* is the family's newest token.
//!
//! ```text
//!  digest ──► (family, created, generation)    one row per token: finds a token's family
//!  (family, created, generation) ──► digest    one row per token: finds the digests to remove
//! ```
//!
//! A row of the first type is an [`OpaqueTokenRow`], even for the head. A row of the second is a
//! *link*.
//!
//! These rows are separate from the family's row, which stays as small as for native tokens. A
//! native token can always be authenticated by its MAC. An opaque token is only recognized as long
//! as its row exists. The store keeps the head, the newest `ancestors_max` generations before it,
//! and their aliases. Each rotation adds one generation and removes one.
//!
//! **Aliases** support frameworks that generate a successor before the store replies, and can't
//! return a different token. If two requests rotate the same token within its grace, the store may
//! accept the second request's successor as an alias of the first successor. Both have the same
//! generation, so the chain has no branches. Rotating any token of a generation spends all its
//! aliases. They stay, so that their reuse is detected, up to [`SPENT_ALIASES_MAX`].
//!
//! A new family may use the id of one whose retention has ended, before the sweep has removed the
//! old digests. So each digest belongs to an *incarnation* of the id, identified by the log
//! position of the family's creation. Digests of an earlier incarnation are no longer accepted.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{FamilyRow, LoadedFamily};
use crate::codec::{FORMAT, decode_row};
use crate::command::{PresentedNativeToken, PresentedRefreshToken};
use crate::context::Context;
use crate::context::expiry::{self, SweepAction};
use crate::context::level::Level;
use crate::ids::{DurationMs, FamilyId, Generation, Kid, Position, SecretDigest, TenantId, UnixMs};
use crate::limits;
use crate::revocation::outliving;
use crate::rows::keys;
use crate::tables::RowsResult;
use crate::tenant::TenantRows;

/// The placeholder that is stored as the MAC key id of opaque tokens, because they have no MAC.
pub(crate) const NO_KEY: Kid = Kid(0);
/// A family with more spent aliases keeps further ones for only one rotation. The older ones stay,
/// so a thief can't push the owner's token out.
const SPENT_ALIASES_MAX: u16 = 4_096;

/// Maps the digest of an opaque token to its family and generation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename = "Ancestor")]
pub(crate) struct OpaqueTokenRow {
    pub(crate) family: FamilyId,
    /// Log position of the family's creation: distinguishes it from an earlier family with this id.
    created: Position,
    pub(crate) generation: Generation,
    /// Log position at which the store first saw the token.
    pub(crate) position: Position,
    /// When the store first saw the token.
    pub(crate) at: UnixMs,
}

impl OpaqueTokenRow {
    /// Returns whether this token belongs to the newest generation of `family`, either as its
    /// original token or as an alias.
    pub(crate) fn is_head_of(&self, family: FamilyId, row: &FamilyRow) -> bool {
        self.family == family
            && self.created == row.created
            && self.generation == row.head.generation
    }
}

/// Looks up an opaque token by its digest, and loads its family. Returns `None` if the digest is
/// unknown, or is obsolete and only waits for the sweep to remove it.
pub(crate) fn find(
    rows: TenantRows<'_>,
    digest: SecretDigest,
) -> RowsResult<Option<(OpaqueTokenRow, LoadedFamily)>> {
    let Some(row) = rows.tables.get(&keys::ancestor(rows.id(), digest))? else { return Ok(None) };
    let ancestor: OpaqueTokenRow = decode_row(&row)?;
    let Some(loaded) = super::load(rows, ancestor.family)? else {
        return Ok(None);
    };

    let row = &loaded.row;
    let is_same_incarnation = row.created == ancestor.created;
    if !is_same_incarnation || row.ends_at().passed(limits::RETENTION, rows.now) {
        return Ok(None);
    }

    let chain = row.opaque.as_ref().expect("only families of opaque tokens have digests");
    let Some(generations_behind) = row.head.generation.0.checked_sub(ancestor.generation.0) else {
        panic!("a digest is newer than its family's head");
    };
    assert!(
        generations_behind <= u64::from(chain.ancestors_max),
        "a rotation left an obsolete digest"
    );
    Ok(Some((ancestor, loaded)))
}

/// Loads the family of a presented token, and returns it with a [`PresentedNativeToken`], so that
/// callers can treat native and opaque tokens alike. An opaque token's family and generation are
/// looked up by its digest. Returns `None` if the token is unknown.
pub(crate) fn resolve(
    rows: TenantRows<'_>,
    presented: &PresentedRefreshToken,
) -> RowsResult<Option<(PresentedNativeToken, LoadedFamily)>> {
    match *presented {
        PresentedRefreshToken::Native(token) => {
            let Some(loaded) = super::load(rows, token.family)? else { return Ok(None) };
            // A native token can't belong to a family of opaque tokens, so treat such a token as
            // unknown.
            if loaded.row.opaque.is_some() {
                return Ok(None);
            }
            Ok(Some((token, loaded)))
        }
        PresentedRefreshToken::Opaque(digest) => {
            let Some((ancestor, loaded)) = find(rows, digest)? else { return Ok(None) };
            let OpaqueTokenRow { family, generation, .. } = ancestor;
            let token = PresentedNativeToken { kid: NO_KEY, family, generation, digest };
            Ok(Some((token, loaded)))
        }
    }
}

/// Stores the digest of a token of `generation`, and the reverse link from its family to the
/// digest.
pub(crate) fn insert_digest(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    family: FamilyId,
    creation_position: Position,
    generation: Generation,
    digest: SecretDigest,
) -> RowsResult<()> {
    let position = ctx.position;
    let at = ctx.now;
    let ancestor = OpaqueTokenRow { family, created: creation_position, generation, position, at };
    // An old row of this digest may still exist if the sweep has not removed it yet.
    ctx.write(keys::ancestor(tenant_id, digest), &ancestor)?;

    let links =
        keys::generation_links(keys::links(tenant_id, family, creation_position), generation);
    ctx.put(keys::link(links, digest), None, vec![FORMAT]);
    Ok(())
}

/// Saves the first digest of a new family, and schedules the removal of its digests.
pub(crate) fn start_chain(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    family: FamilyId,
    row: &FamilyRow,
) -> RowsResult<()> {
    insert_digest(ctx, tenant_id, family, row.created, row.head.generation, row.head.digest)?;
    // This empty row exists only so that the sweep visits it, and then removes the family's
    // digests.
    let chain = keys::chain(tenant_id, family, row.created);
    let old_value = None;
    expiry::schedule_new(ctx, &chain, old_value, row.ends_at().plus(limits::RETENTION))?;
    ctx.put(chain, old_value, vec![FORMAT]);
    Ok(())
}

/// Updates the stored digests of opaque tokens after a rotation has been applied to `row`. Adds the
/// successor's digest. Removes the oldest spent generation if there are now more than
/// `ancestors_max`, and the aliases for which the family has no room.
pub(crate) fn record_rotation(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    family: FamilyId,
    row: &mut FamilyRow,
) -> RowsResult<()> {
    let creation_position = row.created;
    let head = row.head.clone();
    let chain = row.opaque.as_mut().expect("the family must use opaque tokens");
    let spent_aliases_max = if ctx.level >= Level::RELEASE_0_4 { SPENT_ALIASES_MAX } else { 0 };
    let generation_to_remove = head.generation.0.checked_sub(u64::from(chain.ancestors_max) + 1);

    if chain.spent_aliases > spent_aliases_max {
        // Remove the aliases that are now two generations old. Of that generation, keep only the
        // token that was rotated, which is now the second of the recently spent tokens.
        let retained_digest = row.ring.get(1).map(|spent| spent.digest);
        // This can't underflow: an earlier rotation has spent these aliases.
        let generation = Generation(head.generation.0 - 2);
        let removed = remove_generation(
            ctx,
            tenant_id,
            family,
            creation_position,
            generation,
            retained_digest,
        )?;
        chain.spent_aliases = chain.spent_aliases.saturating_sub(removed);
    }

    if let Some(oldest) = generation_to_remove {
        let retained_digest = None;
        let removed = remove_generation(
            ctx,
            tenant_id,
            family,
            creation_position,
            Generation(oldest),
            retained_digest,
        )?;
        chain.spent_aliases = chain.spent_aliases.saturating_sub(removed);
    }

    chain.spent_aliases = chain.spent_aliases.saturating_add(std::mem::take(&mut chain.aliases));
    insert_digest(ctx, tenant_id, family, creation_position, head.generation, head.digest)
}

/// Removes all digests of one generation, except `retained_digest`. Returns how many aliases the
/// generation had.
fn remove_generation(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    family: FamilyId,
    creation_position: Position,
    generation: Generation,
    retained_digest: Option<SecretDigest>,
) -> RowsResult<u16> {
    let (from, to) = keys::range(keys::generation_links(
        keys::links(tenant_id, family, creation_position),
        generation,
    ));
    // A generation consists of its original token and at most `ALIASES_MAX` aliases.
    let links = ctx.tables.scan(&from, &to, usize::from(limits::ALIASES_MAX) + 1)?;
    let alias_count = links.len().saturating_sub(1) as u16;
    for (link, value) in links {
        if keys::link_target(&link) != retained_digest {
            remove_link(ctx, tenant_id, family, creation_position, &link, &value)?;
        }
    }
    Ok(alias_count)
}

/// Removes the row that maps a family to a token's digest. Also removes the reverse row, from the
/// digest to the family, unless it now points to another family, or to a newer family with the same
/// id.
fn remove_link(
    ctx: &mut Context<'_>,
    tenant_id: &TenantId,
    family: FamilyId,
    creation_position: Position,
    link: &[u8],
    value: &Bytes,
) -> RowsResult<()> {
    ctx.delete(link, value);

    let Some(digest) = keys::link_target(link) else { return Ok(()) };
    let key = keys::ancestor(tenant_id, digest);
    if let Some(row) = ctx.tables.get(&key)? {
        let ancestor: OpaqueTokenRow = decode_row(&row)?;
        if ancestor.family == family && ancestor.created == creation_position {
            ctx.delete(&key, &row);
        }
    }
    Ok(())
}

/// Handles the sweep's visit to a family's digests, and removes about `rows_max` rows at most. The
/// digests are removed once the family has ended, the retention period has passed, and its access
/// tokens have expired.
pub(crate) fn visit(ctx: &mut Context<'_>, key: &[u8], rows_max: u32) -> RowsResult<SweepAction> {
    let (tenant_id, family, created) =
        keys::parse_chain(key).expect("the sweep passes only chain keys");
    if let Some(row) = ctx.tables.get(&keys::family(&tenant_id, family))? {
        let row = FamilyRow::decode(&row)?;
        let retained_until =
            outliving::retained_until(ctx, &tenant_id, row.own_revocation.as_ref(), row.ends_at())?;
        let ends_at = retained_until.unwrap_or(row.ends_at().plus(limits::RETENTION));
        if row.created == created && ends_at > ctx.now {
            return Ok(SweepAction::Reschedule(ends_at, None));
        }
    }

    // Each token has two rows to remove: one maps its digest to the family, and one maps the family
    // to its digest.
    let (from, to) = keys::range(keys::links(&tenant_id, family, created));
    let links_max = limits::ANCESTORS_RECLAIMED.min(rows_max as usize / 2).max(1);
    let links = ctx.tables.scan(&from, &to, links_max)?;
    let rows = 2 * links.len() as u32;
    for (link, value) in &links {
        remove_link(ctx, &tenant_id, family, created, link, value)?;
    }

    // The batch was full, so the family may have more digests to remove. In that case, schedule
    // another visit right away.
    let next_sweep_at = (links.len() == links_max).then(|| ctx.now.plus(DurationMs(1)));
    Ok(SweepAction::BulkStep { rows, next: next_sweep_at })
}
