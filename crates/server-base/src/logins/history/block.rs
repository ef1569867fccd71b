//! Blocks of events, and the keys under which they are stored.

use std::collections::BTreeSet;

/// Number of buckets that subjects are hashed into.
const BUCKETS: u16 = 4_096;
/// The storage key prefix of blocks whose events are in order of arrival, and not yet sorted into
/// buckets by subject.
pub(super) const UNSORTED_PREFIX: BlockKeyPrefix = [0xff; 2];
const HASH_BYTES: usize = 16;

/// The prefix of the storage key of a block of events: the number of the bucket that its subjects
/// hash to, or [`UNSORTED_PREFIX`].
pub(super) type BlockKeyPrefix = [u8; 2];
/// The keyed hash of an event's tenant and subject.
pub(super) type SubjectHash = [u8; HASH_BYTES];

/// Returns the key prefixes of all blocks that may contain events of these subjects.
pub(super) fn prefixes<'a>(hashes: impl Iterator<Item = &'a SubjectHash>) -> Vec<Vec<u8>> {
    let unique_prefixes: BTreeSet<BlockKeyPrefix> =
        hashes.map(bucket).chain([UNSORTED_PREFIX]).collect();
    unique_prefixes.into_iter().map(Vec::from).collect()
}

pub(super) fn bucket(hash: &SubjectHash) -> BlockKeyPrefix {
    (u16::from_be_bytes([hash[0], hash[1]]) % BUCKETS).to_be_bytes()
}

/// Appends an event to a block, as the subject's hash, the event's length and the encoded event.
pub(super) fn append(block: &mut Vec<u8>, subject_hash: &[u8], event: &[u8]) {
    block.extend_from_slice(subject_hash);
    block.extend_from_slice(&(event.len() as u32).to_be_bytes());
    block.extend_from_slice(event);
}

/// Iterates over a block's pairs of subject hash and encoded event.
pub(super) fn events(mut block: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let (subject_hash, rest) = block.split_at_checked(HASH_BYTES)?;
        let (len, rest) = rest.split_first_chunk()?;
        let (event, rest) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        block = rest;
        Some((subject_hash, event))
    })
}
