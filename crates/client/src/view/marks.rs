//! An in-memory index of the revocations in force. Each revocation has one entry, called a *mark*,
//! which is looked up by a keyed hash of the revoked ids.
//!
//! A mark stores 72 bits of the hash instead of the ids, and each process has its own random seed.
//! With a million marks, one in 10¹⁵ checks is a false positive.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use jeton_types::access::{Claims, Lineage, RevocationFacts, RevocationMark};
use jeton_types::command::{Except, Suspendable};
use jeton_types::feed::{Change, FeedEntry, Horizon};
use jeton_types::ids::{DurationMs, FamilyId, Position, UnixMs};
use jeton_types::reply::RevocationCause;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::table::{Row, Table};

/// The table is rebuilt without its expired entries once they make up `1 / PRUNE_THRESHOLD_DIVISOR`
/// of all entries.
const PRUNE_THRESHOLD_DIVISOR: usize = 8;

/// The multiplier for combining several ids into one hash, so that their order affects the result.
/// It is odd, so the multiplication loses no bits.
const HASH_MULTIPLIER: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;

/// The type of a revocation. It is hashed into the table key, so that different types with equal
/// ids don't collide.
#[derive(Clone, Copy)]
#[repr(u8)]
enum RevocationKind {
    Jti = 1,
    Session = 2,
    Family = 3,
    FamilySuspended = 4,
    SubjectSuspended = 5,
    ClientSuspended = 6,
    TenantSuspended = 7,
    Reauthentication = 8,
    /// A cutoff, which revokes all earlier tokens that match its ids. Its kind number is 16 plus a
    /// mask of the ids that it specifies: subject 1, client 2, device 4, session 8. For example, a
    /// cutoff for a subject on one device has mask 5 and kind 21.
    Cutoff = 16,
}

/// The index of all revocations in force. One task writes it, and any number of tasks read it.
pub(super) struct RevocationIndex {
    seed: u64,
    table: Table,
    /// The combinations of subject, client, device and session that have occurred in cutoffs, where
    /// bit `n` stands for mask `n` (see [`RevocationKind::Cutoff`]). A token check looks up only
    /// these combinations.
    used_cutoff_masks: AtomicU16,
    /// The kinds of suspensions and forced reauthentications that have occurred so far, with one
    /// bit per kind. A token check skips the lookup for a kind that has never occurred.
    used_rare_kinds: AtomicU16,
    /// The exempted families and sessions of each cutoff, by the cutoff's table key. Most cutoffs
    /// have no exceptions.
    exceptions: ArcSwap<HashMap<u128, CutoffExceptions>>,
    /// The cluster's time in Unix milliseconds. Lookups ignore entries that have expired by this
    /// time, even before they are pruned.
    cluster_time: AtomicU64,
    /// The start of the retained revocation history ([`Horizon`]), as a time and as a log position.
    /// Both are [`NO_HORIZON`] until the first heartbeat response.
    horizon_unix_ms: AtomicU64,
    horizon_position: AtomicU64,
    /// The time at which the cluster was formed. If a token was issued before this time, the log
    /// position in its claims comes from another cluster, and has no meaning in this cluster.
    formed_unix_ms: AtomicU64,
}

const NO_HORIZON: u64 = u64::MAX;

/// The families and sessions that are exempt from the cutoff at `position`.
#[derive(Clone)]
struct CutoffExceptions {
    position: Position,
    expires_at: UnixMs,
    except: Arc<Except>,
}

impl RevocationIndex {
    pub(super) fn new(seed: u64) -> Self {
        Self::with_table(seed, Table::with_capacity(0))
    }

    fn with_table(seed: u64, table: Table) -> Self {
        Self {
            seed,
            table,
            used_cutoff_masks: AtomicU16::new(0),
            used_rare_kinds: AtomicU16::new(0),
            exceptions: ArcSwap::default(),
            cluster_time: AtomicU64::new(0),
            horizon_unix_ms: AtomicU64::new(NO_HORIZON),
            horizon_position: AtomicU64::new(NO_HORIZON),
            formed_unix_ms: AtomicU64::new(0),
        }
    }

