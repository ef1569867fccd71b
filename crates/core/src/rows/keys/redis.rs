//! Row keys for Redis data.
//!
//! ```text
//!  REDIS_KEY   │ tenant │ database (1) │ hash (6) │ name, or the digest of a long one
//!  REDIS_PAGE  │ tenant │ id of the collection (16) │ number (8)
//!  REDIS_ENDED │ tenant │ database (1) │ digest of the name (16)
//! ```
//!
//! Rows sort by a hash of the key's name. `SCAN` follows this order, and uses the next hash as its
//! cursor. The hash has 48 bits, so every client can represent it as a number. The cursor needs no
//! state on the server, so a scan can continue at any node.

use sha2::{Digest as _, Sha256};

use super::{kind, split_tenant, start};
use crate::ids::{Position, TenantId};
use crate::limits;
use crate::tables::digest::bytes_digest;

/// The width of a key name's hash, in bits.
const HASH_BITS: u32 = 48;
pub(crate) const HASH_SPACE_SIZE: u64 = 1 << HASH_BITS;
const HASH_BYTES: usize = HASH_BITS as usize / 8;

/// Returns the prefix of the keys of all rows of a database.
pub(crate) fn database(tenant: &TenantId, db: u8) -> Vec<u8> {
    let mut key = start(kind::REDIS_KEY, tenant, 64);
    key.push(db);
    key
}

/// Returns the lowest row key for Redis keys whose name hashes to `hash` or higher. Returns `None`
/// if `hash` has more than [`HASH_BITS`] bits.
pub(crate) fn hash_prefix(tenant: &TenantId, db: u8, hash: u64) -> Option<Vec<u8>> {
    let bytes = hash.to_be_bytes();
    let (high_bytes, hash) = bytes.split_at(bytes.len() - HASH_BYTES);
    let is_in_range = high_bytes.iter().all(|byte| *byte == 0);
    is_in_range.then(|| [&database(tenant, db), hash].concat())
}

/// Returns the key of the row that stores the Redis key `name`.
pub(crate) fn key(tenant: &TenantId, db: u8, name: &[u8]) -> Vec<u8> {
    let digest = (name.len() > limits::KEY_SHORT_NAME_BYTES).then(|| Sha256::digest(name));
    let name = digest.as_ref().map_or(name, |digest| &digest[..]);
    let hash = (bytes_digest(name) >> (u128::BITS - HASH_BITS)) as u64;

    // A long name is replaced by its digest in the row key. Flip one bit of the hash in that case,
    // so that the row key differs from that of a short name with the same bytes as the digest.
    let hash = hash ^ u64::from(digest.is_some());

    let mut key = hash_prefix(tenant, db, hash).expect("the hash fits in HASH_BITS");
    key.extend_from_slice(name);
    key
}

/// The parts of a row key of kind [`kind::REDIS_KEY`].
pub(crate) struct RedisKey<'a> {
    pub(crate) tenant: TenantId,
    pub(crate) db: u8,
    pub(crate) hash: u64,
    /// The Redis key as the client sent it, or its SHA-256 digest if it is long.
    pub(crate) name: &'a [u8],
}

impl<'a> RedisKey<'a> {
    pub(crate) fn parse(key: &'a [u8]) -> Option<Self> {
        let (tenant, rest) = split_tenant(key)?;
        let (db, rest) = rest.split_first()?;
        let (hash, name) = rest.split_first_chunk::<HASH_BYTES>()?;
        let hash = hash.iter().fold(0, |hash, byte| hash << 8 | u64::from(*byte));
        Some(Self { tenant, db: *db, hash, name })
    }
}

/// Returns the row key of the tombstone for the Redis key `name`. The tombstone survives the user's
/// erasure, so the row key contains only a digest of the name.
pub(crate) fn ended(tenant: &TenantId, db: u8, name: &[u8]) -> Vec<u8> {
    let mut key = start(kind::REDIS_ENDED, tenant, 17);
    key.push(db);
    key.extend_from_slice(&Sha256::digest(name)[..16]);
    key
}

/// Returns the key of the row that deletes all keys of a database.
pub(crate) fn flush(tenant: &TenantId, db: u8) -> Vec<u8> {
    let mut key = start(kind::REDIS_FLUSH, tenant, 1);
    key.push(db);
    key
}

/// Parses the tenant and the database from the key of a flush row.
pub(crate) fn parse_flush(key: &[u8]) -> Option<(TenantId, u8)> {
    let (tenant, rest) = split_tenant(key)?;
    let [db] = rest else { return None };
    Some((tenant, *db))
}

/// Returns the row key of one page of a large collection. The pair is the collection's id: the log
/// position of the command that created it, and an ordinal within that command.
pub(crate) fn page(
    tenant: &TenantId,
    (created, ordinal): (Position, u64),
    page_number: u64,
) -> Vec<u8> {
    super::redis_page(tenant, created, ordinal, page_number)
}

/// Returns the key of the row that schedules a collection's pages for removal.
pub(crate) fn dropped(tenant: &TenantId, (created, ordinal): (Position, u64)) -> Vec<u8> {
    super::redis_dropped(tenant, created, ordinal)
}

/// Parses the tenant and the collection id from a key that [`dropped`] built.
pub(crate) fn parse_dropped(key: &[u8]) -> Option<(TenantId, (Position, u64))> {
    let (tenant, rest) = split_tenant(key)?;
    // The rest must consist of exactly two 8-byte numbers.
    let ([created, ordinal], []) = rest.as_chunks() else { return None };
    Some((tenant, (Position(u64::from_be_bytes(*created)), u64::from_be_bytes(*ordinal))))
}
