//! Selects the records that can be restored from a backup, into a new cluster or a running one.
//!
//! A cluster remembers its revocations, but not why a record was deleted. The deletion may have
//! been a logout, which restoring the record would undo. A record is therefore restorable only if
//! it is permanent and can't represent a login: it has no expiry, roots or family, and its kind is
//! never consumed.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{BackupSummary, ONE_TIME_KINDS_MAX};
use crate::codec::decode_row;
use crate::ids::{KeyDigest, Position, RecordKind, TenantId};
use crate::record::RecordRow;
use crate::record::kind::KindRow;
use crate::rows::keys::{self, kind};
use crate::tables::TablesError;
use crate::tenant::TenantRow;

/// A permanent record that can be restored from a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestorableRecord {
    /// The record's kind.
    pub kind: RecordKind,
    /// The record's key.
    pub key: KeyDigest,
    /// The record's value.
    pub value: Bytes,
    /// Additional keys for finding the record.
    pub index: Vec<KeyDigest>,
    /// The record's origin. A revocation at a later position applies to the record.
    pub origin: Position,
}

impl BackupSummary {
    pub(super) fn add_tenant(&mut self, id: TenantId, tenant: TenantRow) {
        // If the tenant has been restored before, keep the record kinds that the earlier restore
        // treated as single-use. That restore only hid their records, so the backup still contains
        // them. They must stay hidden, even if no consumed record is left to show that the kind is
        // single-use.
        match tenant.restored.filter(|restored| !restored.kept).map(|restored| restored.one_time) {
            Some(Some(kinds)) => kinds.into_iter().for_each(|kind| self.add_one_time(&id, kind)),
            // The earlier restore treated all kinds as single-use, which is stored as `None`.
            Some(None) => drop(self.one_time_kinds.insert(id.clone(), None)),
            // No earlier restore has revoked this tenant's logins.
            None => {}
        }

        self.tenants.insert(id);
    }

    /// If the record kind is declared to hold logins, adds it to the single-use kinds, whose
    /// records are not restored.
    pub(super) fn add_kind(&mut self, tenant: &TenantId, key: &[u8], row: &KindRow) {
        if row.logins() == Some(true)
            && let Some(kind) = keys::record::parse_kind(key)
        {
            self.add_one_time(tenant, kind);
        }
    }

    pub(super) fn add_record(&mut self, key: &[u8], row: &RecordRow) {
        let Some((tenant, kind, _)) = keys::record::parse_record(key) else { return };
        if row.consumed_at.is_some() || !row.preconditions.is_empty() {
            self.add_one_time(&tenant, kind);
        } else if row.is_permanent() {
            *self.permanent_counts.entry((tenant, kind)).or_default() += 1;
        }
    }

    fn add_one_time(&mut self, tenant: &TenantId, kind: RecordKind) {
        let kinds = self.one_time_kinds.entry(tenant.clone()).or_insert(Some(BTreeSet::new()));
        if let Some(listed) = kinds {
            listed.insert(kind);
        }
        // If the tenant has too many single-use record kinds to list, store `None`, which means
        // that all of its kinds count as single-use.
        kinds.take_if(|listed| listed.len() > ONE_TIME_KINDS_MAX);
    }

    fn is_one_time(&self, tenant: &TenantId, kind: &RecordKind) -> bool {
        let kinds = self.one_time_kinds.get(tenant);
        kinds.is_some_and(|kinds| kinds.as_ref().is_none_or(|kinds| kinds.contains(kind)))
    }

    /// Returns the restorable kinds of records, each with its tenant and number of records.
    pub fn restorable_kinds(&self) -> impl Iterator<Item = (&TenantId, &RecordKind, u64)> {
        let counts =
            self.permanent_counts.iter().map(|((tenant, kind), records)| (tenant, kind, *records));
        counts.filter(|(tenant, kind, _)| !self.is_one_time(tenant, kind))
    }

    /// Returns the record in a row of the backup, if it belongs to this tenant and is restorable.
    ///
    /// # Errors
    /// [`TablesError`] if the state machine did not write this row.
    pub fn restorable_record(
        &self,
        tenant: &TenantId,
        key: &[u8],
        value: &Bytes,
    ) -> Result<Option<RestorableRecord>, TablesError> {
        if key.first() != Some(&kind::RECORD) {
            return Ok(None);
        }
        let Some((_, kind, key)) = keys::record::parse_record(key).filter(|path| path.0 == *tenant)
        else {
            return Ok(None);
        };
        if self.is_one_time(tenant, &kind) {
            return Ok(None);
        }

        let row: RecordRow = decode_row(value)?;
        let is_permanent = row.is_permanent();
        let index = row.index.iter().map(|key| key.digest).collect();
        let origin = row.origin;
        Ok(is_permanent.then_some(RestorableRecord { kind, key, value: row.value, index, origin }))
    }
}
