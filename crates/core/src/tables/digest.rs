//! Digests of rows. Replicas compare them to verify that they have the same rows, and the storage
//! engine uses them to detect data loss on disk.
//!
//! The digest of a state is a multiset hash: the wrapping sum of a 128-bit hash for each row. So
//! each change needs one subtraction and one addition, and the order of the rows does not matter.
//! It detects damage and divergence. It does not protect against an attacker who can write rows.

use xxhash_rust::xxh3::{xxh3_64, xxh3_128, xxh3_128_with_seed};

/// Returns the hash of one row. The digest of a state is the wrapping sum over all rows.
#[must_use]
pub fn row_digest(key: &[u8], value: &[u8]) -> u128 {
    // Hash the value with the key's hash as the seed. This needs no buffer to join key and value,
    // and keeps the boundary between them unambiguous.
    xxh3_128_with_seed(value, xxh3_64(key))
}

/// Returns the hash of a single byte string. Only use it for comparisons, never for security.
pub(crate) fn bytes_digest(bytes: &[u8]) -> u128 {
    xxh3_128(bytes)
}