    /// Stores the start of the retained revocation history, from a heartbeat response. Call this
    /// before passing that response's time to [`Self::prune`]. Otherwise, an old token could be
    /// accepted because its revocation was just pruned.
    pub(super) fn set_horizon(&self, horizon: Horizon, formed_at: UnixMs) {
        self.formed_unix_ms.store(formed_at.0, Ordering::Release);
        self.horizon_position.store(horizon.position.0, Ordering::Release);
        self.horizon_unix_ms.store(horizon.issued_at.0, Ordering::Release);
    }

    /// Returns whether the index reaches back far enough to contain every revocation of this token.
    /// Only then does a missing entry prove that the token is active. Call this after the lookup,
    /// so that concurrent pruning is taken into account.
    pub(super) fn covers(&self, claims: &Claims<'_>) -> bool {
        let horizon_unix_ms = self.horizon_unix_ms.load(Ordering::Acquire);
        match (claims.issued_at, claims.position) {
            _ if horizon_unix_ms == NO_HORIZON => false,
            // A position claim is meaningful only if the token was issued after this cluster was
            // formed.
            (Some(issued_at), Some(_)) => {
                issued_at.0 >= horizon_unix_ms.max(self.formed_unix_ms.load(Ordering::Acquire))
            }
            (Some(issued_at), None) => issued_at.0 >= horizon_unix_ms,
            (None, Some(position)) => position.0 >= self.horizon_position.load(Ordering::Acquire),
            // The token's age is unknown, so there is nothing to compare with the horizon.
            (None, None) => true,
        }
    }

    /// Builds the index from a complete snapshot.
    pub(super) fn from_snapshot(seed: u64, entries: &[FeedEntry]) -> Self {
        let change_count = entries.iter().map(|entry| entry.changes.len()).sum();
        let revocation_index = Self::with_table(seed, Table::with_capacity(change_count));
        for entry in entries {
            revocation_index.for_each_row(entry, |row| revocation_index.table.set(row));
        }
        revocation_index
    }

    /// Applies the changes of one command. If the table is full, returns a larger copy with the
    /// changes, which must replace `self`.
    #[must_use]
    pub(super) fn apply(&self, entry: &FeedEntry) -> Option<Self> {
        let change_count = entry.changes.len();
        if self.table.has_capacity(change_count) {
            self.for_each_row(entry, |row| self.table.set(row));
            return None;
        }

        let enlarged_index = self.clone_with_table(self.table.rebuild(change_count, |_| true));
        enlarged_index.for_each_row(entry, |row| enlarged_index.table.set(row));
        Some(enlarged_index)
    }

    /// Advances the index's time to `cluster_time`. Returns a copy without the expired entries, or
    /// `None` if too few have expired to justify a rebuild.
    #[must_use]
    pub(super) fn prune(&self, cluster_time: UnixMs) -> Option<Self> {
        self.cluster_time.store(cluster_time.0, Ordering::Release);

        // The table rounds a cutoff's expiry up to a full second. Keep its exceptions for one more
        // second, so that the cutoff never applies without them.
        let is_expired = |exceptions: &CutoffExceptions| {
            exceptions.expires_at.plus(DurationMs::from_secs(1)) < cluster_time
        };
        if self.exceptions.load().values().any(is_expired) {
            self.update_exceptions(|map| map.retain(|_, exceptions| !is_expired(exceptions)));
        }

        let expired_count = self.table.rows().filter(|row| row.expires_at <= cluster_time).count();
        let total = usize::try_from(self.len()).unwrap_or(usize::MAX);
        if expired_count == 0 || expired_count < total / PRUNE_THRESHOLD_DIVISOR {
            return None;
        }
        Some(self.clone_with_table(self.table.rebuild(0, |row| cluster_time < row.expires_at)))
    }

