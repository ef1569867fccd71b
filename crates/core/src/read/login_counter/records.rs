//! Counts the records that are logins. Most other records are skipped without being decoded.
//!
//! A bulk deletion of records lowers the counts when the sweep has removed the rows.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::active_rows::ActiveRow;
use super::{LoginCounter, LoginGroup, PendingScan, ceil_seconds, hash};
use crate::command::Criteria;
use crate::ids::{RecordKind, TenantId, UnixMs};
use crate::record;
use crate::record::owner::{self, Ownership};
use crate::revocation::sweep::CandidateSource;
use crate::rows::keys::{self, kind};
use crate::tables::RowsResult;
use crate::tenant::TenantRows;

/// The numbers of active logins without an owner, by tenant and record kind, the largest first.
pub type OwnerlessLogins = BTreeMap<TenantId, Vec<(RecordKind, u64)>>;

/// Finds the login records of a grant, for which the row store has no index. A grant is identified
/// by the key of its *cutoff*: the row that is written if the grant is revoked.
#[derive(Default)]
pub(super) struct GrantRecords {
    /// Pairs of the hashed row key of a grant's cutoff, and the row key of a record.
    by_grant: BTreeSet<(u64, Vec<u8>)>,
    /// Maps the hashed row key of a record to the hashed row key of its grant's cutoff.
    grant_by_record: BTreeMap<u64, u64>,
}

impl GrantRecords {
    /// Returns the row keys of the records that the grant's cutoff under `cutoff_key` may revoke.
    pub(super) fn of_grant(&self, cutoff_key: &[u8]) -> impl Iterator<Item = &Vec<u8>> {
        let grant = hash(cutoff_key);
        let pairs = self.by_grant.range((grant, Vec::new())..);
        pairs.take_while(move |(other, _)| *other == grant).map(|(_, record)| record)
    }

    fn insert(&mut self, cutoff_key: &[u8], record_key: Vec<u8>) {
        self.grant_by_record.insert(hash(&record_key), hash(cutoff_key));
        self.by_grant.insert((hash(cutoff_key), record_key));
    }

    fn remove(&mut self, record_key: &[u8]) {
        if let Some(grant) = self.grant_by_record.remove(&hash(record_key)) {
            self.by_grant.remove(&(grant, record_key.to_vec()));
        }
    }
}

impl LoginCounter {
    /// Returns the active logins without an owner at `now`. Omits tenants that have none.
    pub fn count_ownerless(&mut self, now: UnixMs) -> OwnerlessLogins {
        let counts = self.active_rows.count((now.0 / 1_000) as u32, self.group_indexes.len());
        let mut tenants = OwnerlessLogins::new();
        for ((tenant, group), index) in &self.group_indexes {
            let count = counts[*index as usize].active;
            if let LoginGroup::Ownerless(kind) = group
                && count > 0
            {
                tenants.entry(tenant.clone()).or_default().push((kind.clone(), count));
            }
        }

        for kinds in tenants.values_mut() {
            kinds.sort_by_key(|(_, count)| Reverse(*count));
        }
        tenants
    }

    pub(super) fn forget_record(&mut self, key: &[u8]) {
        let is_independent = false;
        let active_row = None;
        self.active_rows.set(hash(key), active_row, is_independent);
        self.grant_records.remove(key);
    }

    pub(super) fn recount_record(&mut self, rows: TenantRows<'_>, key: Vec<u8>) -> RowsResult<()> {
        self.forget_record(&key);
        let Some((_, kind, digest)) = keys::record::parse_record(&key) else { return Ok(()) };
        let loaded = record::load(rows, &kind, &digest)?;
        // Pass time zero to ignore the expiry. `active_rows` applies it when counting, which stays
        // correct if the clock is set back.
        let Some(row) = loaded.as_ref().and_then(|loaded| loaded.visible_row(UnixMs(0))) else {
            return Ok(());
        };
        let group = match owner::classify(&kind, row) {
            Some(Ownership::Owned) => LoginGroup::Sessions,
            Some(Ownership::Ownerless) => LoginGroup::Ownerless(kind),
            None => return Ok(()),
        };

        let active = ActiveRow {
            ends_s: row.expires_at.map_or(u32::MAX, ceil_seconds),
            group: self.group_index(rows.id(), group),
        };
        let is_independent = false;
        self.active_rows.set(hash(&key), Some(active), is_independent);
        if let Some(grant) = &row.roots.grant {
            self.grant_records.insert(&keys::grant_cut(rows.id(), grant), key);
        }
        Ok(())
    }

    /// Queues a scan of the login records that the criteria may match.
    pub(super) fn queue_record_scan(&mut self, tenant_id: &TenantId, matching: &Criteria) {
        // A record that belongs to a session is not a login itself.
        if matching.session.is_some() {
            return;
        }

        // Criteria are exact if they consist only of ids. Without a subject, those need a scan of
        // all records.
        let source = if matching.subject.is_some() || !matching.is_exact() {
            CandidateSource::for_login_records(tenant_id, matching)
        } else {
            CandidateSource::All
        };
        self.queue_scan(PendingScan { kind: kind::RECORD, ..PendingScan::new(tenant_id, source) });
    }
}

/// Returns `false` if the encoded record under the row key `key` is certainly not a login.
pub(super) fn may_be_login(key: &[u8], row: &[u8]) -> bool {
    keys::record::parse_record(key).is_some_and(|(_, kind, _)| owner::may_be_login(&kind, row))
}

/// Returns the row key of the record that a scan has found, unless it is certainly not a login.
pub(super) fn candidate(source: &CandidateSource, key: &[u8], value: &[u8]) -> Option<Vec<u8>> {
    if matches!(source, CandidateSource::All) && !may_be_login(key, value) {
        return None;
    }
    Some(source.record(key).to_vec())
}
