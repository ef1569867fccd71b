//! Counts the active families and sessions of each tenant and client, beside apply.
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
//! Most writes are rotations, which only move the end of a family. They bring the new end along, so
//! the row is read again only if a session or another family limits it, too.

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

/// Tenants without the clients that have no family any more are only forgotten beyond this number.
const IDLE_OWNERS_MAX: usize = 10_000;
/// The note of a write that brings no new end along.
const NO_END: u32 = 0;

/// The numbers of active families and sessions, by tenant and client.
#[derive(Default)]
pub struct LoginCounter {
    tenants: DecodedTenants,
    /// Families and sessions that nothing has revoked or suspended, by the hash of their key.
    active: ActiveRows,
    /// Tenants, for their sessions, and their clients, each with its number.
    owners: BTreeMap<(TenantId, Option<ClientId>), u32>,
    /// Keys of written rows that were not evaluated since.
    due: BTreeSet<Vec<u8>>,
    /// Ranges of rows that were not evaluated since.
    walks: VecDeque<RowsToCount>,
    /// Families that were created from another one: the hash of its key, and their own key.
    children: BTreeSet<(u64, Vec<u8>)>,
    /// Known tenants, and the restore that each has seen.
    restores: BTreeMap<TenantId, Option<Position>>,
    /// Predicates whose rows were already walked, by their key.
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

/// Unix seconds, rounded up.
fn seconds(at: UnixMs) -> u32 {
    u32::try_from(at.0.div_ceil(1_000)).unwrap_or(u32::MAX)
}

impl LoginCounter {
    /// If this write or removal may change the counts, returns a note for [`Self::touched`].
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

    /// Notes that the row with this key was written or removed. Writes must come in their order.
    pub fn touched(&mut self, key: &[u8], note: u32) {
        let itself = hash(key);
        let is_done = note != NO_END
            && self.children_of(itself).next().is_none()
            && self.active.move_own_end(itself, note);
        if !is_done && !self.due.contains(key) {
            self.due.insert(key.to_vec());
        }
    }

    /// The number of written rows that wait for [`Self::catch_up`].
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.due.len()
    }

    fn children_of(&self, itself: u64) -> impl Iterator<Item = &(u64, Vec<u8>)> {
        self.children.range((itself, Vec::new())..(itself.saturating_add(1), Vec::new()))
    }

    /// Begins again with all rows.
    ///
    /// # Errors
    /// [`TablesError`] if the store below failed.
    pub fn restart(&mut self, tables: &dyn ReadTables) -> Result<(), TablesError> {
        *self = Self::default();
        let (from, to) = keys::all(kind::TENANT);
        let tenants = tables.scan(&from, &to, limits::TENANTS_MAX)?;
        self.due.extend(tenants.into_iter().map(|(key, _)| key.to_vec()));
        Ok(())
    }

    /// Evaluates up to about `rows_max` rows, until a budget is spent. Returns whether nothing is
    /// due any more. The counts are then exact for `tables`, if every write up to there was noted.
    ///
    /// # Errors
    /// [`TablesError`] if the store below failed.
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

    /// Returns what is active at `now`, in whole seconds, for each tenant.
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

    /// Forgets clients without a family, and numbers the others again.
    fn forget_idle(&mut self, known: &[u64]) {
        let mut numbers = vec![0; known.len()];
        let mut next = 0;
        self.owners.retain(|(_, client), owner| {
            let old = *owner as usize;
            let stays = client.is_none() || known[old] > 0;
            if stays {
                (numbers[old], *owner) = (next, next);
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

    /// Evaluates the row with this key, or finds the rows that it concerns.
    fn recount_row(
        &mut self,
        tables: &dyn ReadTables,
        now: UnixMs,
        key: Vec<u8>,
    ) -> RowsResult<()> {
        let Some(id) = keys::tenant_of(&key) else { return Ok(()) };
        let Some(KnownTenant(tenant)) = self.tenants.get(tables, &id)? else {
            // Forget all that was counted of a tenant that has been deleted.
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
                // Its sweep writes the progress, too.
                Some(_) if self.predicates.contains(&key) => {}
                Some(predicate) => {
                    self.predicates.insert(key);
                    self.walk_where(&id, &predicate.matching);
                }
                // The sweep has written every row that it hit.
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

    /// Makes all rows due that match exact keys, and possibly others.
    fn walk_where(&mut self, id: &TenantId, matching: &Criteria) {
        self.walks.push_back(RowsToCount::new(id, Candidates::of_families(id, matching)));
        if let Some(session) = &matching.session {
            self.due.insert(keys::session(id, session));
        } else if hits_sessions(matching) {
            let source = Candidates::of_sessions(id, matching);
            let whole =
                |walk: &RowsToCount| matches!(walk.source, Candidates::All) && walk.tenant == *id;
            let waits = |walk: &RowsToCount| walk.kind == kind::SESSION && walk.after.is_none();
            // One walk over all sessions covers all such criteria.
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
        // What suspends a session suspends its families, too. So they are due anyway if it resumes.
        if old.is_some() && old != new {
            let bound = keys::family_index(rows.id(), index::SESSION, &[name.as_str()]);
            self.walks.push_back(RowsToCount::new(rows.id(), Candidates::Index(bound)));
        }
        Ok(())
    }
}

impl RowsToCount {
    /// All families that a source leads to.
    fn new(tenant: &TenantId, source: Candidates) -> Self {
        Self { tenant: tenant.clone(), source, kind: kind::FAMILY, after: None }
    }
}

/// The exact keys that a cutoff or suspension names.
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

/// Whether nothing has revoked or suspended a row. An expiry has no position.
fn only_expires(revoked: Option<&RevokedBy>) -> bool {
    revoked.is_none_or(RevokedBy::is_by_clock)
}

/// When a family ends by itself: with its own lifetime, or that of its session or of the family
/// that it was created from.
fn ends_at(rows: TenantRows<'_>, row: &FamilyRow) -> RowsResult<UnixMs> {
    // One that was created later is another one with the same id.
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
