//! Counts the active families and sessions of each tenant and client, outside the apply path.
//!
//! ```text
//!   keys of written rows ──► due ──► each checked as in a read ──► active, and when each ends
//!                             ▲                                             │
//!   cutoff, suspension, … ────┘ the rows that it may concern                └──► counts
//! ```
//!
//! So a revocation stays one row: this module finds what it ended, through the indexes that the
//! sweep of a predicate uses. Expiry needs no work, because counting compares when each row ends.
//! While nothing is due, the counts are exact for the state that was read last. Nothing is stored:
//! after a start, all rows are read once.
//!
//! Most writes are rotations, which only extend a family's expiry. They carry the new expiry as a
//! hint, so the row is read again only if a session or a parent family also limits it.

mod active_rows;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::codec::read_row;
use crate::command::{Criteria, Suspendable};
use crate::family::{self, FamilyRow};
use crate::ids::{ClientId, DeviceId, Position, SessionId, SubjectId, TenantId, UnixMs};
use crate::read::{DecodedTenants, KnownTenant};
use crate::reply::{ActiveLogins, RevokedBy};
use crate::revocation::predicate::Predicate;
use crate::revocation::suspension;
use crate::revocation::sweep::{Candidates, hits_sessions};
use crate::rows::keys::{self, index, kind};
use crate::tables::digest::bytes_digest;
use crate::tables::{ReadTables, RowsResult, TablesError};
use crate::tenant::TenantRows;
use crate::{limits, session};
use active_rows::{Active, ActiveRows};

/// Clients without families are pruned from `owners` only once there are more than this many.
const IDLE_OWNERS_MAX: usize = 10_000;
/// The hint for a write that carries no new expiry.
const NO_END: u32 = 0;

/// The numbers of active families and sessions, by tenant and client.
#[derive(Default)]
pub struct LoginCounter {
    tenants: DecodedTenants,
    /// Families and sessions that nothing has revoked or suspended, by the hash of their key.
    active: ActiveRows,
    /// The index of each owner: a tenant for sessions, or a tenant and client for families.
    owners: BTreeMap<(TenantId, Option<ClientId>), u32>,
    /// Keys of written rows that still need to be evaluated.
    due: BTreeSet<Vec<u8>>,
    /// Ranges of rows that still need to be evaluated.
    walks: VecDeque<RowsToCount>,
    /// Exchanged families, as pairs of the parent's key hash and the child's key.
    children: BTreeSet<(u64, Vec<u8>)>,
    /// Each known tenant, with the position of its last restore.
    restores: BTreeMap<TenantId, Option<Position>>,
    /// The keys of the predicates for which a scan was already queued.
    predicates: BTreeSet<Vec<u8>>,
}

/// Rows to evaluate, in the order of their keys.
struct RowsToCount {
    tenant: TenantId,
    source: Candidates,
    kind: u8,
    after: Option<Vec<u8>>,
}

fn hash(key: &[u8]) -> u64 {
    bytes_digest(key) as u64
}

/// Converts a timestamp to Unix seconds, rounding up.
fn seconds(at: UnixMs) -> u32 {
    u32::try_from(at.0.div_ceil(1_000)).unwrap_or(u32::MAX)
}

impl LoginCounter {
    /// If this write or removal may change the counts, returns a hint for [`Self::record_write`].
    #[must_use]
    pub fn follows(key: &[u8], value: Option<&[u8]>) -> Option<u32> {
        if let ([kind::FAMILY, ..], Some(row)) = (key, value)
            && let Ok(Some(until)) = FamilyRow::prolonged_until(row)
        {
            return Some(seconds(until));
        }
        let kinds = [
            kind::FAMILY,
            kind::SESSION,
            kind::CUTOFF,
            kind::GRANT_CUT,
            kind::REAUTHENTICATION,
            kind::SUSPENSION,
            kind::PREDICATE,
            kind::TENANT,
        ];
        key.first().is_some_and(|kind| kinds.contains(kind)).then_some(NO_END)
    }

    /// Records that the row with this key was written or removed. Writes must be recorded in order.
    pub fn touched(&mut self, key: &[u8], note: u32) {
        let itself = hash(key);
        let is_done = note != NO_END
            && self.children_of(itself).next().is_none()
            && self.active.move_own_end(itself, note);
        if !is_done && !self.due.contains(key) {
            self.due.insert(key.to_vec());
        }
    }

