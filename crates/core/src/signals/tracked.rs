//! `TrackAccessToken`: allocates a slot in a status list to an access token. The list has one bit
//! for each token, which indicates whether it is valid (OAuth's Token Status List).
//!
//! Slots are numbered in the order of issue. List 0 holds the slots 0 to 1,048,575, list 1 the next
//! 1,048,576 slots, and so on. Within a list, a secret permutation ([`Shuffle`]) maps each slot to
//! its public index.
//!
//! A slot is never reused. Its row contains the token's claims until the token expires. So its bit
//! can always be computed again, by the same rule as for `CheckAccess`.
//!
//! The stored and public types call a slot a *place*, and a list's base URL its *home*.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{decode_row, encode, read_row, read_rows};
use crate::context::Context;
use crate::context::expiry::{self, SweepAction};
use crate::context::level::Level;
use crate::context::subject_index::{self, NameDigest};
use crate::error::{ApplyResult, Error};
use crate::ids::{TenantId, UnixMs};
use crate::reply::{Refusal, Success};
use crate::revocation::access::AccessClaims;
use crate::revocation::denial;
use crate::rows::keys;
use crate::signals::issuer;
use crate::signals::shuffle::{ListPermutation, Shuffle};
use crate::tables::{ReadTables, TablesError};
use crate::tenant::Tenant;
use crate::{family, limits, session};

pub use crate::command::access::{StatusPlace, TrackAccessToken};

/// An access token with a slot in a status list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Tracked")]
pub struct TrackedAccessToken {
    /// The claims of the token.
    pub claims: AccessClaims,
    /// The token's expiry plus the tolerated clock skew. The row is removed at this time.
    pub until: UnixMs,
    /// Whether the token can be revoked through a root that its claims don't contain, such as the
    /// parent family of a token exchange.
    pub hangs_elsewhere: bool,
}

impl TrackedAccessToken {
    /// Returns the digest of the token's subject, under which the subject index lists the token.
    pub(crate) fn name(&self) -> Option<NameDigest> {
        self.claims.subject.as_ref().map(NameDigest::from_subject)
    }
}

/// A tenant's allocation state for status list slots.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename = "Places")]
pub struct StatusPlaces {
    /// The next free slot.
    pub next: u64,
    /// The ranges of slots that a restore has skipped, oldest first. They may have been allocated
    /// after the backup was taken. The claims of their tokens are lost, so the tokens are denied.
    pub lost: Vec<(u64, u64)>,
    /// The base URLs of the lists, each with the first list that uses it, oldest first. Tokens
    /// contain the URL of their list, so it must not change until they expire.
    pub homes: Vec<(u64, Arc<str>)>,
    /// The secret permutation from slots to public indexes. It does not apply to status lists that
    /// were started before the permutation was created.
    pub(crate) shuffle: Option<Shuffle>,
}

/// The maximum number of base URLs that a tenant remembers for its status lists. This assumes that
/// the URL changes fewer times than that during the lifetime of one access token.
const BASE_URLS_MAX: usize = 16;

impl StatusPlaces {
    /// Returns the allocation state for a tenant that has none stored.
    ///
    /// A restored tenant may have allocated slots after its backup, and they must not be reused. So
    /// one list is skipped for each second between the tenant's creation and the restore. That is
    /// enough, because a list takes more than a second to fill.
    fn initial(tenant: &Tenant) -> Self {
        let Some(last_restore) = &tenant.restored else { return Self::default() };
        let age_secs = last_restore.at.since(tenant.created_at).0 / 1_000;
        // Add the same margin for rounding as `restore`.
        let skipped_list_count = age_secs + 2;
        let next = skipped_list_count * limits::STATUS_LIST_LEN;
        Self { next, lost: vec![(0, next)], ..Self::default() }
    }

    /// Records `endpoints` as the base URL of the status lists. If the URL has changed, starts a
    /// new list for future tokens, because an existing list must keep its URL.
    fn set_base_url(&mut self, endpoints: &Arc<str>) {
        if self.homes.last().is_none_or(|(_, base_url)| base_url != endpoints) {
            let list_number = self.start_new_list();
            self.homes.push((list_number, Arc::clone(endpoints)));
            self.homes.drain(..self.homes.len().saturating_sub(BASE_URLS_MAX));
        }
    }

    /// Leaves the remaining slots of the current status list unused, and returns the number of the
    /// next list.
    fn start_new_list(&mut self) -> u64 {
        let list_number = self.next.div_ceil(limits::STATUS_LIST_LEN);
        self.next = list_number * limits::STATUS_LIST_LEN;
        list_number
    }

    /// Returns a status list's permutation, or `None` if the list's tokens are indexed in the order
    /// in which they were issued.
    pub(crate) fn order(&self, list: u64) -> Option<ListPermutation> {
        let shuffle = self.shuffle.as_ref().filter(|shuffle| shuffle.from <= list)?;
        Some(shuffle.list_order(list))
    }