    fn clone_with_table(&self, table: Table) -> Self {
        let copy_bits = |bits: &AtomicU16| AtomicU16::new(bits.load(Ordering::Acquire));
        let used_cutoff_masks = copy_bits(&self.used_cutoff_masks);
        let used_rare_kinds = copy_bits(&self.used_rare_kinds);
        let exceptions = ArcSwap::new(self.exceptions.load_full());
        let copy_atomic = |value: &AtomicU64| AtomicU64::new(value.load(Ordering::Acquire));

        Self {
            seed: self.seed,
            table,
            used_cutoff_masks,
            used_rare_kinds,
            exceptions,
            cluster_time: copy_atomic(&self.cluster_time),
            horizon_unix_ms: copy_atomic(&self.horizon_unix_ms),
            horizon_position: copy_atomic(&self.horizon_position),
            formed_unix_ms: copy_atomic(&self.formed_unix_ms),
        }
    }

    pub(super) fn len(&self) -> u64 {
        self.table.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.table.bytes()
    }

    /// Converts each change in `entry` to a table row, and passes the rows to `visit` in order.
    /// Also records the kinds, masks and exceptions that lookups need for those rows.
    fn for_each_row(&self, entry: &FeedEntry, mut visit: impl FnMut(Row)) {
        for change in &entry.changes {
            let (key, cause) = match change {
                Change::FamilyRevoked { family, cause } => {
                    (self.family_key(RevocationKind::Family, *family), Some(*cause))
                }
                Change::SessionEnded { session } => {
                    let key = self.key(RevocationKind::Session as u8, &[Some(session.as_str())]);
                    (key, Some(RevocationCause::Session))
                }
                Change::Cutoff { subject, client, device, session, except } => {
                    let ids = [
                        subject.as_ref().map(|id| id.as_str()),
                        client.as_ref().map(|id| id.as_str()),
                        device.as_ref().map(|id| id.as_str()),
                        session.as_ref().map(|id| id.as_str()),
                    ];

                    let key = self.register_cutoff_key(ids);
                    if *except != Except::default() {
                        self.record_exceptions(key, entry, except);
                    }
                    (key, Some(RevocationCause::Cutoff))
                }
                Change::Reauthentication { subject } => {
                    let key = self.register_rare_key(
                        RevocationKind::Reauthentication,
                        Some(subject.as_str()),
                    );
                    (key, Some(RevocationCause::Reauthentication))
                }
                Change::AccessTokenRevoked { jti, client } => {
                    let ids = [Some(jti.as_str()), Some(client.as_str())];
                    (self.key(RevocationKind::Jti as u8, &ids), Some(RevocationCause::AccessToken))
                }
                Change::Suspended { what } => {
                    (self.register_suspension_key(what), Some(RevocationCause::Suspension))
                }
                // A row without a cause replaces the suspension's row, and so lifts it.
                Change::Resumed { what } => (self.register_suspension_key(what), None),
                // Unknown kinds of changes never get here, because decoding has rejected them.
                _ => continue,
            };

            // A suspension lasts until it is lifted, so its row normally never expires. The row for
            // a suspended family can expire at `entry.until`, because the family gets no new access
            // tokens, and its existing access tokens have expired by then.
            let is_indefinite = match change {
                Change::Suspended { what } => !matches!(what, Suspendable::Family(_)),
                _ => false,
            };
            let expires_at = if is_indefinite { UnixMs(u64::MAX) } else { entry.until };
            visit(Row { key, position: entry.position, at: entry.at, expires_at, cause });
        }
    }

    /// Records the exceptions of a cutoff. Call this before inserting the cutoff's row, or an
    /// exempt token would briefly be denied. The exceptions don't apply to later cutoffs.
    fn record_exceptions(&self, key: u128, entry: &FeedEntry, except: &Except) {
        let position = entry.position;
        let expires_at = entry.until;
        let exceptions =
            CutoffExceptions { position, expires_at, except: Arc::new(except.clone()) };

        self.update_exceptions(|map| {
            if map.get(&key).is_none_or(|known| known.position <= position) {
                map.insert(key, exceptions);
            }
        });
    }