    /// Returns the number of written rows that wait for [`Self::catch_up`].
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.due.len()
    }

    fn children_of(&self, itself: u64) -> impl Iterator<Item = &(u64, Vec<u8>)> {
        self.children.range((itself, Vec::new())..(itself.saturating_add(1), Vec::new()))
    }

    /// Discards all counts and schedules a full recount.
    ///
    /// # Errors
    /// [`TablesError`] if the rows can't be read.
    pub fn restart(&mut self, tables: &dyn ReadTables) -> Result<(), TablesError> {
        *self = Self::default();
        let (from, to) = keys::all(kind::TENANT);
        let tenants = tables.scan(&from, &to, limits::TENANTS_MAX)?;
        self.due.extend(tenants.into_iter().map(|(key, _)| key.to_vec()));
        Ok(())
    }

    /// Evaluates up to about `rows_max` rows, until the budget is spent. Returns whether the
    /// backlog is empty. The counts are then exact for `tables`, if every write so far was
    /// recorded.
    ///
    /// # Errors
    /// [`TablesError`] if the rows can't be read.
    pub fn catch_up(
        &mut self,
        tables: &dyn ReadTables,
        now: UnixMs,
        rows_max: usize,
    ) -> Result<bool, TablesError> {
        let mut left = rows_max;
        while left > 0 && !tables.is_spent() {
            if let Some(key) = self.due.pop_first() {
                self.recount_row(tables, now, key)?;
                left -= 1;
            } else if let Some(walk) = self.walks.pop_front() {
                left = left.saturating_sub(self.walk(tables, now, walk, left)?.max(1));
            } else {
                break;
            }
        }
        Ok(self.due.is_empty() && self.walks.is_empty())
    }

    /// Returns each tenant's active logins at `now`, rounded down to whole seconds.
    pub fn count(&mut self, now: UnixMs, position: Position) -> BTreeMap<TenantId, ActiveLogins> {
        let now_s = (now.0 / 1_000) as u32;
        let rows = self.active.count(now_s, self.owners.len());
        let at = UnixMs(u64::from(now_s) * 1_000);
        let mut tenants = BTreeMap::new();
        for ((tenant, client), owner) in &self.owners {
            let count = rows[*owner as usize].active;
            let logins = tenants.entry(tenant.clone()).or_insert_with(|| ActiveLogins {
                position,
                at,
                ..ActiveLogins::default()
            });
            match client {
                None => logins.sessions = count,
                Some(_) if count == 0 => {}
                Some(client) => {
                    logins.families += count;
                    logins.clients.push((client.clone(), count));
                }
            }
        }
        for logins in tenants.values_mut() {
            logins.clients.sort_by_key(|(_, count)| Reverse(*count));
            logins.clients.truncate(limits::COUNTED_CLIENTS_MAX);
        }
        let known: Vec<_> = rows.iter().map(|rows| rows.known).collect();
        let idle = known.iter().filter(|known| **known == 0).count();
        if idle > IDLE_OWNERS_MAX.max(known.len() / 2) {
            self.forget_idle(&known);
        }
        tenants
    }

    /// Removes the clients without a family, and renumbers the remaining owners.
    fn forget_idle(&mut self, known: &[u64]) {
        let mut numbers = vec![0; known.len()];
        let mut next = 0;
        self.owners.retain(|(_, client), owner| {
            let old = *owner as usize;
            let stays = client.is_none() || known[old] > 0;
            if stays {
                numbers[old] = next;
                *owner = next;
                next += 1;
            }
            stays
        });
        self.active.renumber(&numbers);
    }

    fn owner(&mut self, tenant: &TenantId, client: Option<&ClientId>) -> u32 {
        let next = self.owners.len() as u32;
        *self.owners.entry((tenant.clone(), client.cloned())).or_insert(next)
    }

    /// Evaluates the row with this key, or queues the rows that it affects.
    fn recount_row(
        &mut self,
        tables: &dyn ReadTables,
        now: UnixMs,
        key: Vec<u8>,
    ) -> RowsResult<()> {
        let Some(id) = keys::tenant_of(&key) else { return Ok(()) };
        let Some(KnownTenant(tenant)) = self.tenants.get(tables, &id)? else {
            // If a counted tenant was deleted, discard the counts.
            return if self.restores.contains_key(&id) { self.restart(tables) } else { Ok(()) };
        };
        let rows = tenant.rows(tables, now);
        match key[0] {
            kind::FAMILY => return self.family(rows, key),
            kind::SESSION => return self.session(rows, &key),
            kind::TENANT => {
                let restored = tenant.restored.as_ref().map(|restored| restored.position);
                if self.restores.get(&id) != Some(&restored) {
                    if self.restores.insert(id.clone(), restored).is_none() {
                        self.owner(&id, None);
                        let known = tenant.active.iter();
                        let known = known.map(|it| keys::predicate(&id, it.position));
                        self.predicates.extend(known);
                    }
                    self.walk_where(&id, &Criteria::default());
                }
            }
            kind::PREDICATE => match read_row::<Predicate>(tables, &key)? {
                // The sweep rewrites the row to save its progress, which needs no new scan.
                Some(_) if self.predicates.contains(&key) => {}
                Some(predicate) => {
                    self.predicates.insert(key);
                    self.walk_where(&id, &predicate.matching);
                }
                // The sweep has rewritten every row that the predicate matched.
                None => {
                    self.predicates.remove(&key);
                }
            },
            kind::GRANT_CUT => {
                let grant = keys::name_of(&key).map(|(_, grant)| grant);
                let index = grant.map(|it| keys::family_index(&id, index::GRANT, &[it]));
                self.walks
                    .extend(index.map(|index| RowsToCount::new(&id, Candidates::Index(index))));
            }
            _ => {
                if let Some(matching) = named(&key) {
                    self.walk_where(&id, &matching);
                }
            }
        }
        Ok(())
    }

    /// Queues scans that cover at least all rows that match the exact keys of `matching`.
    fn walk_where(&mut self, id: &TenantId, matching: &Criteria) {
        self.walks.push_back(RowsToCount::new(id, Candidates::of_families(id, matching)));
        if let Some(session) = &matching.session {
            self.due.insert(keys::session(id, session));
        } else if hits_sessions(matching) {
            let source = Candidates::of_sessions(id, matching);
            let whole =
                |walk: &RowsToCount| matches!(walk.source, Candidates::All) && walk.tenant == *id;
            let waits = |walk: &RowsToCount| walk.kind == kind::SESSION && walk.after.is_none();
            // One pending scan over all sessions is enough.
            if !matches!(source, Candidates::All)
                || !self.walks.iter().any(|it| whole(it) && waits(it))
            {
                self.walks
                    .push_back(RowsToCount { kind: kind::SESSION, ..RowsToCount::new(id, source) });
            }
        }
    }

    /// Evaluates up to `rows_max` rows of a range, and returns their number.
    fn walk(
        &mut self,
        tables: &dyn ReadTables,
        now: UnixMs,
        mut walk: RowsToCount,
        rows_max: usize,
    ) -> RowsResult<usize> {
        let RowsToCount { tenant: id, source, kind, after } = &walk;
        let (from, to) = source.range(id, *kind, after.as_ref());
        let found = tables.scan(&from, &to, rows_max)?;
        for (key, _) in &found {
            let key = match *kind {
                kind::SESSION => source.session(key).map(|name| keys::session(id, &name)),
                _ => source.family(key).map(|(family, _)| keys::family(id, family)),
            };
            match key {
                Some(key) if tables.is_spent() => self.touched(&key, NO_END),
                Some(key) => self.recount_row(tables, now, key)?,
                None => {}
            }
        }
        if found.len() == rows_max {
            walk.after = found.last().map(|(key, _)| key.to_vec());
            self.walks.push_front(walk);
        }
        Ok(found.len())
    }

    fn family(&mut self, rows: TenantRows<'_>, key: Vec<u8>) -> RowsResult<()> {
        let Some((_, family)) = keys::family_of(&key) else { return Ok(()) };
        let loaded = family::load(rows, family)?;
        let mut active = None;
        if let Some(loaded) = &loaded {
            if let Some(parent) = loaded.row.links.parent {
                let parent = hash(&keys::family(rows.id(), parent));
                self.children.insert((parent, key.clone()));
            }
            if only_expires(loaded.revoked.as_ref()) {
                active = Some(Active {
                    ends_s: seconds(ends_at(rows, &loaded.row)?),
                    owner: self.owner(rows.id(), Some(&loaded.row.client)),
                });
            }
        }
        let itself = hash(&key);
        let is_bound = |row: &FamilyRow| row.session.is_some() || row.links.parent.is_some();
        let has_own_end = loaded.as_ref().is_some_and(|loaded| !is_bound(&loaded.row));
        if self.active.set(itself, active, has_own_end) != active || loaded.is_none() {
            for child in self.children_of(itself).cloned().collect::<Vec<_>>() {
                if loaded.is_none() {
                    self.children.remove(&child);
                }
                self.due.insert(child.1);
            }
        }
        Ok(())
    }

    fn session(&mut self, rows: TenantRows<'_>, key: &[u8]) -> RowsResult<()> {
        let Some(name) = keys::session_of(key) else { return Ok(()) };
        let loaded = session::load(rows, &name)?;
        let active = loaded.filter(|loaded| only_expires(loaded.revoked.as_ref()));
        let owner = self.owner(rows.id(), None);
        let new = active.map(|it| Active { ends_s: seconds(it.row.idle_expires_at), owner });
        let old = self.active.set(hash(key), new, true);
        // Suspending a session also suspends its families, so a resume queues them anyway.
        if old.is_some() && old != new {
            let bound = keys::family_index(rows.id(), index::SESSION, &[name.as_str()]);
            self.walks.push_back(RowsToCount::new(rows.id(), Candidates::Index(bound)));
        }
        Ok(())
    }
}

