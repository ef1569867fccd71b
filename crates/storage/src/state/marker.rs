//! The marker: the log index of a state, and the digest of its rows.
//!
//! On disk, big endian: version `u8` = 1 ‖ index `u64` ‖ rows `u128` ‖ length of opaque `u32` ‖
//! opaque ‖ CRC-32 of everything before, `u32`.

use bytes::Bytes;

use super::error::StateError;

const VERSION: u8 = 1;
/// The size of an encoded marker, excluding [`StateMarker::opaque`].
const FIXED_BYTES: usize = 1 + 8 + 16 + 4 + 4;

/// Identifies a version of the state by its log index and the digest of its rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateMarker {
    /// Log index of the last entry applied.
    pub index: u64,
    /// The wrapping sum of all rows' digests (`jeton_core`'s `row_digest`), as computed by the
    /// state machine. Storage compares it with the sum over the rows on disk to detect corruption.
    pub rows: u128,
    /// Metadata of the Raft layer, which storage does not interpret: the log id, the membership,
    /// and the state machine's counters.
    pub opaque: Bytes,
}

/// The reason why bytes can't be decoded as a [`StateMarker`], which holds a state's log index and
/// digest.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum MarkerError {
    /// The bytes are truncated or altered, or are not an encoded [`StateMarker`] at all.
    #[error("the marker is damaged")]
    Damaged,
    /// Written by a newer release.
    #[error("the marker has format version {0}, this release knows up to {VERSION}: upgrade it")]
    Newer(u8),
}

impl StateMarker {
    /// Fails unless `found`, the sum of the stored rows' digests, equals the sum that the state
    /// machine computed.
    pub(super) fn check(&self, found: u128) -> Result<(), StateError> {
        if found == self.rows {
            return Ok(());
        }
        Err(StateError::Digest { index: self.index, expected: self.rows, found })
    }

    /// Encodes the marker for storage.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(FIXED_BYTES + self.opaque.len());
        out.push(VERSION);
        out.extend_from_slice(&self.index.to_be_bytes());
        out.extend_from_slice(&self.rows.to_be_bytes());

        let opaque_len = u32::try_from(self.opaque.len()).expect("a marker is smaller than 4 GiB");
        out.extend_from_slice(&opaque_len.to_be_bytes());
        out.extend_from_slice(&self.opaque);

        let crc = crc32fast::hash(&out);
        out.extend_from_slice(&crc.to_be_bytes());
        out
    }

    /// Decodes the result of [`StateMarker::encode`].
    ///
    /// # Errors
    /// [`MarkerError`] if the bytes are corrupt, or have an unknown format version.
    pub fn decode(bytes: &[u8]) -> Result<Self, MarkerError> {
        let (body, crc) = bytes.split_last_chunk::<4>().ok_or(MarkerError::Damaged)?;
        if crc32fast::hash(body) != u32::from_be_bytes(*crc) {
            return Err(MarkerError::Damaged);
        }

        let (version, rest) = body.split_first().ok_or(MarkerError::Damaged)?;
        if *version != VERSION {
            return Err(MarkerError::Newer(*version));
        }

        let (index, rest) = rest.split_first_chunk::<8>().ok_or(MarkerError::Damaged)?;
        let (rows_digest, rest) = rest.split_first_chunk::<16>().ok_or(MarkerError::Damaged)?;
        let (opaque_len, opaque) = rest.split_first_chunk::<4>().ok_or(MarkerError::Damaged)?;
        if usize::try_from(u32::from_be_bytes(*opaque_len)) != Ok(opaque.len()) {
            return Err(MarkerError::Damaged);
        }

        Ok(Self {
            index: u64::from_be_bytes(*index),
            rows: u128::from_be_bytes(*rows_digest),
            opaque: Bytes::copy_from_slice(opaque),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> StateMarker {
        StateMarker { index: 7, rows: 0x0102, opaque: Bytes::from_static(b"meta") }
    }

    /// Golden bytes: version 1 must stay readable forever.
    #[test]
    fn marker_encoded_in_format_version_1_stays_readable() {
        let golden = [
            1, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 4,
            b'm', b'e', b't', b'a',
        ];
        let encoded = sample().encode();
        assert_eq!(encoded[..golden.len()], golden);
        assert_eq!(StateMarker::decode(&encoded), Ok(sample()));
    }

    #[test]
    fn every_flipped_bit_is_detected() {
        let encoded = sample().encode();
        for bit in 0..encoded.len() * 8 {
            let mut corrupt_bytes = encoded.clone();
            corrupt_bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(StateMarker::decode(&corrupt_bytes), Err(MarkerError::Damaged), "bit {bit}");
        }
    }

    #[test]
    fn every_truncation_is_detected() {
        let encoded = sample().encode();
        for len in 0..encoded.len() {
            assert_eq!(StateMarker::decode(&encoded[..len]), Err(MarkerError::Damaged));
        }
    }
}