    fn update_exceptions(&self, change: impl FnOnce(&mut HashMap<u128, CutoffExceptions>)) {
        let mut map = HashMap::clone(&self.exceptions.load());
        change(&mut map);
        self.exceptions.store(Arc::new(map));
    }

    /// Returns whether the claims match an exception of the cutoff at `key`.
    fn is_exempt(&self, key: u128, mark: &RevocationMark, claims: &Claims<'_>) -> bool {
        let map = self.exceptions.load();
        let Some(exceptions) =
            map.get(&key).filter(|exceptions| exceptions.position >= mark.position)
        else {
            return false;
        };

        let Except { families, sessions } = &*exceptions.except;
        claims.family.is_some_and(|family| families.contains(&family))
            || claims
                .session
                .is_some_and(|id_text| sessions.iter().any(|id| id.as_str() == id_text))
    }

    /// Hashes ids into a table key. Each kind must always pass the same number of ids in the same
    /// order.
    fn key(&self, kind: u8, ids: &[Option<&str>]) -> u128 {
        let mut seed = self.seed ^ (u64::from(kind) << 32);
        // Seed the hash with the revocation's kind, so that different kinds get different hashes
        // even if they have no ids.
        let mut key = u128::from(kind).wrapping_mul(HASH_MULTIPLIER);
        for id_text in ids {
            // Each id has its own seed, so subject "a" and client "a" hash differently.
            seed = seed.wrapping_add(1);
            if let Some(id_text) = id_text {
                key = (key ^ xxh3_128_with_seed(id_text.as_bytes(), seed))
                    .wrapping_mul(HASH_MULTIPLIER);
            }
        }
        key
    }

    fn family_key(&self, kind: RevocationKind, family: FamilyId) -> u128 {
        xxh3_128_with_seed(&family.0, self.seed ^ ((kind as u64) << 32))
    }

    /// Returns the table key of a cutoff, and records that its combination of ids is in use.
    /// `ids` holds the subject, client, device and session, if the cutoff specifies them.
    fn register_cutoff_key(&self, ids: [Option<&str>; 4]) -> u128 {
        let mut mask = 0_u8;
        for (bit, id_text) in ids.iter().enumerate() {
            if id_text.is_some() {
                mask |= 1 << bit;
            }
        }
        self.used_cutoff_masks.fetch_or(1 << mask, Ordering::Release);
        self.key(RevocationKind::Cutoff as u8 + mask, &ids)
    }

    /// Returns the table key of a suspension or reauthentication, and records that its kind is in
    /// use. These kinds are rare, so checks skip the lookup for a kind that has never occurred.
    fn register_rare_key(&self, kind: RevocationKind, id_text: Option<&str>) -> u128 {
        self.used_rare_kinds.fetch_or(1 << kind as u16, Ordering::Release);
        self.key(kind as u8, &[id_text])
    }

    fn register_suspension_key(&self, target: &Suspendable) -> u128 {
        match target {
            Suspendable::Subject(id) => {
                self.register_rare_key(RevocationKind::SubjectSuspended, Some(id.as_str()))
            }
            Suspendable::Client(id) => {
                self.register_rare_key(RevocationKind::ClientSuspended, Some(id.as_str()))
            }
            Suspendable::Tenant => self.register_rare_key(RevocationKind::TenantSuspended, None),
            Suspendable::Family(family) => {
                self.used_rare_kinds
                    .fetch_or(1 << RevocationKind::FamilySuspended as u16, Ordering::Release);
                self.family_key(RevocationKind::FamilySuspended, *family)
            }
        }
    }

    fn find(&self, key: u128) -> Option<RevocationMark> {
        self.table.find(key, UnixMs(self.cluster_time.load(Ordering::Acquire)))
    }

