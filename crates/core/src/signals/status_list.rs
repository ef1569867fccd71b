//! A status list: one bit for each of its access tokens, set if `CheckAccess` would deny the token.
//! See [`crate::signals::tracked`].
//!
//! Each token has a *slot*, which is allocated in the order of issue and determines its bit. Its
//! *identifiers* are its subject, client, device, session, family and `jti`. The list keeps their
//! hashes, to find the tokens that a revocation may affect without reading all rows.
//!
//! The caller repeats [`StatusList::update_step`] until an update is complete. Each call does one
//! batch of the first phase that has work left:
//!
//! | phase | work | is finished when |
//! |---|---|---|
//! | 1 | collect the identifiers in new entries of the revocation feed | `feed_cursor` is `None` |
//! | 2 | recheck known tokens with those identifiers | `next_offset` reaches `known_slots` |
//! | 3 | check and add the newly issued tokens | a batch is not full |
//!
//! The first update knows no tokens, so it begins with phase 3. Some tokens can be revoked through
//! something that their claims don't name, such as a parent family. Phase 2 rechecks those tokens
//! after every change.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::ops::Range;

use crate::command::Suspendable;
use crate::ids::{
    ClientId, DeviceId, FamilyId, Jti, Position, SessionId, SubjectId, TenantId, UnixMs,
};
use crate::limits::STATUS_LIST_LEN;
use crate::revocation::access::{self, Access};
use crate::revocation::feed::{self, Change, FeedClock, FeedEntry};
use crate::rows::meta::StateMeta;
use crate::signals::shuffle::ListPermutation;
use crate::signals::tracked::{self, TrackedAccessToken};
use crate::tables::{ReadTables, TablesError};
use crate::tenant::{Tenant, TenantRows};

/// One Token Status List in a node's memory, which is updated incrementally from the feed.
#[derive(Debug)]
pub struct StatusList {
    number: u64,
    /// The permutation from slots to bit indexes, or `None` if the list is not shuffled.
    order: Option<ListPermutation>,
    bits: Vec<u8>,
    /// How often a bit of the status list has changed so far.
    bit_change_count: u64,
    /// The hashed identifiers of each token that is already in the list, indexed by slot.
    identifier_hashes: Vec<IdentifierHashes>,
    /// The cluster's position, time and predicates when the last completed update began. The next
    /// update reads the revocation feed from that position. `None` until the first update
    /// completes.
    last_update: Option<UpdateStart>,
    /// The update in progress. Each step takes it out, and puts it back if work remains.
    update: Option<ListUpdate>,
}

/// The cluster's position, time and predicates at the moment when an update of a status list began.
#[derive(Debug, Clone, Copy)]
struct UpdateStart {
    position: Position,
    clock: UnixMs,
    /// A hash of the active predicates (revocations by criteria). If it changes, all tokens are
    /// checked again: a predicate applies at once, but its matches reach the feed only gradually.
    predicates_hash: u64,
}

/// The progress of an incremental update of the list.
#[derive(Debug)]
struct ListUpdate {
    start: UpdateStart,
    changed_identifiers: ChangedIdentifiers,
    /// The position after which phase 1 continues to read the feed, or `None` if it is finished.
    feed_cursor: Option<Position>,
    /// The number of slots that the list already contained when this update started.
    known_slots: usize,
    /// The next token that phase 2 examines, as an offset from this list's first slot.
    next_offset: usize,
}

impl ListUpdate {
    /// Collects the identifiers from up to `rows_max` feed entries, and advances the cursor.
    fn read_feed(
        &mut self,
        tables: &dyn ReadTables,
        id: &TenantId,
        after: Position,
        rows_max: usize,
    ) -> Result<(), TablesError> {
        let entries = feed::entries(tables, id, after, rows_max)?;
        for entry in &entries {
            self.changed_identifiers.add(entry);
        }

        let last_position = entries.last().map(|entry| entry.position);
        self.feed_cursor = if entries.len() == rows_max { last_position } else { None };
        // If the feed contained no relevant change, skip phase 2, which rechecks the tokens in the
        // list.
        self.next_offset = if self.changed_identifiers.is_empty() { self.known_slots } else { 0 };
        Ok(())
    }
}

/// The number of known tokens that one update step compares with the recent changes.
const TOKENS_COMPARED_PER_STEP: usize = 8 * 1_024;