impl RowsToCount {
    /// Creates a scan over all families in `source`.
    fn new(tenant: &TenantId, source: Candidates) -> Self {
        Self { tenant: tenant.clone(), source, kind: kind::FAMILY, after: None }
    }
}

/// Returns the criteria encoded in the key of a cutoff or suspension.
fn named(key: &[u8]) -> Option<Criteria> {
    let mut matching = Criteria::default();
    match key[0] {
        kind::CUTOFF => {
            let [subject, client, device, session] = keys::cut_names(key)?;
            matching.subject = subject.and_then(|name| SubjectId::new(name).ok());
            matching.client = client.and_then(|name| ClientId::new(name).ok());
            matching.device = device.and_then(|name| DeviceId::new(name).ok());
            matching.session = session.and_then(|name| SessionId::new(name).ok());
        }
        kind::REAUTHENTICATION => matching.subject = SubjectId::new(keys::name_of(key)?.1).ok(),
        _ => {
            let (kind, name) = keys::suspended(key)?;
            match suspension::what(kind, name)? {
                Suspendable::Subject(subject) => matching.subject = Some(subject),
                Suspendable::Client(client) => matching.client = Some(client),
                _ => {}
            }
        }
    }
    Some(matching)
}

/// Whether a row is neither revoked nor suspended. An expired root does not count as a revocation.
fn only_expires(revoked: Option<&RevokedBy>) -> bool {
    revoked.is_none_or(RevokedBy::is_by_clock)
}

/// Returns when a family expires: the earliest expiry of the family, its session and its parent.
fn ends_at(rows: TenantRows<'_>, row: &FamilyRow) -> RowsResult<UnixMs> {
    // A root that is newer than the family is a different root with the same id.
    let depends = |created: Position, revoked: &Option<RevokedBy>| {
        created <= row.created && only_expires(revoked.as_ref())
    };
    let mut ends_at = row.idle_expires_at;
    if let Some(session) = &row.session {
        let session = session::load(rows, session)?;
        let session = session.filter(|it| depends(it.row.created, &it.revoked));
        ends_at = ends_at.min(session.map_or(UnixMs(0), |it| it.row.idle_expires_at));
    }
    if let Some(parent) = row.links.parent {
        let parent = family::load(rows, parent)?;
        let parent = parent.filter(|it| depends(it.row.created, &it.revoked));
        ends_at = ends_at.min(parent.map_or(Ok(UnixMs(0)), |it| self::ends_at(rows, &it.row))?);
    }
    Ok(ends_at)
}