    fn has_kind(&self, kind: RevocationKind) -> bool {
        self.used_rare_kinds.load(Ordering::Acquire) & (1 << kind as u16) != 0
    }

    fn find_rare(&self, kind: RevocationKind, id_text: Option<&str>) -> Option<RevocationMark> {
        if !self.has_kind(kind) {
            return None;
        }
        self.find(self.key(kind as u8, &[id_text]))
    }
}

impl RevocationFacts for RevocationIndex {
    type Error = Infallible;

    fn denial(&self, jti: &str, client: &str) -> Result<Option<RevocationMark>, Infallible> {
        Ok(self.find(self.key(RevocationKind::Jti as u8, &[Some(jti), Some(client)])))
    }

    fn suspension(
        &self,
        subject: Option<&str>,
        client: Option<&str>,
    ) -> Result<Option<RevocationMark>, Infallible> {
        let subject_mark =
            subject.and_then(|id| self.find_rare(RevocationKind::SubjectSuspended, Some(id)));
        let client_mark =
            client.and_then(|id| self.find_rare(RevocationKind::ClientSuspended, Some(id)));
        let tenant_mark = self.find_rare(RevocationKind::TenantSuspended, None);
        let suspensions = [subject_mark, client_mark, tenant_mark].into_iter().flatten();
        Ok(suspensions.min_by_key(|mark| mark.position))
    }

    fn session(&self, session: &str) -> Result<Option<RevocationMark>, Infallible> {
        Ok(self.find(self.key(RevocationKind::Session as u8, &[Some(session)])))
    }

    fn family(&self, family: FamilyId) -> Result<Option<RevocationMark>, Infallible> {
        if let Some(revoked) = self.find(self.family_key(RevocationKind::Family, family)) {
            return Ok(Some(revoked));
        }
        if !self.has_kind(RevocationKind::FamilySuspended) {
            return Ok(None);
        }
        Ok(self.find(self.family_key(RevocationKind::FamilySuspended, family)))
    }

    /// Returns `Unknown`, because the view stores only revocations, and can't look up the login
    /// that a token belongs to.
    fn lineage(&self, _: &Claims<'_>) -> Result<Lineage, Infallible> {
        Ok(Lineage::Unknown)
    }

    fn cutoff_masks(&self) -> u16 {
        self.used_cutoff_masks.load(Ordering::Acquire)
    }

    fn cutoff(
        &self,
        mask: u8,
        ids: [Option<&str>; 4],
        claims: &Claims<'_>,
    ) -> Result<Option<RevocationMark>, Infallible> {
        let key = self.key(RevocationKind::Cutoff as u8 + mask, &ids);
        Ok(self.find(key).filter(|mark| !self.is_exempt(key, mark, claims)))
    }

    fn reauthentication(&self, subject: &str) -> Result<Option<RevocationMark>, Infallible> {
        Ok(self.find_rare(RevocationKind::Reauthentication, Some(subject)))
    }
}

#[cfg(test)]
mod tests {
    use jeton_types::ids::SessionId;

    use super::*;

    #[test]
    fn expired_revocation_is_ignored_before_it_is_pruned() {
        let session_end = |number: u64| FeedEntry {
            position: Position(number),
            at: UnixMs(0),
            until: UnixMs(number * 10_000),
            changes: vec![Change::SessionEnded {
                session: SessionId::new(&number.to_string()).unwrap(),
            }],
        };
        let revocation_index =
            RevocationIndex::from_snapshot(7, &(1..=100).map(session_end).collect::<Vec<_>>());

        // Only one of the 100 session revocations has expired, which is too few to rebuild the
        // table.
        assert!(revocation_index.prune(UnixMs(15_000)).is_none());
        assert_eq!(
            ["1", "2"].map(|id_text| revocation_index.session(id_text).unwrap().is_some()),
            [false, true]
        );
    }
}
