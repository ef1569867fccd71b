//! The context of one command: its log position, and its access to the rows.
//!
//! All row changes go through [`Context`], which keeps the digest of all rows up to date. A crash
//! never leaves a partial change: the store writes all changes of an entry and the machine's
//! counters atomically.

pub mod caller_clock;
pub mod clock;
pub(crate) mod expiry;
pub mod level;
pub mod outages;
pub(crate) mod subject_index;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;

use crate::budget::Work;
use crate::codec::encode;
use crate::context::caller_clock::CallerClock;
use crate::context::level::Level;
use crate::error::ApplyResult;
use crate::ids::{FamilyId, LeaseMs, Position, TenantId, UnixMs};
use crate::reply::{
    ApplyObserver, Event, EventKind, Refusal, Reply, RevocationCause, RevokedBy, Success,
};
use crate::revocation::feed::Change;
use crate::tables::digest::row_digest;
use crate::tables::{RowsResult, Tables, unmetered};
use crate::tenant::{Tenant, TenantRows};

/// A cache of decoded tenants. It holds at most [`crate::limits::TENANTS_MAX`] entries.
pub(crate) type TenantCache = BTreeMap<TenantId, Arc<Tenant>>;

/// The context of one command.
pub(crate) struct Context<'a> {
    /// The row store. To keep the digest correct, only [`Context::put`], [`Context::delete`] and
    /// the commit of a draft (buffered writes) may write to it.
    pub(crate) tables: &'a mut dyn Tables,
    /// Receives replies and events.
    pub(crate) replies: &'a mut dyn ApplyObserver,
    /// The cache behind [`Context::tenant`].
    pub(crate) tenants: &'a mut TenantCache,
    /// Digest of all rows.
    pub(crate) rows_digest: &'a mut u128,
    /// The state machine's clock, which follows the timestamps of the log entries.
    pub(crate) now: UnixMs,
    /// The time of the separate clock that lock leases use, as of this entry.
    pub(crate) lease_now: LeaseMs,
    /// The cluster's feature level, which decides what may be written and which rules apply.
    pub(crate) level: Level,
    /// This command's log position.
    pub(crate) position: Position,
    /// Whether the current events are part of a subject's erasure.
    pub(crate) is_erasure: bool,
    /// The changes that this command appends to the revocation feed when it finishes.
    pub(crate) changes: Vec<(TenantId, Change)>,
}

impl Context<'_> {
    /// Returns the clock with which this command compares callers' times.
    pub(crate) fn caller_clock(&self) -> RowsResult<CallerClock> {
        CallerClock::load(self.tables, self.now)
    }

    /// Returns when all access tokens that `tenant` has issued so far have expired, whichever clock
    /// their issuer follows.
    pub(crate) fn tokens_expired_at(&self, tenant: &Tenant) -> RowsResult<UnixMs> {
        Ok(tenant.tokens_expired_at(self.now.plus(self.caller_clock()?.issuers_lead())))
    }

    /// Returns a view of a tenant's rows at the current time.
    pub(crate) fn tenant_rows<'a>(&'a self, tenant: &'a Tenant) -> TenantRows<'a> {
        tenant.rows(self.tables, self.now)
    }

    /// Writes a row. `old` is its current value, or `None` if the row doesn't exist. It must be
    /// exact, because the digest of all rows is updated from it.
    pub(crate) fn put(&mut self, key: Vec<u8>, old: Option<&Bytes>, value: Vec<u8>) {
        self.debug_assert_old_value(&key, old);
        // Charge the write to the command's work budget.
        self.tables.spend(Work::rows(1) + Work::written(key.len() + value.len()));

        // The digest is the sum of the hashes of all rows, so replace this row's share of the sum.
        if let Some(old) = old {
            *self.rows_digest = self.rows_digest.wrapping_sub(row_digest(&key, old));
        }
        *self.rows_digest = self.rows_digest.wrapping_add(row_digest(&key, &value));
        self.tables.put(key, value);
    }

    /// Removes a row whose current value, `old`, the caller has already read.
    pub(crate) fn delete(&mut self, key: &[u8], old: &Bytes) {
        self.debug_assert_old_value(key, Some(old));
        self.tables.spend(Work::rows(1));
        *self.rows_digest = self.rows_digest.wrapping_sub(row_digest(key, old));
        self.tables.delete(key);
    }

    /// Encodes and writes a row, replacing any existing row with this key.
    pub(crate) fn write(&mut self, key: Vec<u8>, row: &impl Serialize) -> RowsResult<()> {
        let old = self.tables.get(&key)?;
        self.put(key, old.as_ref(), encode(row));
        Ok(())
    }

    /// Looks up a row, and removes it if it exists.
    pub(crate) fn remove(&mut self, key: &[u8]) -> RowsResult<()> {
        if let Some(old) = self.tables.get(key)? {
            self.delete(key, &old);
        }
        Ok(())
    }

    /// Returns a revocation with this command's log position and time.
    pub(crate) fn revocation(&self, cause: RevocationCause, reason: Option<Arc<str>>) -> RevokedBy {
        RevokedBy { cause, position: self.position, at: self.now, reason }
    }

    /// Asserts in debug builds that `old` equals the stored value of the row. If it didn't, the
    /// digest of all rows would become incorrect.
    fn debug_assert_old_value(&self, key: &[u8], old: Option<&Bytes>) {
        if cfg!(debug_assertions)
            && let Ok(stored) = unmetered(self.tables, |tables| tables.get(key))
        {
            assert!(stored.as_ref() == old, "`old` differs from the row's stored value");
        }
    }

    /// Returns a tenant from the cache, and loads it on a miss.
    pub(crate) fn tenant(&mut self, id: &TenantId) -> RowsResult<Option<Arc<Tenant>>> {
        if let Some(tenant) = self.tenants.get(id) {
            return Ok(Some(Arc::clone(tenant)));
        }

        // Don't charge this read to the command's budget. Replicas may have cached different
        // tenants, but must all compute the same cost.
        let loaded_tenant = unmetered(self.tables, |tables| Tenant::load(tables, id))?;
        let Some(tenant) = loaded_tenant else { return Ok(None) };
        let tenant = Arc::new(tenant);
        self.tenants.insert(id.clone(), Arc::clone(&tenant));
        Ok(Some(tenant))
    }

    /// Emits an event, and queues the corresponding change for watchers.
    pub(crate) fn event(&mut self, tenant: &TenantId, family: Option<FamilyId>, kind: EventKind) {
        let position = self.position;
        let at = self.now;
        let is_erasure = self.is_erasure;

        if let Some(change) = Change::from_event(family, &kind) {
            self.changes.push((tenant.clone(), change));
        }
        self.replies.event(Event {
            position,
            at,
            tenant: tenant.clone(),
            family,
            kind,
            erases: is_erasure,
        });
    }

    /// Converts a command handler's outcome to a reply. The handler's writes persist even if it
    /// refused the command.
    pub(crate) fn reply_from_outcome(&self, outcome: ApplyResult) -> RowsResult<Reply> {
        Ok(match outcome {
            Ok(success) => self.reply(Ok(success)),
            Err(error) => self.reply(Err(error.refusal()?)),
        })
    }

    /// Returns a reply with this command's log position and time.
    pub(crate) fn reply(&self, outcome: Result<Success, Refusal>) -> Reply {
        Reply { position: self.position, at: self.now, outcome }
    }
}