impl StatusList {
    /// Creates an empty list that has not been updated yet.
    #[must_use]
    pub fn new(number: u64) -> Self {
        let bytes = (STATUS_LIST_LEN / 8) as usize;
        let bits = vec![0; bytes];
        let identifier_hashes = Vec::new();
        Self {
            number,
            order: None,
            bits,
            bit_change_count: 0,
            identifier_hashes,
            last_update: None,
            update: None,
        }
    }

    /// Returns one bit for each index, starting with the lowest bit of the first byte: 1 if the
    /// token is denied.
    #[must_use]
    pub fn bits(&self) -> &[u8] {
        &self.bits
    }

    /// Returns a counter that increases whenever the bits change.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.bit_change_count
    }

    /// Performs one step of an update: checks up to `rows_max` tokens, or reads up to `rows_max`
    /// feed entries. Returns `true` once the update is complete. The list then reflects at least
    /// all revocations from before the update began.
    ///
    /// # Errors
    /// Returns [`TablesError`] if the underlying store fails.
    pub fn update_step(
        &mut self,
        tables: &dyn ReadTables,
        meta: &StateMeta,
        id: &TenantId,
        rows_max: usize,
    ) -> Result<bool, TablesError> {
        let Some(tenant) = Tenant::load(tables, id)? else {
            // The tenant was deleted, so no token may count as valid.
            self.bits.fill(u8::MAX);
            self.bit_change_count += 1;
            return Ok(true);
        };

        let update = self.update.take();
        let clock = FeedClock::load(tables, meta)?;
        let mut update = update.unwrap_or_else(|| self.begin_update(meta, clock, &tenant));

        // Phase 1: read the revocation feed since the last update, and collect the subjects,
        // clients and other identifiers that its entries affect.
        if let Some(after) = update.feed_cursor {
            update.read_feed(tables, id, after, rows_max)?;
            self.update = Some(update);
            return Ok(false);
        }

        let rows = tenant.rows(tables, meta.clock);

        // Phase 2: recheck the tokens in the list whose claims contain an identifier that phase 1
        // collected.
        if update.next_offset < update.known_slots {
            for (slot, token) in self.next_affected(&mut update, rows, rows_max)? {
                let access = access::check_claims(&rows, &token.claims.as_claims())?;
                self.set_denied(slot, access != Access::Active);
            }
            self.update = Some(update);
            return Ok(false);
        }

        // Before adding the first token, load the permutation that maps slots to bit indexes. If
        // the whole list was lost when a backup was restored, mark every token as denied and
        // finish.
        if self.identifier_hashes.is_empty() {
            let slots = tracked::load_slots(tables, id)?;
            if slots.has_lost(self.number) {
                self.bits.fill(u8::MAX);
                // Every update of a lost list gets here, but only the first one changes its bits.
                self.bit_change_count = 1;
                self.last_update = Some(update.start);
                return Ok(true);
            }
            self.order = slots.order(self.number);
        }

        // Phase 3: add the tokens that were issued since the last update.
        let added_count = self.add_new_tokens(rows, rows_max)?;
        if added_count == rows_max {
            self.update = Some(update);
            return Ok(false);
        }

        // Slots are only lost in a restore, so only the list's first update needs this step.
        if self.last_update.is_none() {
            self.deny_lost_slots(rows)?;
        }

        self.last_update = Some(update.start);
        Ok(true)
    }

    /// Returns the part of the tenant's slots that this list covers.
    fn slots(&self) -> Range<u64> {
        let first_slot = self.number * STATUS_LIST_LEN;
        first_slot..first_slot + STATUS_LIST_LEN
    }

    /// Adds up to `rows_max` tokens that the list doesn't contain yet. Returns their number.
    fn add_new_tokens(
        &mut self,
        rows: TenantRows<'_>,
        rows_max: usize,
    ) -> Result<usize, TablesError> {
        let slots = self.slots();
        let first_new_slot = slots.start + self.identifier_hashes.len() as u64;
        let page = tracked::page(rows.tables, rows.id(), first_new_slot..slots.end, rows_max)?;

        for (slot, token) in &page {
            let access = access::check_claims(&rows, &token.claims.as_claims())?;
            self.set_denied(*slot, access != Access::Active);
            // The rows of expired tokens are gone, so fill their slots with empty hashes.
            self.identifier_hashes
                .resize((*slot - slots.start) as usize, IdentifierHashes::default());
            self.identifier_hashes.push(IdentifierHashes::from_token(token));
        }
        Ok(page.len())
    }

    /// Marks as denied the slots whose tokens were lost when a backup was restored.
    fn deny_lost_slots(&mut self, rows: TenantRows<'_>) -> Result<(), TablesError> {
        let slots = self.slots();
        for (from, to) in tracked::load_slots(rows.tables, rows.id())?.lost {
            for slot in from.max(slots.start)..to.min(slots.end) {
                self.set_denied(slot, true);
            }
        }
        Ok(())
    }

    /// Returns the next batch of tokens that are already in the status list and must be checked
    /// again, because a recent change in the revocation feed may affect them.
    fn next_affected(
        &self,
        update: &mut ListUpdate,
        rows: TenantRows<'_>,
        rows_max: usize,
    ) -> Result<Vec<(u64, TrackedAccessToken)>, TablesError> {
        let end = update.known_slots.min(update.next_offset + TOKENS_COMPARED_PER_STEP);
        let mut slots = Vec::new();
        while update.next_offset < end && slots.len() < rows_max {
            if update.changed_identifiers.may_affect(&self.identifier_hashes[update.next_offset]) {
                slots.push(self.number * STATUS_LIST_LEN + update.next_offset as u64);
            }
            update.next_offset += 1;
        }

        let (Some(first), Some(last)) = (slots.first(), slots.last()) else {
            return Ok(Vec::new());
        };
        if last - first < 2 * slots.len() as u64 {
            // At least half of the slots in the range are affected, so one scan is faster than
            // single reads. Checking the unaffected tokens, too, does no harm.
            let range = *first..last + 1;
            return tracked::page(rows.tables, rows.id(), range, 2 * slots.len());
        }

        let mut tokens = Vec::with_capacity(slots.len());
        for slot in slots {
            tokens.extend(tracked::page(rows.tables, rows.id(), slot..slot + 1, 1)?);
        }
        Ok(tokens)
    }

    /// Starts an update. All tokens are checked again if the feed has a gap since the last update,
    /// or if the active predicates have changed.
    fn begin_update(&self, meta: &StateMeta, clock: FeedClock, tenant: &Tenant) -> ListUpdate {
        let positions = tenant.active_predicates.iter().map(|predicate| predicate.position.0);
        let predicates_hash =
            positions.fold(0, |sum: u64, position| sum.wrapping_mul(31).wrapping_add(position));
        let start = UpdateStart { position: meta.position, clock: meta.clock, predicates_hash };

        let mut changed_identifiers = ChangedIdentifiers::default();
        if let Some(previous) = self.last_update {
            let is_feed_complete = clock.reaches_back_to(previous.position, previous.clock);
            changed_identifiers.affects_all =
                !is_feed_complete || previous.predicates_hash != predicates_hash;
        }

        let feed_cursor = self.last_update.map(|previous| previous.position);
        ListUpdate {
            start,
            changed_identifiers,
            feed_cursor,
            known_slots: self.identifier_hashes.len(),
            next_offset: self.identifier_hashes.len(),
        }
    }

    fn set_denied(&mut self, slot: u64, denied: bool) {
        let slot = (slot % STATUS_LIST_LEN) as u32;
        let index = self.order.as_ref().map_or(slot, |order| order.index(slot)) as usize;

        let byte = &mut self.bits[index / 8];
        let bit = 1 << (index % 8);
        let new = if denied { *byte | bit } else { *byte & !bit };
        self.bit_change_count += u64::from(new != *byte);
        *byte = new;
    }
}

