//! Row keys for Redis data.
//!
//! ```text
//!  REDIS_KEY   │ tenant │ database (1) │ hash (6) │ name, or the digest of a long one
//!  REDIS_PAGE  │ tenant │ id of the collection (16) │ number (8)
//!  REDIS_ENDED │ tenant │ database (1) │ digest of the name (16)
//! ```
//!
//! Rows sort by a hash of the name. `SCAN` follows this order, and its cursor is the next hash: a
//! number that all clients can represent, and that every node understands.

use sha2::{Digest as _, Sha256};

use super::{kind, split_tenant, start};
use crate::ids::{Position, TenantId};
use crate::limits;
use crate::tables::digest::bytes_digest;

/// The width of a key name's hash, in bits.
const PLACE_BITS: u32 = 48;
pub(crate) const PLACES: u64 = 1 << PLACE_BITS;
const PLACE_BYTES: usize = PLACE_BITS as usize / 8;

/// Returns the prefix of the keys of all rows of a database.
pub(crate) fn database(tenant: &TenantId, db: u8) -> Vec<u8> {
    let mut key = start(kind::REDIS_KEY, tenant, 64);
    key.push(db);
    key
}

/// Returns the lower bound of the rows with this hash or higher, or `None` if it is out of range.
pub(crate) fn from_place(tenant: &TenantId, db: u8, place: u64) -> Option<Vec<u8>> {
    let bytes = place.to_be_bytes();
    let (none, place) = bytes.split_at(bytes.len() - PLACE_BYTES);
    let is_place = none.iter().all(|byte| *byte == 0);
    is_place.then(|| [&database(tenant, db), place].concat())
}

pub(crate) fn key(tenant: &TenantId, db: u8, name: &[u8]) -> Vec<u8> {
    let digest = (name.len() > limits::KEY_SHORT_NAME_BYTES).then(|| Sha256::digest(name));
    let name = digest.as_ref().map_or(name, |digest| &digest[..]);
    let place = (bytes_digest(name) >> (u128::BITS - PLACE_BITS)) as u64;
    // Flip a bit, so that a long name never collides with a short name that equals its digest.
    let place = place ^ u64::from(digest.is_some());
    let mut key = from_place(tenant, db, place).expect("the hash fits in HASH_BITS");
    key.extend_from_slice(name);
    key
}

/// A key of kind [`kind::REDIS_KEY`].
pub(crate) struct RedisKey<'a> {
    pub(crate) tenant: TenantId,
    pub(crate) db: u8,
    pub(crate) place: u64,
    pub(crate) name: &'a [u8],
}

impl<'a> RedisKey<'a> {
    pub(crate) fn of(key: &'a [u8]) -> Option<Self> {
        let (tenant, rest) = split_tenant(key)?;
        let (db, rest) = rest.split_first()?;
        let (place, name) = rest.split_first_chunk::<PLACE_BYTES>()?;
        let place = place.iter().fold(0, |place, byte| place << 8 | u64::from(*byte));
        Some(Self { tenant, db: *db, place, name })
    }
}

/// Returns the key of a session name's tombstone. It survives an erasure, so it must not contain
/// the name.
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
pub(crate) fn flush_of(key: &[u8]) -> Option<(TenantId, u8)> {
    let (tenant, rest) = split_tenant(key)?;
    let [db] = rest else { return None };
    Some((tenant, *db))
}

pub(crate) fn page(tenant: &TenantId, (created, nth): (Position, u64), number: u64) -> Vec<u8> {
    super::redis_page(tenant, created, nth, number)
}

/// Returns the key of the row that schedules a collection's pages for removal.
pub(crate) fn dropped(tenant: &TenantId, (created, nth): (Position, u64)) -> Vec<u8> {
    super::redis_dropped(tenant, created, nth)
}

/// Parses the tenant and the collection id from a key that [`dropped`] built.
pub(crate) fn dropped_of(key: &[u8]) -> Option<(TenantId, (Position, u64))> {
    let (tenant, rest) = split_tenant(key)?;
    let ([created, nth], []) = rest.as_chunks() else { return None };
    Some((tenant, (Position(u64::from_be_bytes(*created)), u64::from_be_bytes(*nth))))
}