    /// Returns the list that contains a slot, and the slot's public index in that list.
    #[must_use]
    pub fn index(&self, slot: u64) -> (u64, u32) {
        let list_number = slot / limits::STATUS_LIST_LEN;
        let slot = (slot % limits::STATUS_LIST_LEN) as u32;
        let shuffle = self.shuffle.as_ref().filter(|shuffle| shuffle.from <= list_number);
        (list_number, shuffle.map_or(slot, |shuffle| shuffle.index(list_number, slot)))
    }

    /// Returns the URL of a list. `endpoints` is the current base URL.
    #[must_use]
    pub fn uri(&self, tenant: &TenantId, list: u64, endpoints: &str) -> String {
        let entry = self.homes.iter().rev().find(|(first_list, _)| *first_list <= list);
        let base_url = entry.map_or(endpoints, |(_, base_url)| base_url);
        format!("{base_url}/t/{}/status-lists/{list}", issuer::escape_path_segment(tenant.as_str()))
    }

    /// Returns whether a list with this number exists.
    #[must_use]
    pub fn has_list(&self, number: u64) -> bool {
        number < self.next.div_ceil(limits::STATUS_LIST_LEN)
    }

    /// Returns whether a restore has skipped every slot of the list `number`, so that all its
    /// tokens must be denied.
    #[must_use]
    pub fn has_lost(&self, number: u64) -> bool {
        let first_slot = number * limits::STATUS_LIST_LEN;
        self.lost
            .iter()
            .any(|(from, to)| *from <= first_slot && first_slot + limits::STATUS_LIST_LEN <= *to)
    }
}

/// The number of restores whose skipped slots are stored. Tokens from before even earlier restores
/// are assumed to have expired.
const RESTORES_MAX: usize = 16;

/// Loads a tenant's slot allocation state.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn load_slots(tables: &dyn ReadTables, tenant: &TenantId) -> Result<StatusPlaces, TablesError> {
    if let Some(slots) = read_row(tables, &keys::tracked_count(tenant))? {
        return Ok(slots);
    }
    Ok(Tenant::load(tables, tenant)?.as_ref().map(StatusPlaces::initial).unwrap_or_default())
}

/// Skips all status list slots that may have been allocated after a restored backup was taken. It
/// skips one list for each second since `backup_at`, because a list takes longer than that to fill.
pub(crate) fn restore(
    ctx: &mut Context<'_>,
    id: &TenantId,
    backup_at: UnixMs,
) -> Result<(), TablesError> {
    let key = keys::tracked_count(id);
    let Some(old_row) = ctx.tables.get(&key)? else { return Ok(()) };
    let mut slots: StatusPlaces = decode_row(&old_row)?;

    // Skip one list for each second since the backup. Both divisions round down, so add 1 for each
    // of them.
    let next_list_number =
        slots.next / limits::STATUS_LIST_LEN + ctx.now.since(backup_at).0 / 1_000 + 2;
    let first_free_slot = next_list_number * limits::STATUS_LIST_LEN;
    slots.lost.push((slots.next, first_free_slot));
    slots.lost.drain(..slots.lost.len().saturating_sub(RESTORES_MAX));
    slots.next = first_free_slot;
    ctx.put(key, Some(&old_row), encode(&slots));
    Ok(())
}

/// Skips all status list slots that a deleted tenant with the same name may have allocated. It
/// skips ten lists for each second since 1970, which is more than the deleted tenant can have used
/// up by issuing tokens or through restores.
pub(crate) fn skip_all_earlier(ctx: &mut Context<'_>, id: &TenantId) -> Result<(), TablesError> {
    let tenths_of_seconds = ctx.now.0 / 100;
    let next = tenths_of_seconds * limits::STATUS_LIST_LEN;
    let slots = StatusPlaces { next, lost: vec![(0, next)], ..StatusPlaces::default() };
    ctx.write(keys::tracked_count(id), &slots)
}

/// Returns up to `rows_max` tokens in a range of slots, in order.
///
/// # Errors
/// Returns [`TablesError`] if the underlying store fails.
pub fn page(
    tables: &dyn ReadTables,
    tenant: &TenantId,
    slots: Range<u64>,
    rows_max: usize,
) -> Result<Vec<(u64, TrackedAccessToken)>, TablesError> {
    let range = (keys::tracked(tenant, slots.start), keys::tracked(tenant, slots.end));
    read_rows(tables, range, rows_max, keys::tracked_index)
}

/// Tells the sweep whether a tracked access token has expired, or when to check it again.
pub(crate) fn visit(
    ctx: &Context<'_>,
    _: &[u8],
    bytes: &Bytes,
) -> Result<SweepAction, TablesError> {
    let row: TrackedAccessToken = decode_row(bytes)?;
    Ok(SweepAction::from_expiry(row.until, ctx.now))
}

