//! Builds and parses the row keys of records and their indexes. In the layouts below, `kind` is the
//! record kind, `key` is the digest of the record's key, and sizes are in bytes. A `guesser` is a
//! caller whose failed lookups are counted.
//!
//! ```text
//!  RECORD        │ tenant │ kind │ key (16)
//!  RECORD_INDEX  │ tenant │ kind │ 0 │ index key (16) │ key (16)
//!                                │ 1 │ expires at (8) │ key (16)      records kept for collection
//!  RECORD_CUT    │ tenant │ kind │ index key (16)
//!  RECORD_KIND   │ tenant │ kind
//!  ATTEMPTS      │ tenant │ kind │ guesser (16), or nothing for the whole tenant
//!  SEEN          │ tenant │ kind │ issuer │ key (16)
//! ```

use crate::ids::{KeyDigest, RecordKind, TenantId, UnixMs};

use super::{kind as row, parse_name, push_text, split_tenant, start, take_text};

// The tags that distinguish the two indexes stored under `RECORD_INDEX`.
const BY_INDEX_KEY: u8 = 0;
const BY_EXPIRY: u8 = 1;

/// The bytes reserved after a prefix: enough for a tag and two digests.
const SUFFIX_CAPACITY: usize = 40;

/// Returns the row key prefix for the row kind and the record kind. The vector has
/// spare capacity for the digests that callers append.
fn kind_prefix(row_kind: u8, tenant: &TenantId, kind: &RecordKind) -> Vec<u8> {
    let mut key = start(row_kind, tenant, size_of::<u16>() + kind.as_str().len() + SUFFIX_CAPACITY);
    push_text(&mut key, kind.as_str().as_bytes());
    key
}

fn append_digest(mut key: Vec<u8>, digest: &KeyDigest) -> Vec<u8> {
    key.extend_from_slice(&digest.0);
    key
}

/// Returns the common prefix of the index entries of all records that have the index key `index`.
pub(crate) fn index_prefix(tenant: &TenantId, kind: &RecordKind, index: &KeyDigest) -> Vec<u8> {
    let mut key = kind_prefix(row::RECORD_INDEX, tenant, kind);
    key.push(BY_INDEX_KEY);
    append_digest(key, index)
}

pub(crate) fn index_entry(
    tenant: &TenantId,
    kind: &RecordKind,
    index: &KeyDigest,
    key: &KeyDigest,
) -> Vec<u8> {
    append_digest(index_prefix(tenant, kind, index), key)
}

/// Returns the row key at which to start a scan for records that expire at `expires_at` or later.
/// The index by expiry only lists records that are kept until `CollectExpired` deletes them.
pub(crate) fn collectable_from(
    tenant: &TenantId,
    kind: &RecordKind,
    expires_at: UnixMs,
) -> Vec<u8> {
    let mut key = kind_prefix(row::RECORD_INDEX, tenant, kind);
    key.push(BY_EXPIRY);
    key.extend_from_slice(&expires_at.0.to_be_bytes());
    key
}

pub(crate) fn collectable_entry(
    tenant: &TenantId,
    kind: &RecordKind,
    expires_at: UnixMs,
    key: &KeyDigest,
) -> Vec<u8> {
    append_digest(collectable_from(tenant, kind, expires_at), key)
}

/// Parses a record's key from its index entry. Both the entries by index key and the entries by
/// expiry end with that key.
pub(crate) fn indexed_key(entry: &[u8]) -> Option<KeyDigest> {
    entry.last_chunk::<16>().map(|key| KeyDigest(*key))
}

/// Parses the record kind from the key of its settings row.
pub(crate) fn parse_kind(key: &[u8]) -> Option<RecordKind> {
    RecordKind::new(parse_name(key)?.1).ok()
}

/// Returns the key that counts the failed lookups of a caller, or of the whole tenant if `None`.
pub(crate) fn attempts(
    tenant: &TenantId,
    kind: &RecordKind,
    guesser: Option<&KeyDigest>,
) -> Vec<u8> {
    let key = kind_prefix(row::ATTEMPTS, tenant, kind);
    match guesser {
        Some(guesser) => append_digest(key, guesser),
        None => key,
    }
}

/// Parses the tenant, the record kind and the record's key from a row key. For the row of a bulk
/// deletion (`RECORD_CUT`), the last value is the deleted index key.
pub(crate) fn parse_record(key: &[u8]) -> Option<(TenantId, RecordKind, KeyDigest)> {
    let (tenant, rest) = split_tenant(key)?;
    let (kind, digest) = take_text(rest)?;
    Some((tenant, RecordKind::new(kind).ok()?, KeyDigest(digest.try_into().ok()?)))
}