/// The number of variants of [`TokenIdentifier`].
const IDENTIFIER_KINDS: usize = 6;

/// An identifier by which a change in the feed can affect an access token.
#[derive(Clone, Copy)]
enum TokenIdentifier<'a> {
    Subject(&'a SubjectId),
    Client(&'a ClientId),
    Device(&'a DeviceId),
    Session(&'a SessionId),
    Family(&'a FamilyId),
    Token(&'a Jti),
}

impl TokenIdentifier<'_> {
    /// Returns the index of the identifier's kind, and its hash. A hash collision only causes an
    /// unnecessary check.
    fn kind_and_hash(self) -> (usize, u32) {
        fn hash_identifier(identifier: &impl Hash) -> u32 {
            let mut hasher = DefaultHasher::new();
            identifier.hash(&mut hasher);
            // 0 is reserved for a missing identifier.
            (hasher.finish() as u32).max(1)
        }

        match self {
            Self::Subject(id) => (0, hash_identifier(id)),
            Self::Client(id) => (1, hash_identifier(id)),
            Self::Device(id) => (2, hash_identifier(id)),
            Self::Session(id) => (3, hash_identifier(id)),
            Self::Family(id) => (4, hash_identifier(id)),
            Self::Token(id) => (5, hash_identifier(id)),
        }
    }
}

/// The hashes of the identifiers in an access token's claims. They take 28 bytes per token.
#[derive(Debug, Clone, Copy, Default)]
struct IdentifierHashes {
    /// The hashes of the token's subject, client, device, session, family and `jti`. A hash is 0 if
    /// the token lacks that claim.
    hashes: [u32; IDENTIFIER_KINDS],
    /// Whether the token can be revoked through a root that its claims don't contain. Its
    /// stored name is [`TrackedAccessToken::hangs_elsewhere`].
    has_unnamed_roots: bool,
}

impl IdentifierHashes {
    fn from_token(token: &TrackedAccessToken) -> Self {
        let claims = &token.claims;
        // The order must match the indexes that `kind_and_hash` returns.
        let identifiers = [
            claims.subject.as_ref().map(TokenIdentifier::Subject),
            claims.client.as_ref().map(TokenIdentifier::Client),
            claims.device.as_ref().map(TokenIdentifier::Device),
            claims.session.as_ref().map(TokenIdentifier::Session),
            claims.family.as_ref().map(TokenIdentifier::Family),
            claims.jti.as_ref().map(TokenIdentifier::Token),
        ];
        let hashes =
            identifiers.map(|claim| claim.map_or(0, |identifier| identifier.kind_and_hash().1));
        Self { hashes, has_unnamed_roots: token.hangs_elsewhere }
    }
}

/// The hashed identifiers that the feed has revoked, suspended or resumed since the last update.
#[derive(Debug, Default)]
struct ChangedIdentifiers {
    /// Whether every token must be checked again, regardless of its claims.
    affects_all: bool,
    /// One set for each kind of identifier, in the same order as in `IdentifierHashes`.
    hashes: [HashSet<u32>; IDENTIFIER_KINDS],
}

impl ChangedIdentifiers {
    fn is_empty(&self) -> bool {
        !self.affects_all && self.hashes.iter().all(HashSet::is_empty)
    }

    #[deny(clippy::wildcard_enum_match_arm, reason = "each new change needs its own arm")]
    fn add(&mut self, entry: &FeedEntry) {
        for change in &entry.changes {
            let identifier = match change {
                Change::FamilyRevoked { family, .. } => TokenIdentifier::Family(family),
                Change::SessionEnded { session } => TokenIdentifier::Session(session),
                Change::Reauthentication { subject } => TokenIdentifier::Subject(subject),
                Change::AccessTokenRevoked { jti, .. } => TokenIdentifier::Token(jti),
                // A cutoff may name several roots, but only affects tokens that have all of them.
                // Matching any one of those roots therefore finds every affected token.
                Change::Cutoff { subject: Some(id), .. } => TokenIdentifier::Subject(id),
                Change::Cutoff { session: Some(id), .. } => TokenIdentifier::Session(id),
                Change::Cutoff { device: Some(id), .. } => TokenIdentifier::Device(id),
                Change::Cutoff { client: Some(id), .. } => TokenIdentifier::Client(id),
                Change::Suspended { what } | Change::Resumed { what } => match what {
                    Suspendable::Subject(id) => TokenIdentifier::Subject(id),
                    Suspendable::Client(id) => TokenIdentifier::Client(id),
                    Suspendable::Family(id) => TokenIdentifier::Family(id),
                    Suspendable::Tenant => {
                        self.affects_all = true;
                        return;
                    }
                },
                // A cutoff without names revokes the whole tenant.
                Change::Cutoff { .. } => {
                    self.affects_all = true;
                    return;
                }
                // These changes only serve event receivers, and revoke nothing. `Ended` lists the
                // logins of a cutoff that has its own change. `WasOver` only annotates the next
                // change.
                Change::Signal(_) | Change::Ended(_) | Change::WasOver { .. } => continue,
                // An unknown change may affect any token.
                _ => {
                    self.affects_all = true;
                    return;
                }
            };

            let (kind, hash) = identifier.kind_and_hash();
            self.hashes[kind].insert(hash);
        }
    }

    fn may_affect(&self, token: &IdentifierHashes) -> bool {
        let mut hashes_by_kind = self.hashes.iter().zip(&token.hashes);
        self.affects_all
            || token.has_unnamed_roots
            || hashes_by_kind.any(|(changed, hash)| !changed.is_empty() && changed.contains(hash))
    }
}