/// Applies `TrackAccessToken`. Replies with the status list's URL and the token's index in it.
pub(crate) fn track(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    command: &TrackAccessToken,
) -> ApplyResult {
    let Some(issuer) = issuer::load(ctx.tables, &tenant.id)? else {
        let problem = "has no issuer yet, and nobody could sign its list: an operator names one \
                       with `jeton issuer set`";
        return Err(Refusal::invalid("tenant", problem).into());
    };

    let clock = ctx.caller_clock()?;
    let latest_expiry = clock.latest().plus(tenant.settings.access_ttl_max);
    let until = denial::denial_expiry(command.expires_at, latest_expiry)?;
    let until = clock.latest_cluster_time(until);
    if until <= ctx.now {
        let problem = "has passed: send the token's exp in milliseconds";
        return Err(Refusal::invalid("expires_at", problem).into());
    }

    let (claims, has_unnamed_roots) = complete_claims(ctx, tenant, &command.claims)?;
    if claims.jti.is_some() && claims.client.is_none() {
        let problem = "is missing, and its family is not known: a jti is denied together with the \
                       client that it was issued to";
        return Err(Refusal::invalid("claims.client", problem).into());
    }

    let (slot, slots) = allocate_slot(ctx, tenant, &issuer.issuer)?;

    // Store the claims, from which the token's bit is computed.
    let token = TrackedAccessToken { claims, until, hangs_elsewhere: has_unnamed_roots };
    let token_key = keys::tracked(&tenant.id, slot);
    subject_index::update(ctx, &token_key, &[], token.name().as_slice())?;
    let old_value = None;
    expiry::put(ctx, token_key, old_value, &token, until)?;

    let (list, index) = slots.index(slot);
    let uri = Arc::from(slots.uri(&tenant.id, list, &issuer.issuer.endpoints));
    Ok(Success::AccessTokenTracked(Box::new(StatusPlace { uri, index })))
}

/// Allocates the tenant's next slot. Returns the slot, and the allocation state that was stored.
fn allocate_slot(
    ctx: &mut Context<'_>,
    tenant: &Tenant,
    issuer: &issuer::Issuer,
) -> Result<(u64, StatusPlaces), TablesError> {
    let slots_key = keys::tracked_count(&tenant.id);
    let old_row = ctx.tables.get(&slots_key)?;
    let slots: Option<StatusPlaces> = old_row.as_ref().map(|row| decode_row(row)).transpose()?;
    let mut slots = slots.unwrap_or_else(|| StatusPlaces::initial(tenant));

    slots.set_base_url(&issuer.endpoints);
    if slots.shuffle.is_none() && ctx.level >= Level::OF_SHUFFLED_LISTS {
        // Apply the permutation only from the next status list on, because the tokens in the
        // current list must keep their indexes.
        let from = slots.start_new_list();
        slots.shuffle = Some(Shuffle::new(from, issuer, ctx.position));
    }

    let slot = slots.next;
    slots.next += 1;
    ctx.put(slots_key, old_row.as_ref(), encode(&slots));
    Ok((slot, slots))
}

/// Fills in a token's missing claims from its family. Also returns whether the token may have a
/// root that the completed claims don't contain. A *root* is anything whose revocation also revokes
/// the token, such as its subject, device or parent family.
fn complete_claims(
    ctx: &Context<'_>,
    tenant: &Tenant,
    claims: &AccessClaims,
) -> Result<(AccessClaims, bool), Error> {
    let mut claims = claims.clone();
    // If the token names a family or session, assume at first that this login has roots which the
    // claims lack. The assumption remains if the login doesn't exist yet, because it may be created
    // later with any roots.
    let mut has_unnamed_roots = claims.family.is_some() || claims.session.is_some();

    // A token with neither a position nor an issue time gets this command's position.
    if claims.issued_at.is_none() {
        claims.position.get_or_insert(ctx.position);
    }

    let rows = ctx.tenant_rows(tenant);
    if let Some(family) = claims.family
        && let Some(loaded) = family::load(rows, family)?
    {
        let row = loaded.row;
        claims.subject.get_or_insert(row.subject.clone());
        claims.client.get_or_insert(row.client.clone());
        claims.device = claims.device.or(row.device.clone());
        claims.session = claims.session.or(row.session.clone());

        let claims_cover_all_roots = claims.subject.as_ref() == Some(&row.subject)
            && claims.client.as_ref() == Some(&row.client)
            && row.device.is_none_or(|id| claims.device.as_ref() == Some(&id))
            && row.session.is_none_or(|id| claims.session.as_ref() == Some(&id));
        has_unnamed_roots = row.links.parent.is_some() || !claims_cover_all_roots;
    }

    if let Some(session) = &claims.session {
        let loaded_session = session::load(rows, session)?;
        let claims_cover_all_roots = loaded_session.is_some_and(|loaded| {
            let device = loaded.row.device;
            claims.subject.as_ref() == Some(&loaded.row.subject)
                && device.is_none_or(|id| claims.device.as_ref() == Some(&id))
        });
        has_unnamed_roots |= !claims_cover_all_roots;
    }

    Ok((claims, has_unnamed_roots))
}
