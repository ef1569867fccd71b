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

impl LoginCounter {
    /// Whether a write to this key may change the counts.
    #[must_use]
    pub fn follows(key: &[u8]) -> bool {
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
        key.first().is_some_and(|kind| kinds.contains(kind))
    }

    /// Notes that the row with this key was written or removed.
    pub fn touched(&mut self, key: &[u8]) {
        if !self.due.contains(key) {
            self.due.insert(key.to_vec());
        }
    }

    /// Begins again with all rows.
    ///
    /// # Errors
    /// [`TablesError`] if the store below failed.
    pub fn restart<T: ReadTables>(&mut self, tables: &T) -> Result<(), TablesError> {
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
    pub fn catch_up<T: ReadTables>(
        &mut self,
        tables: &T,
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
        tables: &impl ReadTables,
        now: UnixMs,
        key: Vec<u8>,
    ) -> RowsResult<()> {
        let Some(id) = keys::tenant_of(&key) else { return Ok(()) };
        let Some(KnownTenant(tenant)) = self.tenants.get(tables, &id)? else { return Ok(()) };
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
        tables: &impl ReadTables,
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
                Some(key) if tables.is_spent() => self.touched(&key),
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

    fn family(&mut self, rows: TenantRows<'_, impl ReadTables>, key: Vec<u8>) -> RowsResult<()> {
        let Some((_, family)) = keys::family_of(&key) else { return Ok(()) };
        let loaded = family::load(rows, family)?;
        let mut active = None;
        if let Some(loaded) = &loaded {
            if let Some(parent) = loaded.row.links.parent {
                let parent = hash(&keys::family(rows.id(), parent));
                self.children.insert((parent, key.clone()));
            }
            if only_expires(loaded.revoked.as_ref()) {
                let ends_at = ends_at(rows, &loaded.row)?;
                active = Some((ends_at, self.owner(rows.id(), Some(&loaded.row.client))));
            }
        }
        let itself = hash(&key);
        let (old, new) = self.set(itself, active);
        if old != new || loaded.is_none() {
            let of_it = self.children.range((itself, Vec::new())..);
            let of_it: Vec<_> =
                of_it.take_while(|(parent, _)| *parent == itself).cloned().collect();
            for child in of_it {
                if loaded.is_none() {
                    self.children.remove(&child);
                }
                self.due.insert(child.1);
            }
        }
        Ok(())
    }

    fn session(&mut self, rows: TenantRows<'_, impl ReadTables>, key: &[u8]) -> RowsResult<()> {
        let Some(name) = keys::session_of(key) else { return Ok(()) };
        let loaded = session::load(rows, &name)?;
        let active = loaded.filter(|loaded| only_expires(loaded.revoked.as_ref()));
        let owner = self.owner(rows.id(), None);
        let active = active.map(|loaded| (loaded.row.idle_expires_at, owner));
        let (old, new) = self.set(hash(key), active);
        // What suspends a session suspends its families, too. So they are due anyway if it resumes.
        if old.is_some() && old != new {
            let bound = keys::family_index(rows.id(), index::SESSION, &[name.as_str()]);
            self.walks.push_back(RowsToCount::new(rows.id(), Candidates::Index(bound)));
        }
        Ok(())
    }

    /// Returns the old and the new entry. If they differ, what depends on it must be evaluated
    /// again.
    fn set(
        &mut self,
        hash: u64,
        active: Option<(UnixMs, u32)>,
    ) -> (Option<Active>, Option<Active>) {
        let active = active.map(|(ends_at, owner)| {
            let ends_s = u32::try_from(ends_at.0.div_ceil(1_000)).unwrap_or(u32::MAX);
            Active { ends_s, owner }
        });
        (self.active.set(hash, active), active)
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
fn ends_at(rows: TenantRows<'_, impl ReadTables>, row: &FamilyRow) -> RowsResult<UnixMs> {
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
