//! Which records of a tenant can return from a backup into a running cluster.
//!
//! The cluster remembers everything that was revoked, but not who deleted a record, or why: a
//! deleted session is a logout. So only records return that last until they are deleted, and that
//! can't stand for a login: without an end, roots or a family, in kinds that are not consumed.

use bytes::Bytes;

use super::{ONE_TIME_KINDS_MAX, Survey};
use crate::codec::decode_row;
use crate::ids::{KeyDigest, Position, RecordKind, TenantId};
use crate::record::RecordRow;
use crate::rows::keys::{self, kind};
use crate::tables::TablesError;

/// A record that can be put again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastingRecord {
    /// The record's kind.
    pub kind: RecordKind,
    /// The record's key.
    pub key: KeyDigest,
    /// The record's value.
    pub value: Bytes,
    /// Additional keys for finding the record.
    pub index: Vec<KeyDigest>,
    /// The position that revocations are compared with.
    pub origin: Position,
}

impl Survey {
    /// Returns the record in a row of the backup, if it belongs to this tenant and can return.
    ///
    /// # Errors
    /// [`TablesError`] if the state machine did not write this row.
    pub fn lasting(
        &self,
        tenant: &TenantId,
        key: &[u8],
        value: &Bytes,
    ) -> Result<Option<LastingRecord>, TablesError> {
        if key.first() != Some(&kind::RECORD) {
            return Ok(None);
        }
        let Some((_, kind, key)) = keys::record::record_of(key).filter(|it| it.0 == *tenant) else {
            return Ok(None);
        };
        let consumed = self.one_time.get(tenant);
        if consumed.is_some_and(|it| it.len() > ONE_TIME_KINDS_MAX || it.contains(&kind)) {
            return Ok(None);
        }
        let row: RecordRow = decode_row(value)?;
        let lasts = row.expires_at.is_none() && row.roots.is_empty() && row.family.is_none();
        let index = row.index.iter().map(|key| key.digest).collect();
        let origin = row.origin;
        Ok(lasts.then_some(LastingRecord { kind, key, value: row.value, index, origin }))
    }
}
