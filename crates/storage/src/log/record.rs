//! The format of a log record: a 32-byte header, the payload, and zero padding up to a multiple of
//! 8 bytes. Numbers are little-endian.
//!
//! ```text
//!  0        4    5     8          16         20          24            28           32
//!  | length | kind | 0 | index    | previous | synced to | payload crc | header crc | payload …
//! ```
//!
//! *previous* is the header CRC of the preceding record, even across segments. This chain detects
//! removed, moved and stale records.
//!
//! *synced to* is an offset in the same segment, below which everything had been fsynced when this
//! record was written. An unreadable record below that offset is corruption; above it, it may be a
//! torn write.
//!
//! The payload's crc covers the padding too, so every bit is covered by a checksum.

/// Bytes of a record's header.
pub const HEADER_BYTES: usize = 32;

/// The kind of a record. The numbers are stored on disk, so they must never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum LogRecordKind {
    /// The first record of a segment. The header's index field holds the index of the log's next
    /// entry, and the payload holds the index of the log's first entry.
    Begin = 1,
    /// A Raft log entry.
    Entry = 2,
    /// The latest vote.
    Vote = 3,
    /// The latest committed log id.
    Committed = 4,
    /// Drops the entries from this index on.
    Truncate = 5,
    /// Drops the entries up to and including this index. The payload is that entry's log id.
    Purge = 6,
    /// Ends a segment. The next segment already exists when this record is written.
    Seal = 7,
    /// A sync marker. It has no payload; its header's `synced_to` tells recovery that the preceding
    /// batch was fsynced.
    Synced = 8,
    /// Identifies the node that owns the log.
    Owner = 9,
}

/// A decoded record header whose checksum has been verified.
#[derive(Debug, Clone, Copy)]
pub struct RecordHeader {
    pub payload_bytes: usize,
    pub kind: LogRecordKind,
    /// A log index, whose meaning depends on `kind`. It is 0 for kinds that need none.
    pub index: u64,
    pub previous_crc: u32,
    pub synced_to: u32,
    payload_crc: u32,
    /// The checksum of this header. The next record repeats it as its `previous_crc`.
    pub crc: u32,
}

impl LogRecordKind {
    fn from_byte(byte: u8) -> Option<Self> {
        use LogRecordKind::{Begin, Committed, Entry, Owner, Purge, Seal, Synced, Truncate, Vote};
        [Begin, Entry, Vote, Committed, Truncate, Purge, Seal, Synced, Owner]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }
}

/// Returns the encoded size of a record with a payload of this length.
pub fn size(payload_bytes: usize) -> usize {
    HEADER_BYTES + payload_bytes.next_multiple_of(8)
}

/// Appends a record to `buffer` and returns its header's crc.
pub fn encode(
    buffer: &mut Vec<u8>,
    kind: LogRecordKind,
    index: u64,
    payload: &[u8],
    previous_crc: u32,
    synced_to: u32,
) -> u32 {
    const PADDING: [u8; 8] = [0; 8];
    let padding = &PADDING[..payload.len().next_multiple_of(8) - payload.len()];
    let mut payload_crc = crc32fast::Hasher::new();
    payload_crc.update(payload);
    payload_crc.update(padding);

    let mut header = [0; HEADER_BYTES];
    header[0..4].copy_from_slice(&(payload.len() as u32).to_le_bytes());
    header[4] = kind as u8;
    header[8..16].copy_from_slice(&index.to_le_bytes());
    header[16..20].copy_from_slice(&previous_crc.to_le_bytes());
    header[20..24].copy_from_slice(&synced_to.to_le_bytes());
    header[24..28].copy_from_slice(&payload_crc.finalize().to_le_bytes());
    let crc = crc32fast::hash(&header[..28]);
    header[28..].copy_from_slice(&crc.to_le_bytes());

    buffer.extend_from_slice(&header);
    buffer.extend_from_slice(payload);
    buffer.extend_from_slice(padding);
    crc
}

/// Decodes the header at the start of `bytes`. Returns `None` if it is incomplete, or its checksum
/// or kind is invalid.
pub fn decode_header(bytes: &[u8]) -> Option<RecordHeader> {
    let (header, _) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let crc = u32_at(header, 28);
    if crc32fast::hash(&header[..28]) != crc {
        return None;
    }

    Some(RecordHeader {
        payload_bytes: u32_at(header, 0) as usize,
        kind: LogRecordKind::from_byte(header[4])?,
        index: u64::from(u32_at(header, 8)) | u64::from(u32_at(header, 12)) << 32,
        previous_crc: u32_at(header, 16),
        synced_to: u32_at(header, 20),
        payload_crc: u32_at(header, 24),
        crc,
    })
}

impl RecordHeader {
    /// Returns the payload of the record at the start of `bytes`, or `None` if the payload is
    /// incomplete or corrupt.
    pub fn payload<'a>(&self, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let padded_payload = bytes.get(HEADER_BYTES..size(self.payload_bytes))?;
        if crc32fast::hash(padded_payload) != self.payload_crc {
            return None;
        }
        Some(&padded_payload[..self.payload_bytes])
    }
}

fn u32_at(bytes: &[u8; HEADER_BYTES], offset: usize) -> u32 {
    u32::from_le_bytes([bytes[offset], bytes[offset + 1], bytes[offset + 2], bytes[offset + 3]])
}
