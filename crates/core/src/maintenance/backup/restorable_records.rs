//! Selects the records that can be restored from a backup, into a new cluster or a running one.
//!
//! A cluster remembers its revocations, but not why a record was deleted. The deletion may have
//! been a logout, which restoring the record would undo. A record is therefore restorable only if
//! it is permanent and can't represent a login: it has no expiry, roots or family, and its kind is
//! never consumed.
//!
//! A *one-time kind* is a kind of records that can be used only once, such as authorization codes,
//! or that hold logins. [`BackupSummary::add`] passes each row to the `add_*` methods here, which
//! collect those kinds. The `restorable_*` methods are valid once all rows have been added.
//!
//! A record's *roots* are what it belongs to and is revoked with, such as a subject or a session.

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
    /// The digest of the record's key.
    pub key: KeyDigest,
    /// The record's value.
    pub value: Bytes,
    /// Additional keys for finding the record.
    pub index: Vec<KeyDigest>,
    /// The oldest log position that the record depends on. A revocation at a later position applies
    /// to the record.
    pub origin: Position,
}

/// A tenant's one-time record kinds: either a list of them, or [`ALL_KINDS`].
pub(super) type OneTimeKinds = Option<BTreeSet<RecordKind>>;

/// Replaces a list of more than [`ONE_TIME_KINDS_MAX`] kinds. Every kind then counts as one-time.
const ALL_KINDS: OneTimeKinds = None;

impl BackupSummary {
    /// Adds a tenant, with the one-time kinds of its earlier restore, if there was one.
    ///
    /// That restore only hid their records, so the backup still contains them. They must stay
    /// hidden, even if no consumed record is left to show that the kind is one-time.
    pub(super) fn add_tenant(&mut self, tenant_id: TenantId, tenant: TenantRow) {
        self.tenants.insert(tenant_id.clone());

        let Some(earlier_restore) = tenant.restored else { return };
        if earlier_restore.kept {
            // The operator chose to keep the tenant's logins, so that restore hid nothing.
            return;
        }

        if let Some(kinds) = earlier_restore.one_time {
            for kind in kinds {
                self.add_one_time(&tenant_id, kind);
            }
        } else {
            self.one_time_kinds.insert(tenant_id, ALL_KINDS);
        }
    }

    /// If the record kind is declared to hold logins, adds it to the one-time kinds, whose
    /// records are not restored.
    pub(super) fn add_kind(&mut self, tenant: &TenantId, key: &[u8], row: &KindRow) {
        if row.logins() == Some(true)
            && let Some(kind) = keys::record::parse_kind(key)
        {
            self.add_one_time(tenant, kind);
        }
    }

    /// Counts a permanent record. A record that was consumed, or has preconditions for being
    /// consumed, instead marks its whole kind as one-time.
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
            if listed.len() > ONE_TIME_KINDS_MAX {
                *kinds = ALL_KINDS;
            }
        }
    }

    fn is_one_time(&self, tenant: &TenantId, kind: &RecordKind) -> bool {
        let Some(kinds) = self.one_time_kinds.get(tenant) else { return false };
        match kinds {
            Some(listed) => listed.contains(kind),
            // The list was replaced by `ALL_KINDS`.
            None => true,
        }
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
    /// [`TablesError`] if the row can't be decoded.
    pub fn restorable_record(
        &self,
        tenant: &TenantId,
        key: &[u8],
        value: &Bytes,
    ) -> Result<Option<RestorableRecord>, TablesError> {
        if key.first() != Some(&kind::RECORD) {
            return Ok(None);
        }
        let Some((record_tenant, kind, key)) = keys::record::parse_record(key) else {
            return Ok(None);
        };
        if record_tenant != *tenant || self.is_one_time(tenant, &kind) {
            return Ok(None);
        }

        let row: RecordRow = decode_row(value)?;
        if !row.is_permanent() {
            return Ok(None);
        }

        let index = row.index.iter().map(|index_key| index_key.digest).collect();
        Ok(Some(RestorableRecord { kind, key, value: row.value, index, origin: row.origin }))
    }
}
