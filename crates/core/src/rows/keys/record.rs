//! Keys of rows about records.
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

use super::{kind as row, name_of, push_text, split_tenant, start, take_text};

const BY_INDEX_KEY: u8 = 0;
const BY_EXPIRY: u8 = 1;

/// Returns the key prefix of a record kind, with capacity for the digests that follow.
fn of_kind(row: u8, tenant: &TenantId, kind: &RecordKind) -> Vec<u8> {
    let mut key = start(row, tenant, 2 + kind.as_str().len() + 40);
    push_text(&mut key, kind.as_str().as_bytes());
    key
}

fn with(mut key: Vec<u8>, digest: &KeyDigest) -> Vec<u8> {
    key.extend_from_slice(&digest.0);
    key
}

/// Returns the prefix of the entries of an index key.
pub(crate) fn index_of(tenant: &TenantId, kind: &RecordKind, index: &KeyDigest) -> Vec<u8> {
    let mut key = of_kind(row::RECORD_INDEX, tenant, kind);
    key.push(BY_INDEX_KEY);
    with(key, index)
}

pub(crate) fn indexed(
    tenant: &TenantId,
    kind: &RecordKind,
    index: &KeyDigest,
    key: &KeyDigest,
) -> Vec<u8> {
    with(index_of(tenant, kind, index), key)
}

/// Returns the start of the entries for kept records that expire at `at` or later.
pub(crate) fn kept_from(tenant: &TenantId, kind: &RecordKind, at: UnixMs) -> Vec<u8> {
    let mut key = of_kind(row::RECORD_INDEX, tenant, kind);
    key.push(BY_EXPIRY);
    key.extend_from_slice(&at.0.to_be_bytes());
    key
}

pub(crate) fn kept(tenant: &TenantId, kind: &RecordKind, at: UnixMs, key: &KeyDigest) -> Vec<u8> {
    with(kept_from(tenant, kind, at), key)
}

/// Returns the key of the record that an entry of either index leads to: its last 16 bytes.
pub(crate) fn indexed_key(entry: &[u8]) -> Option<KeyDigest> {
    entry.last_chunk::<16>().map(|key| KeyDigest(*key))
}

/// Parses the record kind from the key of its settings row.
pub(crate) fn kind_of(key: &[u8]) -> Option<RecordKind> {
    RecordKind::new(name_of(key)?.1).ok()
}

/// Returns the key that counts the failed lookups of a caller, or of the whole tenant if `None`.
pub(crate) fn attempts(
    tenant: &TenantId,
    kind: &RecordKind,
    guesser: Option<&KeyDigest>,
) -> Vec<u8> {
    let key = of_kind(row::ATTEMPTS, tenant, kind);
    match guesser {
        Some(guesser) => with(key, guesser),
        None => key,
    }
}

/// Returns the tenant, the kind and the key of a record from its row's key. Also works for cuts.
pub(crate) fn record_of(key: &[u8]) -> Option<(TenantId, RecordKind, KeyDigest)> {
    let (tenant, rest) = split_tenant(key)?;
    let (kind, digest) = take_text(rest)?;
    Some((tenant, RecordKind::new(kind).ok()?, KeyDigest(digest.try_into().ok()?)))
}
